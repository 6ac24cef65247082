//! `crewlet lock` through nodes. `lock_cli.rs` has the cases of the guard, which both ways share.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engine::Acquire;
use kit::{Fleet, Node, ROUTED, TOKEN, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::relay::{Relay, Step, held, not_held, post, single, unavailable};

const CREWLET: &str = env!("CARGO_BIN_EXE_crewlet");

/// `crewlet lock` with these arguments, separated by spaces, and `api` in `CREWLET_API`.
fn lock(api: &str, args: &str, script: &str) -> Command {
    let mut command = Command::new(CREWLET);
    command.arg("lock").args(args.split(' ')).args(["--", "sh", "-c", script]).kill_on_drop(true);
    command.env("CREWLET_API", api).env("CREWLET_API_TOKEN", TOKEN).env_remove("CREWLET_URL").env_remove("RUST_LOG");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Asserts the exit code, and a part of the output. Returns the output.
async fn ends(child: Child, code: i32, words: &str) -> String {
    let output = child.wait_with_output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(code) && text.contains(words), "{}: {text}", output.status);
    text
}

fn token_in(printed: &str) -> u64 {
    printed.lines().find_map(|line| line.strip_prefix("token=")).unwrap().parse().unwrap()
}

/// Runs a command that prints its token, and asserts as [`ends`].
async fn tried(api: &str, args: &str, code: i32, words: &str) {
    let text = ends(lock(api, args, "echo token=$CREWLET_TOKEN").spawn().unwrap(), code, words).await;
    assert_eq!(text.contains("token="), code == 0, "{text}");
    assert!(code != 0 || token_in(&text) > 0, "{text}");
}

/// Starts a command that works until its input ends, and waits until it runs.
pub(super) async fn holding(api: &str, args: &str) -> Child {
    let mut child = lock(api, args, "echo runs; cat").stdin(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.as_mut().unwrap()).lines().next_line().await.unwrap();
    assert!(line.is_some(), "{:?}", child.wait_with_output().await);
    child
}

/// As [`ends`], for a command whose input stays open.
pub(super) async fn is_ended(mut child: Child, code: i32, words: &str) {
    let _input = child.stdin.take();
    ends(child, code, words).await;
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_raw(child.id().unwrap().cast_signed()).unwrap(), signal).unwrap();
}

async fn until_asked(node: &Node, relay: &Relay, action: &str, times: usize) {
    node.eventually(async || {
        let actions = relay.actions();
        let count = actions.iter().filter(|asked| *asked == action).count();
        (count >= times).then_some(()).ok_or_else(|| format!("{actions:?}"))
    })
    .await;
}

fn nowhere() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

#[tokio::test]
async fn lock_through_a_node_and_at_its_brokers_exclude_each_other() {
    let (dir, library) = (tempfile::tempdir().unwrap(), engine::embedded().await.unwrap());
    let (url, mut fleet) = (library.embedded_url().unwrap(), Fleet::new(dir.path(), 1));
    fleet.files[0]["stream"] = json!({"type": "nats", "urls": [url]});
    let node = fleet.start_all().await.remove(0);
    let (api, direct) = (&node.url, format!("job --url {url}"));
    let first = ends(lock(api, "job", "echo token=$CREWLET_TOKEN; exit 7").spawn().unwrap(), 7, "token=").await;

    let through_node = holding(api, "job").await;
    tried(api, &direct, 123, "lock:job").await;
    assert!(matches!(library.acquire("lock:job", ROUTED).await.unwrap(), Acquire::Refused(_)));
    ends(through_node, 0, "").await;

    let at_brokers = holding(api, &direct).await;
    tried(api, "lock:job --wait 300ms", 123, "lock:job").await;
    let relay = Relay::start(&node, |_, _| Step::Pass).await;
    let waiter = lock(&relay.url, "job --wait 10m", "echo token=$CREWLET_TOKEN").spawn().unwrap();
    let (printed, _) = tokio::join!(ends(waiter, 0, "token="), async {
        until_asked(&node, &relay, "acquire", 1).await;
        ends(at_brokers, 0, "").await
    });
    let Acquire::Held(lease) = library.acquire("lock:job", ROUTED).await.unwrap() else { panic!("it is released") };
    let tokens = [token_in(&first), token_in(&printed), lease.token()];
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    tried(api, "job", 123, "lock:job").await;

    // Only the brokers grant the class `worker`, so the status shows the way.
    let with_url = |args: &str| {
        let mut command = lock(api, args, "true");
        command.env("CREWLET_URL", &url);
        command
    };
    ends(with_url("worker:a").spawn().unwrap(), 0, "").await;
    ends(with_url("worker:a").env("CREWLET_API", "").env("CREWLET_API_CA", "").spawn().unwrap(), 0, "").await;
    ends(with_url(&format!("worker:a --api {api}")).spawn().unwrap(), 2, "worker").await;
    ends(with_url("a").env("CREWLET_URL", "").spawn().unwrap(), 2, "").await;
    ends(with_url("a --api-ca ca.pem").spawn().unwrap(), 2, "--api-ca is for --api").await;
    tried(api, &format!("{direct} --api {api}"), 2, "not both").await;
    tried(api, "a --prefix blue", 2, "--prefix is for a NATS").await;
    tried(api, "a --handshake-first", 2, "--handshake-first is for a NATS").await;
}

