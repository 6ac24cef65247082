//! The shell example and the Python example of the library guide, run from the guide's text against a real node.
//!
//! `.ci/examples` installs curl and jq, and runs the shell example's test.

use std::time::Duration;

use coordproto::record::token_base::BASE_MIN;
use kit::{Node, TOKEN, free_port};
use serde_json::json;
use tokio::process::Command;

use super::relay::{Relay, Step, held, not_held, post, single, unavailable};

const GUIDE: &str = include_str!("../../../../../docs/coordination/leases.md");

/// The guide's block of code in this language.
fn example(language: &str) -> &'static str {
    GUIDE.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

/// The exit code, the output and the error output.
async fn run(program: &str, text: &str, args: &[&str], api: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(program);
    command.args(["-c", text]).args(args).env("CREWLET_API", api).env("CREWLET_API_TOKEN", TOKEN);
    let output = command.env("no_proxy", "*").kill_on_drop(true).output().await.unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// `.ci/examples` lints the files.
#[test]
fn guide_shows_the_files_and_each_has_at_most_20_lines() {
    assert_eq!(example("bash"), include_str!("../../../../examples/http/lease.sh"));
    assert_eq!(example("python"), include_str!("../../../../examples/http/lease.py"));
    assert!(example("bash").lines().count() <= 20 && example("python").lines().count() <= 20);
}

/// Runs an example under a name of its own, so that a lease that it leaves hinders no other case.
async fn shell(name: &str, script: &str, api: &str) -> (Option<i32>, String, String) {
    run("bash", &example("bash").replace("lock:report", name), &["lease.sh", "sh", "-c", script], api).await
}

async fn python(name: &str, api: &str) -> (Option<i32>, String, String) {
    run("python3", &example("python").replace("lock:report", name), &[], api).await
}

/// Runs the Python example, which must work all its steps under one fencing token. Returns that token.
async fn token_of_all_steps(name: &str, api: &str) -> u64 {
    let ended = python(name, api).await;
    let token = ended.1.split_whitespace().last().unwrap_or_default();
    let steps = (0..3).map(|step| format!("step {step} with fencing token {token}\n")).collect::<Vec<_>>().concat();
    assert_eq!(ended, (Some(0), steps, String::new()));
    token.parse().unwrap()
}

/// Addresses that give no trustworthy answer: a relay that answers 503, and a port without a node.
async fn unknowns(node: &Node) -> (Relay, [String; 2]) {
    let relay = Relay::start(node, |_, _| Step::Answer(503, unavailable(true))).await;
    let apis = [relay.url.clone(), format!("http://127.0.0.1:{}", free_port())];
    (relay, apis)
}

/// Gives the lease `taken` to the holder `ada`.
async fn take(node: &Node) {
    assert_eq!(post(node, "taken/acquire", &json!({"holder": "ada", "ttl_ms": 600_000})).await.0, 200);
}

#[tokio::test]
#[ignore = "needs curl and jq: .ci/examples installs them"]
async fn curl_example_works_only_after_a_yes_and_only_in_its_time() {
    let (node, _fleet, _dir) = single().await;
    let yes = async {
        let ended = shell("lock:report", "echo $CREWLET_TOKEN; exit 7", &node.url).await;
        assert_eq!((ended.0, &*ended.2), (Some(7), ""), "{ended:?}");
        assert!(ended.1.trim().parse::<u64>().unwrap() > BASE_MIN, "jq keeps all digits: {ended:?}");
        assert!(!held(&node).await.contains(&"lock:report".to_owned()), "it releases the lease");
    };
    let no = async {
        take(&node).await;
        let ended = shell("taken", "echo worked", &node.url).await;
        assert_eq!((ended.0, &*ended.1), (Some(123), ""), "{ended:?}");
        assert!(ended.2.starts_with("no: ") && ended.2.contains("ada"), "{ended:?}");
    };
    let unknown = async {
        let (_relay, apis) = unknowns(&node).await;
        for api in apis {
            let ended = shell("a", "echo worked", &api).await;
            assert_eq!((ended.0, &*ended.1), (Some(124), ""), "{ended:?}");
            assert!(ended.2.contains("unknown") && !ended.2.starts_with("no: "), "{ended:?}");
        }
    };
    // Counted from the reply, this lease would leave time to work.
    let late = async {
        let relay = Relay::start(&node, |_, _| Step::Late(Duration::from_secs(3), 4_000)).await;
        assert_eq!(shell("late", "echo worked", &relay.url).await, (Some(125), String::new(), String::new()));
    };
    let killed = async {
        let relay = Relay::start(&node, |_, _| Step::Late(Duration::ZERO, 4_000)).await;
        // The output ends only when the child has ended too. On a busy machine, the time is over before the start.
        let ended = shell("killed", "trap '' TERM; (sleep 50; echo worked) & wait", &relay.url).await;
        assert!(matches!(ended.0, Some(137 | 125)) && ended.1.is_empty(), "{ended:?}");
    };
    Box::pin(async { tokio::join!(yes, no, unknown, late, killed) }).await;
}

#[tokio::test]
async fn python_example_works_only_after_a_yes_and_only_in_its_time() {
    let (node, _fleet, _dir) = single().await;
    let yes = async {
        let first = token_of_all_steps("lock:report", &node.url).await;
        assert!(token_of_all_steps("lock:report", &node.url).await > first);
        assert!(!held(&node).await.contains(&"lock:report".to_owned()), "it releases the lease");
    };
    let no = async {
        take(&node).await;
        let ended = python("taken", &node.url).await;
        assert_eq!((ended.0, &*ended.1), (Some(1), ""), "{ended:?}");
        assert!(ended.2.starts_with("no: ") && ended.2.contains("ada"), "{ended:?}");
    };
    let unknown = async {
        let (_relay, apis) = unknowns(&node).await;
        for api in apis {
            let ended = python("a", &api).await;
            assert_eq!((ended.0, &*ended.1), (Some(1), ""), "{ended:?}");
            assert!(ended.2.contains("urllib.error.") && !ended.2.starts_with("no: "), "{ended:?}");
        }
    };
    // Counted from the reply, this lease would leave time for a step.
    let renewed = async {
        let plan = |action: &str, _| match action {
            "acquire" => Step::Late(Duration::from_secs(2), 11_500),
            _ => Step::Pass,
        };
        let relay = Relay::start(&node, plan).await;
        token_of_all_steps("renewed", &relay.url).await;
        assert_eq!(relay.actions()[..2], ["acquire", "renew"]);
    };
    let lost = async {
        let plan = |action: &str, _| if action == "renew" { not_held() } else { Step::Late(Duration::ZERO, 5_000) };
        let relay = Relay::start(&node, plan).await;
        let ended = python("lost", &relay.url).await;
        assert!(ended.0 == Some(1) && ended.1.is_empty() && ended.2.starts_with("no: "), "{ended:?}");
    };
    Box::pin(async { tokio::join!(yes, no, unknown, renewed, lost) }).await;
}
