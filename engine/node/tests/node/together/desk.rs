//! The support desk of `docs/agents/conversations.md`: its commands on one node, and 200 customers on three.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::{join, join_all};
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node, ROUTED};
use reqwest::RequestBuilder;
use rustix::process::Signal;
use serde_json::{Value, json};

const PAGE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/agents/conversations.md"));
const CUSTOMERS: usize = 200;
const SENDER: &str = "the token of the shop";

fn blocks(kind: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").filter_map(move |block| block.strip_prefix(kind)?.strip_prefix('\n'))
}

/// The numbers of the orders in a text. Each customer has one.
fn orders(text: &str) -> BTreeSet<usize> {
    text.split("order ")
        .skip(1)
        .filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
        .collect()
}

/// A model that knows only what a request says.
async fn model() -> Provider {
    Provider::start(|request| {
        let (text, whole) = (request.last(), request.body["messages"].to_string());
        let Some(order) = orders(&whole).pop_first() else { return Reply::Says("Which order?".to_owned()) };
        Reply::Says(match text {
            _ if text.starts_with("You asked") => "I asked billing.".to_owned(),
            _ if text.starts_with("From seat:billing") => format!("We refund order {order}."),
            _ if text.starts_with("From seat:") => "Approved.".to_owned(),
            _ if text.contains("refund") => {
                return Reply::Calls(
                    "ask_seat",
                    json!({"seat": "billing", "message": format!("Refund order {order}?")}),
                );
            }
            _ => format!("The money for order {order} arrives on Monday."),
        })
    })
    .await
}

async fn start(fleet: &Fleet, provider: &Provider) -> Vec<Node> {
    let variables = [("MODEL_URL", &*provider.url), ("MODEL", "m"), ("MODEL_KEY", "k")];
    let nodes = Vec::from_iter((0..fleet.files.len()).map(|index| fleet.start(index, &variables)));
    for node in &nodes {
        node.joined().await;
    }
    nodes
}