#[tokio::test]
async fn lock_without_a_definite_answer_never_says_held() {
    let (node, _fleet, dir) = single().await;
    let api = &node.url;
    tried(&nowhere(), "a", 124, "no node answers").await;
    tried(api, &format!("a --api {} --api {api}", nowhere()), 0, "token=").await;
    tried(api, "a --ttl 4h", 2, "ttl").await;
    ends(lock(api, "a", "true").env("CREWLET_API_TOKEN", "wrong").spawn().unwrap(), 2, "CREWLET_API_TOKEN").await;
    tried(api, "a --api-ca /absent.pem", 2, "--api-ca /absent.pem").await;
    ends(lock(api, "a", "true").env("CREWLET_API_CA", "/absent.pem").spawn().unwrap(), 2, "/absent.pem").await;
    // Without the variable, the token is that of this machine's node.
    fs::create_dir(dir.path().join("crewlet")).unwrap();
    fs::write(dir.path().join("crewlet/api-token"), TOKEN).unwrap();
    let mut local = lock(api, "a", "true");
    ends(local.env_remove("CREWLET_API_TOKEN").env("XDG_DATA_HOME", dir.path()).spawn().unwrap(), 0, "").await;
    tried(api, "dir/é.1", 0, "token=").await;

    let through = async |plan: fn(&str, usize) -> Step, args: &str, code: i32, words: &str| {
        let relay = Relay::start(&node, plan).await;
        tried(&relay.url, args, code, words).await;
    };
    let refused_then_unknown = |_: &str, before| match before {
        0 => Step::Answer(409, json!({"error": "held", "detail": "ada holds it", "holder": "ada", "token": 1})),
        _ => Step::Answer(503, unavailable(false)),
    };
    // The attempt in doubt holds the lease, and its repeat is not refused.
    let doubt_once = |action: &str, before| if (action, before) == ("acquire", 0) { Step::Doubt } else { Step::Pass };
    // Counted from the reply, this lease would leave time to work.
    let late = |_: &str, _| Step::Late(Duration::from_millis(600), 900);
    Box::pin(async {
        tokio::join!(
            through(|_, _| Step::Answer(404, json!({"error": "not_found"})), "b", 2, "older version"),
            through(|_, _| Step::Answer(409, json!("a proxy's conflict")), "b", 124, "not that of a crewlet node"),
            through(|_, _| Step::Answer(503, unavailable(false)), "b", 124, "the brokers are away\n"),
            through(refused_then_unknown, "b --wait 3s", 124, "unknown"),
            through(|_, _| Step::Doubt, "c", 124, "may stay held"),
            through(doubt_once, "d", 0, "token="),
            through(late, "e --ttl 1s", 124, "unknown"),
        )
    })
    .await;

    // A signal ends an acquire whose reply is missing.
    let relay = Relay::start(&node, |action, n| if (action, n) == ("acquire", 0) { Step::Hang } else { Step::Pass });
    let (relay, name) = (relay.await, "lock:f".to_owned());
    let interrupted = lock(&relay.url, "f --wait 10m --ttl 1h", "true").spawn().unwrap();
    node.eventually(async || held(&node).await.contains(&name).then_some(()).ok_or_else(String::new)).await;
    signal(&interrupted, Signal::TERM);
    ends(interrupted, 143, "").await;
    until_asked(&node, &relay, "release", 1).await;
    node.eventually(async || (!held(&node).await.contains(&name)).then_some(()).ok_or_else(String::new)).await;
}

