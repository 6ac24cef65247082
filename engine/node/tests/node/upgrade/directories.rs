//! The last release writes its directories and stops. Today's build starts on them, and finds everything.

use std::fs;
use std::process::Command;

use futures_util::future::join_all;
use kit::provider::{Provider, Reply, Request};

use super::*;

/// The default directory below a node's home.
const DATA: &str = ".local/share/crewlet";

/// Runs a command once. Its arguments are separated by commas.
async fn run(node: &Node, args: &str, input: &str) {
    node.run(&Vec::from_iter(args.split(',')), input).await;
}

async fn turns(node: &Node) -> usize {
    node.reply("/query/events?type=turn_ended").await["events"].as_array().unwrap().len()
}

async fn until_turns(node: &Node, count: usize) {
    node.wait(ROUTED).until(&format!("{count} turns have ended"), async || turns(node).await == count).await;
}

/// Whether a request has the secret, the first exchange, and then this message.
fn continues(request: &Request, message: &str) -> bool {
    let body = request.body["messages"].to_string();
    let rest = ["worked before", "noted", message].iter().try_fold(&*body, |rest, part| Some(rest.split_once(part)?.1));
    request.key == "test-key-value" && rest.is_some()
}

async fn assert_company_and_secret(node: &Node) {
    assert_eq!(node.reply("/config").await["name"], "Acme");
    assert_eq!(node.reply("/secrets?reveal=true").await["secrets"][0]["value"], "test-key-value");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: .ci/long upgrade"]
async fn lone_node_keeps_everything_and_becomes_one_of_three() {
    let (dir, old) = (tempfile::tempdir().unwrap(), released());
    let (provider, key) = (Provider::start(|_| Reply::Says("noted".to_owned())).await, dir.path().join("key"));
    let made = kit::run(text(&old), &["secrets", "keygen"], &[], "").await.1;
    fs::write(&key, made.lines().find_map(|line| line.strip_prefix("material = ")).unwrap().replace('"', "") + "\n")
        .unwrap();
    // The node uses its default id and directory, makes its own token, and reads a key file.
    let defaults = json!({"store": null, "stream": {"store_dir": null}, "secrets": {"keys": [{"id": "k1", "material_file": key}]}});
    let mut lone = Fleet::new(&dir.path().join("lone"), 1);
    lone.set(&defaults);
    lone.set(&json!({"node": null, "api": {"auth": null}}));
    lone.token.clear();
    let data = lone.home(0).join(DATA);
    let mut start = async |program: Option<&PathBuf>, until: &str| {
        lone.program = program.cloned();
        let mut node = lone.start(0, &[]);
        node.store_dir = data.join("broker");
        node.until("it listens", ROUTED, |_| true).await;
        node.token = node.read(text(&data.join("api-token"))).trim().to_owned();
        node.reply(until).await;
        node
    };
    let read = |file: &str| fs::read(data.join(file)).unwrap();
    let kept_files = || ["api-token", "broker/members", "broker/owner", "broker/port"].map(read);

    let node = start(Some(&old), "/query/fleet").await;
    let main = json!({"base_url": provider.url, "model": "small", "api_keys": ["${LLM_KEY}"]});
    let company = json!({"name": "Acme", "providers": {"main": main}, "roles": {"ada": {}}});
    run(&node, "secrets,set,LLM_KEY", "test-key-value\n").await;
    run(&node, "config,apply,-,--wait", &company.to_string()).await;
    run(&node, "seats,send,ada,worked before", "").await;
    until_turns(&node, 1).await;
    run(&node, "seats,pause,ada,--why,upgrade", "").await;
    run(&node, "seats,send,ada,waits for the upgrade", "").await;
    run_released_program(&node).await;
    let epoch = async |node: &Node| node.reply("/health").await["applied_epoch"].as_u64().unwrap();
    let revision = async |node: &Node| node.reply("/config/revisions").await["revisions"][0]["id"].take();
    let (applied, spend) = ((epoch(&node).await, revision(&node).await), node.reply("/budgets").await);
    stop(node).await;
    let (files, mut three) = (kept_files(), Fleet::new(dir.path(), 3));
    assert!(Command::new("cp").arg("-a").arg(dir.path().join("lone")).arg(three.home(0)).status().unwrap().success());

    let node = start(None, "/ready").await;
    assert_eq!((kept_files(), &(epoch(&node).await, revision(&node).await)), (files, &applied));
    assert_company_and_secret(&node).await;
    assert_eq!(turns(&node).await, 1, "an old turn is lost, or the paused seat worked");
    run(&node, "seats,resume,ada", "").await;
    until_turns(&node, 2).await;
    assert!(provider.requests().iter().any(|request| continues(request, "waits for the upgrade")));
    run(&node, "seats,send,ada,sealed as before,--wait", "").await;
    stop(node).await;
    assert_eq!(kit::run("grep", &["-rl", "sealed as before", text(&data)], &[], "").await, (1, String::new()));

    // The copy of the old node's directory becomes n1 of three. The others then have everything, also without n1.
    let before = provider.requests().len();
    three.set(&defaults);
    let [mut n3, n1, n2] = [2, 0, 1].map(|index| three.start(index, &[]));
    n3.store_dir = n3.home.join(DATA).join("broker");
    join_all([&n1, &n2, &n3].map(|node| node.reply("/ready"))).await;
    n3.succeeds(&["ok-to-stop", "n1"], "").await;
    stop(n1).await;
    assert_eq!(n3.reply("/budgets").await, spend);
    assert_company_and_secret(&n3).await;
    assert!(epoch(&n3).await > applied.0);
    Box::pin(program_continues(&n3)).await;
    let is_paused = |told: &str| told.lines().any(|line| line.contains("paused") && line.contains("upgrade"));
    n3.until_told(&["explain", "seat", "ada"], "", |exit, told| exit == 0 && is_paused(told)).await;
    assert_eq!(provider.requests().len(), before, "the paused seat worked");
    n3.succeeds(&["seats", "resume", "ada"], "").await;
    let is_worked = async || provider.requests()[before..].iter().any(|it| continues(it, "waits for the upgrade"));
    n3.wait(ROUTED).until("the waiting message is worked", is_worked).await;
    join_all([n2, n3].map(stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: .ci/long upgrade"]
async fn broker_keeps_its_url_and_its_tokens_rise() {
    let dir = tempfile::tempdir().unwrap();
    let mut first_url = None;
    let mut tokens = Vec::new();
    for (program, home) in [(released(), "old"), (crate::CREWLET.into(), "new")] {
        let broker = broker(&program, &dir.path().join(home), "1").await;
        assert_eq!(*first_url.get_or_insert_with(|| broker.url.clone()), broker.url);
        let lock = ["lock", "job", "--url", &broker.url, "--", "printenv", "CREWLET_TOKEN"];
        let printed = kit::run(text(&program), &lock, &[], "").await.1;
        tokens.push(printed.lines().next().unwrap().parse::<u64>().unwrap());
        stop(broker).await;
    }
    assert!(tokens[0] < tokens[1], "{tokens:?}");
}
