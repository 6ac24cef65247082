//! Tests `crewlet lock`: the command's environment, the exit codes, and that no process outlives the lease.
#![cfg(target_os = "linux")]

use std::path::PathBuf;
use std::time::Duration;

use coordproto::waiters::WaiterNotice;
use engine::env::Env;
use engine::{Acquire, Coordination};
use kit::Wait;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

struct Locks {
    env: Env,
    coordination: Coordination,
    url: String,
}

impl Locks {
    async fn start() -> Locks {
        let coordination = engine::embedded().await.expect("a broker");
        let url = coordination.embedded_url().expect("its URL");
        Locks { env: Env::system(), coordination, url }
    }

    fn lock(&self, args: &[&str], script: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        command
            .env("CREWLET_URL", &self.url)
            .arg("lock")
            .args(args)
            .args(["--", "sh", "-c", script])
            .kill_on_drop(true);
        command
    }

    /// The exit code and the output.
    async fn ended(&self, args: &[&str], script: &str) -> (Option<i32>, String) {
        let output = self.lock(args, script).output().await.expect("it runs");
        assert!(!String::from_utf8_lossy(&output.stderr).contains(&self.url), "the URL has a password in it");
        (output.status.code(), String::from_utf8(output.stdout).expect("text"))
    }

    async fn until(&self, what: &str, mut probe: impl FnMut() -> bool) {
        Wait::new(&self.env, Duration::from_secs(20)).until(what, async || probe()).await;
    }
}

/// Whether a process runs that has this word in its command line.
fn runs(word: &str) -> bool {
    let entries = std::fs::read_dir("/proc").expect("/proc").filter_map(Result::ok);
    let lines = entries.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
    lines
        .filter(|line| !line.starts_with(env!("CARGO_BIN_EXE_crewlet").as_bytes()))
        .any(|line| line.split(|byte| *byte == 0).any(|argument| argument == word.as_bytes()))
}