/// Takes the lease as soon as it is free. The command that wrote to `file` must have ended by then.
async fn next_holder_works_alone(node: &Node, name: &str, file: &Path) {
    let body = json!({"secret": "the secret of the next holder"});
    while post(node, &format!("{name}/acquire?wait=2s"), &body).await.0 != 200 {}
    let written = fs::read(file).unwrap().len();
    node.env.sleep(Duration::from_millis(300)).await;
    assert_eq!(fs::read(file).unwrap().len(), written);
}

#[tokio::test]
async fn command_works_while_renewals_succeed_and_ends_before_the_next_holder() {
    let (node, _fleet, dir) = single().await;
    let cut_off = async |name: &str, plan: fn(&str, usize) -> Step, is_stopped: bool| {
        let (relay, file) = (Relay::start(&node, plan).await, dir.path().join(name));
        let script = format!("trap '' TERM; while :; do echo >>{}; sleep 0.02; done", file.display());
        let child = lock(&relay.url, &format!("{name} --ttl 4s --wait 1m"), &script).spawn().unwrap();
        node.eventually(async || fs::metadata(&file).map_err(|error| error.to_string())).await;
        if is_stopped {
            signal(&child, Signal::STOP);
        }
        next_holder_works_alone(&node, name, &file).await;
        signal(&child, Signal::CONT);
        ends(child, 125, "the lease was lost").await;
    };
    let away = |action: &str, _| if action == "renew" { Step::Answer(503, unavailable(false)) } else { Step::Pass };
    let refused = async {
        let relay = Relay::start(&node, |action, _| if action == "renew" { not_held() } else { Step::Pass }).await;
        is_ended(holding(&relay.url, "refused --ttl 6s").await, 125, "the lease was lost: it has ended").await;
        assert_eq!(relay.actions().iter().filter(|action| *action == "renew").count(), 1);
    };
    // The first node hangs after the acquire, and the second fails once.
    let moved = async {
        let first = Relay::start(&node, |action, _| if action == "acquire" { Step::Pass } else { Step::Hang }).await;
        let second = |action: &str, before| if (action, before) == ("renew", 0) { Step::Doubt } else { Step::Pass };
        let second = Relay::start(&node, second).await;
        let child = holding(&node.url, &format!("moved --ttl 6s --api {} --api {}", first.url, second.url)).await;
        until_asked(&node, &second, "renew", 3).await;
        assert_eq!(ends(child, 0, "").await, "");
    };
    Box::pin(async {
        tokio::join!(cut_off("away", away, false), cut_off("stopped", |_, _| Step::Pass, true), refused, moved)
    })
    .await;
}

#[tokio::test]
async fn command_outlasts_a_restart_of_its_node_but_not_its_death() {
    let (mut node, fleet, _dir) = single().await;
    let mut child = holding(&node.url, "job --ttl 20s").await;
    let began = node.env.now();
    node.signal(Signal::KILL);
    node.ended().await;
    let node = fleet.start_all().await.remove(0);
    node.env.sleep_until(began + Duration::from_secs(21)).await;
    assert_eq!(child.try_wait().unwrap(), None);
    tried(&node.url, "job", 123, "lock:job").await;
    node.signal(Signal::KILL);
    is_ended(child, 125, "no node answers").await;
}

#[tokio::test]
#[ignore = "slow: repeats the terminal's cases of lock_cli.rs"]
async fn command_in_a_terminal_behaves_the_same_through_a_node() {
    let (node, _fleet, _dir) = single().await;
    for case in ["behaves", "ctrl-z", "sigstop"] {
        let (folder, mut script) = (tempfile::tempdir().unwrap(), Command::new("python3"));
        script
            .args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/lock/terminal.py"), CREWLET, case])
            .arg(folder.path());
        script.env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", TOKEN).env_remove("CREWLET_URL");
        let output = script.output().await.unwrap();
        assert!(output.status.success(), "{case}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
