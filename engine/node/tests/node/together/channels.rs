//! Two seats on different nodes of three ask and answer, also while a node is killed.

use kit::provider::{Provider, Reply};
use kit::{Fleet, Node};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

const ANSWERED: &str = "bob says seven";

/// Three nodes. `ada` may ask `bob`.
struct Company {
    /// The nodes of `ada`, of `bob`, and of no seat.
    nodes: [Node; 3],
    provider: Provider,
    _dir: TempDir,
}

impl Company {
    /// Starts the nodes, and has one ask answered. In the second ask, the first request with `hangs` gets no reply.
    async fn start(hangs: &'static str) -> Company {
        let mut seen = 0;
        let provider = Provider::start(move |request| {
            let text = request.last();
            seen += usize::from(text.contains(hangs));
            match text {
                _ if text.contains(hangs) && seen == 2 => Reply::Silent,
                _ if text.starts_with("From operator") => {
                    Reply::Calls("ask_seat", json!({"seat": "bob", "message": "How many?"}))
                }
                _ if text.starts_with("From seat:ada") => Reply::Says("seven".to_owned()),
                _ if text.starts_with("From seat:bob") && text.ends_with("\nseven") => Reply::Says(ANSWERED.to_owned()),
                _ => Reply::Says("I wait".to_owned()),
            }
        })
        .await;
        let dir = tempfile::tempdir().unwrap();
        let mut fleet = Fleet::new(dir.path(), 3);
        fleet.files.iter_mut().for_each(|file| file["coordination"] = json!({"lease_ttl_seconds": 15}));
        let nodes = fleet.start_all().await;
        let providers = json!({"p": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}});
        let document = json!({"name": "Acme", "providers": providers, "roles": {"ada": {"asks": ["bob"]}, "bob": {}}});
        nodes[0].succeeds(&["config", "apply", "-", "--wait"], &document.to_string()).await;
        let seats = nodes[0]
            .eventually(async || {
                let mut seats = Vec::new();
                for node in &nodes {
                    seats.push(node.get("/health").await.and_then(|(_, health)| health["seats"].as_u64()));
                }
                let has_two = seats.iter().filter(|seats| **seats == Some(1)).count() == 2;
                if has_two { Ok(seats) } else { Err(format!("the nodes have {seats:?} seats")) }
            })
            .await;

        assert_eq!(send(&nodes[0], "first", "Count.").await.0, 202);
        until_answered(&nodes[0], 1).await;
        nodes[0]
            .eventually(async || {
                let has = |event: &str| nodes.iter().any(|node| node.read("log").contains(event));
                if has("seat_asked") && has("ask_answered") { Ok(()) } else { Err("an event is missing".to_owned()) }
            })
            .await;
        let mut nodes: Vec<_> = nodes.into_iter().zip(seats).collect();
        nodes.sort_by_cached_key(|(node, seats)| (!node.read("log").contains("seat_asked"), *seats != Some(1)));
        let nodes = [nodes.remove(0).0, nodes.remove(0).0, nodes.remove(0).0];
        assert!(nodes[1].read("log").contains("ask_answered"), "another node answers");
        Company { nodes, provider, _dir: dir }
    }

    /// How many requests have this text in their last message.
    fn requests(&self, text: &str) -> usize {
        self.provider.requests().iter().filter(|request| request.last().contains(text)).count()
    }

    /// Sends the second message, and kills a node while a turn hangs.
    async fn kill_during(&self, hangs: &str, node: usize) {
        assert_eq!(send(&self.nodes[2], "second", "Count again.").await.0, 202);
        let hung = async || if self.requests(hangs) >= 2 { Ok(()) } else { Err("no turn hangs".to_owned()) };
        self.nodes[2].eventually(hung).await;
        self.nodes[node].signal(Signal::KILL);
    }

    /// Kills the node of `ada` after her call, and lets `bob` work only then. Returns when the answer is in her inbox.
    async fn answer_after_the_asker_died(&self) {
        let node = &self.nodes[2];
        node.succeeds(&["seats", "pause", "bob", "--why", "a test"], "").await;
        self.kill_during("You asked bob, as", 0).await;
        node.succeeds(&["seats", "resume", "bob"], "").await;
        node.eventually(async || {
            let log = log(node, "ada").await?;
            let waits = log["waiting"].as_array().unwrap().iter().any(|row| row["from"] == "seat:bob");
            if waits || answers(&log) == 2 { Ok(()) } else { Err(log.to_string()) }
        })
        .await;
    }
}

/// Sends a message to `ada` until the node has decided. Returns the status and the body.
async fn send(node: &Node, id: &str, text: &str) -> (u16, String) {
    node.eventually(async || {
        let request = node.http.post(format!("{}/seats/ada/messages", node.url)).bearer_auth(&node.token);
        let reply = request.json(&json!({"id": id, "text": text})).send().await.map_err(|error| error.to_string())?;
        let (status, body) = (reply.status().as_u16(), reply.text().await.map_err(|error| error.to_string())?);
        if status == 503 { Err(body) } else { Ok((status, body)) }
    })
    .await
}

async fn log(node: &Node, seat: &str) -> Result<Value, String> {
    match node.get(&format!("/seats/{seat}/log")).await {
        Some((200, log)) => Ok(log),
        other => Err(format!("{other:?}")),
    }
}

fn answers(log: &Value) -> usize {
    log["exchanges"].as_array().unwrap().iter().filter(|exchange| exchange["replied"] == ANSWERED).count()
}

/// Waits until both inboxes are empty, and `ada` has worked exactly this many answers.
async fn until_answered(node: &Node, count: usize) {
    node.eventually(async || {
        let (bob, ada) = (log(node, "bob").await?, log(node, "ada").await?);
        let is_done = answers(&ada) == count && ada["waiting_count"] == 0 && bob["waiting_count"] == 0;
        if is_done { Ok(()) } else { Err(format!("{ada}\n{bob}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seats_on_two_nodes_ask_and_answer_also_after_the_askers_node_was_killed() {
    let company = Company::start("You asked bob, as").await;
    let node = &company.nodes[2];
    let shown = node.succeeds(&["seats", "log", "bob"], "").await;
    assert!(shown.contains("> From seat:ada") && shown.contains("> How many?\n< seven"), "{shown}");
    let id = shown.split(['[', ':']).find(|part| part.starts_with("ask-")).unwrap();
    assert_eq!(node.succeeds(&["seats", "show", "bob", id], "").await.lines().next(), Some("seven"));
    let shown = node.succeeds(&["seats", "log", "ada"], "").await;
    assert!(shown.contains(&format!("[You asked bob, as {id}: How many?]")), "{shown}");
    let (status, told) = send(node, &id.replace("ask", "answer"), "nine").await;
    assert!(status == 400 && told.contains("belong to the asks and answers of seats"), "{status}: {told}");

    company.answer_after_the_asker_died().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn next_holder_of_a_killed_asker_asks_no_second_time_and_gets_the_answer() {
    let company = Company::start("You asked bob, as").await;
    company.answer_after_the_asker_died().await;
    until_answered(&company.nodes[2], 2).await;
    assert_eq!([company.requests("Count again."), company.requests("From seat:ada")], [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_holder_of_a_killed_asked_seat_answers_once() {
    let company = Company::start("From seat:ada").await;
    company.kill_during("From seat:ada", 1).await;
    until_answered(&company.nodes[2], 2).await;
    assert_eq!([company.requests("From seat:ada"), company.requests("From seat:bob")], [3, 2]);
}