#[tokio::test]
async fn lock_runs_its_command_under_a_token_and_answers_its_status() {
    let t = Locks::start().await;
    let token_of = |(status, printed): (Option<i32>, String), expected| {
        assert_eq!(status, Some(expected), "{printed}");
        printed.trim().parse::<u64>().unwrap()
    };
    let first = token_of(t.ended(&["report"], "echo $CREWLET_TOKEN; exit 7").await, 7);
    let second = token_of(t.ended(&["report"], "echo $CREWLET_TOKEN; kill -9 $$").await, 137);
    assert_eq!(t.ended(&["report", "--ttl", "9 lives"], "true").await.0, Some(2));
    assert_eq!(t.ended(&["lock:"], "true").await.0, Some(2));

    let Acquire::Held(lease) = t.coordination.acquire("lock:report", Duration::from_secs(30)).await.unwrap() else {
        panic!("it is free")
    };
    assert_eq!(t.ended(&["report"], "true").await.0, Some(123));
    let third = lease.token();
    let waited = t.ended(&["report", "--wait", "30s"], "echo $CREWLET_TOKEN");
    let (waited, released) = tokio::join!(waited, async {
        t.env.sleep(Duration::from_millis(300)).await;
        lease.release().await
    });
    assert!(released.unwrap());
    let tokens = [first, second, third, token_of(waited, 0)];
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[tokio::test]
async fn callers_run_in_the_order_of_their_arrival() {
    let t = Locks::start().await;
    let lease = t.coordination.wait_for("lock:report", Duration::from_secs(60)).await.unwrap();
    let mut notices = t.coordination.broadcast().listen_below("waiters").await.unwrap();
    let by = t.env.now() + Duration::from_secs(60);
    let mut next_waiting = async || loop {
        let notice = t.env.within(by, notices.next()).await.unwrap().unwrap();
        if let Ok(WaiterNotice::Waiting { node, since: Some(_), .. }) = serde_json::from_slice(&notice.payload) {
            break node;
        }
    };
    let mut waiting = Vec::new();
    let mut callers = Vec::new();
    for _ in 0..5 {
        let mut caller = t.lock(&["report", "--wait", "60s"], "echo $CREWLET_TOKEN");
        callers.push(caller.stdout(std::process::Stdio::piped()).spawn().unwrap());
        // The next caller starts once this one has announced its place.
        while waiting.len() < callers.len() {
            let node = next_waiting().await;
            if !waiting.contains(&node) {
                waiting.push(node);
            }
        }
    }
    // Until the last caller has heard of the others, it claims as if it were first, and announces its place after each claim.
    let mut repeats_by_first = 0;
    while repeats_by_first < 3 {
        let node = next_waiting().await;
        repeats_by_first = if node == waiting[0] { repeats_by_first + 1 } else { 0 };
    }
    lease.release().await.unwrap();
    let mut tokens: Vec<u64> = Vec::new();
    for caller in callers {
        let output = caller.wait_with_output().await.unwrap();
        tokens.push(String::from_utf8(output.stdout).unwrap().trim().parse().unwrap());
    }
    assert!(tokens.is_sorted(), "{tokens:?}");
}

#[tokio::test]
async fn lock_leaves_no_process_behind() {
    let t = Locks::start().await;
    let marks = [1_000_001, 1_000_002].map(|n| (n + u64::from(std::process::id()) * 10).to_string());
    let script = marks.iter().map(|mark| format!("sleep {mark} & ")).collect::<String>() + "wait";
    for args in [&["killed"][..], &["lost", "--ttl", "2s"]] {
        let mut lock = t.lock(args, &script).spawn().expect("it runs");
        t.until("its children run", || marks.iter().all(|mark| runs(mark))).await;
        if args.len() == 1 {
            lock.start_kill().expect("it runs");
            lock.wait().await.expect("it ends");
        } else {
            // Remove the record, so that the holder loses the lease.
            let stolen = t.coordination.holder("lock:lost").await.unwrap().expect("held");
            steal(&t, &stolen.resource).await;
            assert_eq!(lock.wait().await.expect("it ends").code(), Some(125));
        }
        t.until("its children are gone", || !marks.iter().any(|mark| runs(mark))).await;
    }
}

/// Runs a case of `lock/terminal.py`.
async fn in_terminal(case: &str) {
    let (t, folder) = (Locks::start().await, tempfile::tempdir().unwrap());
    let mut script = Command::new("python3");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/lock/terminal.py")).arg(env!("CARGO_BIN_EXE_crewlet"));
    let output = script.arg(case).arg(folder.path()).env("CREWLET_URL", &t.url).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Input, Ctrl-C, Ctrl-Z, `fg`, a pipeline and a loop in an interactive shell, first without the lock and then under it.
#[tokio::test]
async fn command_in_a_terminal_behaves_as_without_the_lock() {
    in_terminal("behaves").await;
}

/// A terminal whose job and session began outside the namespace of process ids, as in a sandbox.
#[tokio::test]
async fn lock_runs_in_a_terminal_from_another_namespace() {
    in_terminal("namespace").await;
}

/// A command that starts a session, and then gets SIGTERM through `crewlet lock`.
#[tokio::test]
async fn command_that_starts_a_session_is_awaited_and_gets_signals() {
    let t = Locks::start().await;
    let mark = (1_000_006 + u64::from(std::process::id()) * 10).to_string();
    assert_eq!(t.ended(&["session"], "exec setsid sh -c 'sleep 0.2; exit 5'").await.0, Some(5));
    let mut lock = t.lock(&["session"], &format!("exec setsid sh -c 'exec sleep {mark}'")).spawn().unwrap();
    t.until("it runs", || runs(&mark)).await;
    kill_process(Pid::from_raw(lock.id().unwrap().cast_signed()).unwrap(), Signal::TERM).unwrap();
    t.until("it has ended", || !runs(&mark)).await;
    assert_eq!(lock.wait().await.unwrap().code(), Some(143));
}

/// `nohup crewlet lock`, and a command that sends itself SIGHUP.
#[tokio::test]
async fn ignored_hang_up_stays_ignored_for_the_command() {
    let t = Locks::start().await;
    let mut lock = Command::new("nohup");
    lock.args([env!("CARGO_BIN_EXE_crewlet"), "lock", "nohup", "--", "sh", "-c", "kill -HUP $$; exit 7"]);
    assert_eq!(lock.env("CREWLET_URL", &t.url).output().await.unwrap().status.code(), Some(7));
}

/// Ctrl-Z in an interactive shell, and `fg` after the next owner has run.
#[tokio::test]
async fn job_stopped_by_ctrl_z_does_not_work_beyond_its_lease() {
    in_terminal("ctrl-z").await;
}

/// SIGSTOP to `crewlet lock` alone, in an interactive shell.
#[tokio::test]
async fn command_of_a_stopped_lock_in_a_terminal_does_not_work_beyond_its_lease() {
    in_terminal("sigstop").await;
}

/// SIGSTOP to `crewlet lock` alone, and SIGKILL to its guard alone.
#[tokio::test]
async fn command_ends_when_its_lock_is_stopped_or_its_guard_is_killed() {
    let t = Locks::start().await;
    let mark = (1_000_003 + u64::from(std::process::id()) * 10).to_string();
    let mut lock = t.lock(&["stopped", "--ttl", "5s"], &format!("setsid sleep {mark} & wait")).spawn().unwrap();
    t.until("its child runs", || runs(&mark)).await;
    let id = Pid::from_raw(lock.id().unwrap().cast_signed()).unwrap();
    kill_process(id, Signal::STOP).unwrap();
    let _next = t.coordination.wait_for("lock:stopped", Duration::from_secs(30)).await.unwrap();
    assert!(!runs(&mark));
    kill_process(id, Signal::CONT).unwrap();
    assert_eq!(lock.wait().await.unwrap().code(), Some(125));

    let script = format!("setsid sleep {mark} & sleep 0.2; kill -9 $PPID; wait");
    assert_eq!(t.ended(&["unguarded"], &script).await.0, Some(125));
    assert!(!runs(&mark));
}

#[tokio::test]
async fn command_that_ends_leaves_only_its_daemons() {
    let (t, folder) = (Locks::start().await, tempfile::tempdir().unwrap());
    let [child, daemon] = [1_000_004, 1_000_005].map(|n| (n + u64::from(std::process::id()) * 10).to_string());
    let script = format!(
        "cd {}; exec >/dev/null 2>&1; sleep {child} & setsid sh -c 'echo $$ >id; exec sleep {daemon}' & \
         until [ -s id ]; do sleep 0.05; done",
        folder.path().display()
    );
    assert_eq!(t.ended(&["daemon"], &script).await.0, Some(0));
    t.until("the daemon runs", || runs(&daemon)).await;
    let id = std::fs::read_to_string(folder.path().join("id")).unwrap();
    kill_process(Pid::from_raw(id.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    assert!(!runs(&child));

    let mut absent = Command::new(env!("CARGO_BIN_EXE_crewlet"));
    let absent = absent.args(["lock", "absent", "--url", &t.url, "--", "/no/such/program"]).output().await.unwrap();
    assert_eq!(absent.status.code(), Some(127));
    assert!(t.coordination.holder("lock:absent").await.unwrap().is_none());
}

/// Deletes a lease's record directly in the store.
async fn steal(t: &Locks, resource: &coordproto::key::Resource) {
    use coordproto::slot::DUTIES;
    use engine::broker::{Access, Tls};
    use engine::jetstream::{ConnectionOptions, Jetstream};
    use engine::store::{Bucket, BucketSpec, Store, nats::NatsStore};
    let access = Access::external(&t.url, None::<PathBuf>, Tls::default()).unwrap();
    let base = access.connect_options().await.unwrap();
    let jetstream =
        Jetstream::connect(t.env.clone(), access.urls(), base, ConnectionOptions::named("thief")).await.unwrap();
    let store = NatsStore::new(jetstream, coordproto::jetstream::requests::StorageType::File);
    let bucket = store.open(&BucketSpec::of(&DUTIES, "crewlet", Duration::from_secs(45), 1)).await.unwrap();
    assert_eq!(bucket.purge(resource.key(), u64::MAX).await.unwrap(), 1);
}

/// The manual's example, with a command that prints the arguments of all processes.
#[tokio::test]
async fn example_without_a_node_keeps_the_password_out_of_the_process_list() {
    let section = include_str!("../../../../docs/coordination/lock.md").split_once("## Lock without a node").unwrap().1;
    let example = section.split("```\n").nth(1).unwrap();
    let example = example.replace(r#"echo "one at a time""#, "sh -c 'cat /proc/[0-9]*/cmdline; true'");
    let script = format!("trap 'kill $!; wait' EXIT\n{}", example.replace("crewlet ", r#""$0" "#));
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    let output =
        shell.args(["-c", &script, crate::CREWLET]).current_dir(&dir).kill_on_drop(true).output().await.unwrap();
    let arguments = String::from_utf8_lossy(&output.stdout);
    assert!(arguments.contains("lock\0report\0"), "{}", String::from_utf8_lossy(&output.stderr));
    let url = std::fs::read_to_string(dir.path().join("url")).unwrap();
    let password = url.split_once('@').unwrap().0.rsplit_once(':').unwrap().1;
    assert!(!arguments.contains(password));
}