/// Runs a line of the page in a shell, and returns its standard output.
async fn shell(node: &Node, line: &str) -> String {
    let path = format!("{}:/usr/bin:/bin", Path::new(crate::CREWLET).parent().unwrap().display());
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell.args(["-c", line]).current_dir(&node.home).env_clear();
    let output = shell
        .envs([("PATH", &path), ("CREWLET_API", &node.url), ("CREWLET_API_TOKEN", &node.token)])
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_of_the_page_print_what_it_shows() {
    let (provider, dir) = (model().await, tempfile::tempdir().unwrap());
    let node = start(&Fleet::in_memory(dir.path()), &provider).await.remove(0);
    std::fs::write(node.home.join("desk.yaml"), blocks("yaml").next().unwrap()).unwrap();
    let mut unshown = String::new();
    for step in blocks("console").flat_map(|block| block.split("$ ").skip(1)) {
        match step.split_once('\n').unwrap() {
            (line, "") => unshown += &shell(&node, line).await,
            (line, shown) => assert_eq!(shell(&node, line).await, shown, "{line}"),
        }
    }
    for text in ["\nticket-1 ", "\nticket-2 ", "> Refund order 1001?\n< Approved.", "Erased outcomes: 1"] {
        assert!(unshown.contains(text), "{text}: {unshown}");
    }
    for (args, status, text) in [
        (&["conversations", "show", "billing", "ticket-1"][..], 1, "has no conversation"),
        (&["conversations", "list", "suport"], 1, "suport"),
        (&["seats", "send", "support", "Hi", "--conversation", ""], 2, "1 to 200 bytes"),
        (&["seats", "send", "support", "A refund of order 3", "--wait"], 0, "--wait --final` prints its final reply"),
    ] {
        let (exit, told) = node.crewlet(args, "").await;
        assert!(exit == status && told.contains(text), "{args:?}: {exit} {told}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_a_history_are_shown_only_with_the_scope_operate() {
    let (provider, dir, reader) = (model().await, tempfile::tempdir().unwrap(), "the token of the reader");
    let mut fleet = Fleet::in_memory(dir.path());
    let tokens = fleet.files[0]["api"]["auth"]["tokens"].as_array_mut().unwrap();
    tokens.push(json!({"id": "reader", "token": reader, "scopes": ["read"]}));
    let node = start(&fleet, &provider).await.remove(0);
    let company =
        blocks("yaml").next().unwrap().replace("  support:\n", "  support:\n    remember_shared_calls: true\n");
    node.succeeds(&["config", "apply", "-", "--wait"], &company).await;
    for (key, command, route) in
        [("--conversation t", "conversations show support t", "conversations/t"), ("", "seats log support", "log")]
    {
        shell(&node, &format!("crewlet seats send support 'A refund of order 7' {key} --wait")).await;
        let shown = shell(&node, &format!("crewlet {command}")).await;
        assert!(shown.contains("call: ask_seat {") && shown.contains("result: You asked billing"), "{shown}");
        let reply = node.http.get(format!("{}/seats/support/{route}", node.url)).bearer_auth(reader).send().await;
        let log: Value = reply.unwrap().json().await.unwrap();
        assert!(log["exchanges"][0].is_object() && log.get("calls").is_none(), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_in_any_form_of_request_is_honoured_or_refused() {
    let (provider, dir) = (model().await, tempfile::tempdir().unwrap());
    let node = start(&Fleet::in_memory(dir.path()), &provider).await.remove(0);
    node.succeeds(&["config", "apply", "-", "--wait"], blocks("yaml").next().unwrap()).await;
    node.succeeds(&["seats", "pause", "support", "--why", "a test"], "").await;
    let (form, mut ids) = ("application/x-www-form-urlencoded", Vec::new());
    for (kind, query, id, key, status) in [
        (form, "", "1", "a", 202),
        (form, "", "1", "a", 202),
        (form, "", "1", "b", 422),
        (form, "", "2", "a ", 400),
        ("application/any+json", "", "2", "", 400),
        ("application/json", "conversation=b", "2", "a", 400),
        ("text/plain", "conversation=a", "2", "b", 400),
        ("application/json", "conversation=a", "2", "a", 202),
    ] {
        let request = node.http.post(format!("{}/seats/support/messages?{query}", node.url)).bearer_auth(&node.token);
        let body = json!({"id": id, "text": "Hi", "conversation": key}).to_string();
        let reply = request.header("content-type", kind).body(body).send().await.unwrap();
        assert_eq!(reply.status(), status, "{kind} {query} {id} {key}");
        ids.extend(reply.json::<Value>().await.unwrap().get("id").cloned());
    }
    assert_eq!(node.get("/seats/support/log").await.unwrap().1["waiting"][0]["conversation"], "a");
    node.succeeds(&["seats", "resume", "support"], "").await;
    for id in ids {
        let shown = shell(&node, &format!("crewlet seats show support {id} --wait --output json")).await;
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap()["outcome"]["conversation"], "a");
    }
    let again = node.http.post(format!("{}/seats/support/messages", node.url)).bearer_auth(&node.token);
    assert_eq!(again.json(&json!({"id": "1", "text": "Hi", "conversation": "b"})).send().await.unwrap().status(), 422);
}

#[tokio::test(flavor = "multi_thread")]
async fn conversation_is_sealed_and_goes_on_after_a_restore() {
    let (provider, dir) = (model().await, tempfile::tempdir().unwrap());
    let (backup, mut nodes) = (dir.path().join("backup"), Vec::new());
    for name in ["first", "second"] {
        let mut fleet = Fleet::new(&dir.path().join(name), 1);
        fleet.files[0]["secrets"] = json!({"keys": [{"id": "k", "material": format!("{}=", "A".repeat(43))}]});
        nodes.extend(start(&fleet, &provider).await);
    }
    nodes[0].logged("records_sealed", 1).await;
    nodes[0].succeeds(&["config", "apply", "-", "--wait"], blocks("yaml").next().unwrap()).await;
    nodes[0].succeeds(&["seats", "pause", "billing", "--why", "a test"], "").await;
    let sent =
        shell(&nodes[0], "crewlet seats send support 'A refund of order 77' --conversation t --wait --output json")
            .await;
    nodes[0].succeeds(&["backup", backup.to_str().unwrap()], "").await;
    let files = std::fs::read_dir(&backup).unwrap().flat_map(|file| std::fs::read(file.unwrap().path()).unwrap());
    let stored = String::from_utf8_lossy(&Vec::from_iter(files)).into_owned();
    assert!(
        stored.contains("conversation.support.t")
            && stored.contains("work.in.t.support")
            && !stored.contains("order 77")
    );

    nodes[1].succeeds(&["restore", backup.to_str().unwrap()], "").await;
    nodes[1].succeeds(&["seats", "resume", "billing"], "").await;
    let id = &serde_json::from_str::<Value>(&sent).unwrap()["id"];
    assert_eq!(
        shell(&nodes[1], &format!("crewlet seats show support {id} --wait --final")).await,
        "We refund order 77.\n"
    );
    assert_eq!(shell(&nodes[1], "crewlet conversations show support t | grep -c '^<'").await, "2\n");
}

/// Tries the nodes in turn, with the scope `send`, until a reply has this field.
async fn until(nodes: &[Node], mut next: usize, field: &str, request: impl Fn(&Node) -> RequestBuilder) -> Value {
    // On a slow machine, the polls of all customers at once would leave no CPU for their turns.
    static POLLS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(4);
    let attempt = async || {
        let _place = if field == "outcome" { Some(POLLS.acquire().await) } else { None };
        next += 1;
        let sent = request(&nodes[next % nodes.len()]).bearer_auth(SENDER).timeout(kit::SOON).send().await;
        let reply = sent.map_err(|error| error.to_string())?;
        assert!(matches!(reply.status().as_u16(), 200 | 202 | 408 | 503), "{:?}", reply.text().await);
        let reply: Value = reply.json().await.map_err(|error| error.to_string())?;
        if reply[field].is_null() { Err(reply.to_string()) } else { Ok(reply) }
    };
    nodes[1].wait(ROUTED * 3).every_ms(3000).get(attempt).await
}

#[tokio::test(flavor = "multi_thread")]
async fn customers_on_three_nodes_stay_apart_and_get_their_final_replies_through_a_kill() {
    let (provider, dir) = (model().await, tempfile::tempdir().unwrap());
    let mut fleet = Fleet::new(dir.path(), 3);
    for file in &mut fleet.files {
        file["coordination"] = json!({"lease_ttl_seconds": 20});
        file["api"]["auth"]["tokens"]
            .as_array_mut()
            .unwrap()
            .push(json!({"id": "shop", "token": SENDER, "scopes": ["send"]}));
    }
    let nodes = start(&fleet, &provider).await;
    nodes[0].succeeds(&["config", "apply", "-", "--wait"], blocks("yaml").next().unwrap()).await;
    for node in &nodes {
        node.until("it holds one seat", ROUTED, |health| health["seats"] == 1).await;
    }
    let customers = (0..CUSTOMERS).map(async |order| {
        let refund = (
            ["support", "sales"][order % 2],
            format!("Please refund order {order}."),
            format!("We refund order {order}."),
        );
        let when = ("billing", "When?".to_owned(), format!("The money for order {order} arrives on Monday."));
        for (seat, text, reply) in [refund, when] {
            let message = json!({"id": format!("m{order}"), "conversation": format!("customer {order}"), "text": text});
            let url = |node: &Node| format!("{}/seats/{seat}/messages", node.url);
            until(&nodes, order, "id", |node| node.http.post(url(node)).json(&message)).await;
            let last =
                until(&nodes, order, "outcome", |node| node.http.get(format!("{}/m{order}?final=true", url(node))))
                    .await;
            assert_eq!(last["outcome"]["reply"], reply, "{last}");
        }
    });
    let kill = async {
        nodes[0].wait(ROUTED).until("turns run", async || provider.requests().len() > CUSTOMERS).await;
        nodes[0].signal(Signal::KILL);
        provider.requests().len()
    };
    let ((_, before_kill), requests) = (join(join_all(customers), kill).await, provider.requests());
    assert!(before_kill < CUSTOMERS * 4 && requests.len() >= CUSTOMERS * 5, "{before_kill} of {}", requests.len());
    for request in requests {
        assert_eq!(orders(&request.body["messages"].to_string()).len(), 1, "{}", request.body);
    }
    assert_eq!(
        nodes[1].succeeds(&["conversations", "list", "billing"], "").await.matches("customer ").count(),
        CUSTOMERS
    );
}
