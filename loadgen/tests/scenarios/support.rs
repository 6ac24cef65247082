//! Runs the binary as a user would: starts it, reads its output, sends signals, and always cleans up.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use parking_lot::{RecursiveRwLock, RecursiveRwLockReadGuard};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use testbed::process;

pub(crate) use kit::until_gone;

/// Timeout for output and for the end of a run: far longer than either takes.
const PATIENCE: Duration = Duration::from_secs(90);
/// Time limit of a whole run. `PATIENCE` limits only the time between two lines.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// Time limit from a signal to the end. The run waits up to 30 s for operations in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);

/// Runs share the machine, except one that judges a time.
static MACHINE: RecursiveRwLock<()> = RecursiveRwLock::new(());

/// A running `loadgen`. The end of the test kills it.
pub(crate) struct Running {
    child: Child,
    lines: Receiver<String>,
    heard: Vec<String>,
    dir: TempDir,
    _share: Option<RecursiveRwLockReadGuard<'static, ()>>,
}

/// The output of a finished run.
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    dir: TempDir,
}

/// Adds a scenario's arguments, and returns the directory of its report.
fn add_scenario(command: &mut Command, name: &str, args: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    command.args(["-v", name]).args(args.split_whitespace()).arg("--table").arg("--out").arg(dir.path().join("report"));
    dir
}

impl Running {
    /// Starts `loadgen` with a scenario, its arguments, and `--out` with a temporary directory.
    pub(crate) fn scenario(name: &str, args: &str) -> Running {
        Running::scenario_by(Command::new(env!("CARGO_BIN_EXE_loadgen")), name, args)
    }

    /// Starts a scenario with the default disposition of every signal.
    ///
    /// A child inherits ignored signals: SIGHUP from `nohup`, SIGINT from a background job. `loadgen` overrides all but SIGHUP.
    pub(crate) fn scenario_with_default_signals(name: &str, args: &str) -> Running {
        let ignored = process::status(std::process::id()).unwrap().sigign;
        let is_ignored = |signal: Signal| ignored & (1 << (signal.as_raw() - 1)) != 0;
        // Not every `env` has this flag, so it runs only when needed. It replaces itself, and the process id stays.
        if ![Signal::HUP, Signal::INT, Signal::TERM].into_iter().any(is_ignored) {
            return Running::scenario(name, args);
        }
        let mut command = Command::new("env");
        command.args(["--default-signal", env!("CARGO_BIN_EXE_loadgen")]);
        Running::scenario_by(command, name, args)
    }

    /// Runs a scenario to its end while no other one runs, because their CPU and synced writes would delay it.
    pub(crate) fn scenario_alone(name: &str, args: &str) -> Ended {
        let _machine = MACHINE.write();
        let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
        let dir = add_scenario(&mut command, name, args);
        Running::spawn(command, dir, None).end()
    }

    fn scenario_by(mut command: Command, name: &str, args: &str) -> Running {
        let dir = add_scenario(&mut command, name, args);
        Running::start(command, dir)
    }

    pub(crate) fn start(command: Command, dir: TempDir) -> Running {
        // A test may start a second run, which must not wait behind a writer.
        Running::spawn(command, dir, Some(MACHINE.read()))
    }

    fn spawn(mut command: Command, dir: TempDir, share: Option<RecursiveRwLockReadGuard<'static, ()>>) -> Running {
        let stdout = File::create(dir.path().join("stdout")).unwrap();
        command.env_remove("RUST_LOG").stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (said, lines) = mpsc::channel();
        let listen = move || stderr.lines().map_while(Result::ok).try_for_each(|line| said.send(line)).is_ok();
        tasks::thread("stderr", listen).unwrap();
        Running { child, lines, heard: Vec::new(), dir, _share: share }
    }

    /// Waits for a line on stderr that contains this text.
    #[track_caller]
    pub(crate) fn until(&mut self, part: &str) {
        self.until_one(|line| line.contains(part));
    }

    /// Waits for a line on stderr that `wanted` accepts.
    #[track_caller]
    pub(crate) fn until_one(&mut self, wanted: impl Fn(&str) -> bool) {
        loop {
            match self.lines.recv_timeout(PATIENCE) {
                Ok(line) => {
                    let found = wanted(&line);
                    self.heard.push(line);
                    if found {
                        return;
                    }
                }
                Err(error) => panic!("{error}: no such line:\n{}", self.heard.join("\n")),
            }
        }
    }

    /// The process ids of its servers.
    pub(crate) fn servers(&self) -> Vec<u32> {
        process::children(self.child.id())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send(self.child.id(), signal);
    }

    /// The current report on disk.
    pub(crate) fn report(&self) -> Option<Value> {
        report(self.dir.path())
    }

    /// Repeats a signal until the process ends, because two signals in quick succession may arrive as one.
    #[track_caller]
    pub(crate) fn insist(mut self, signal: Signal) -> Ended {
        let env = Env::system();
        let until = env.now() + PATIENCE;
        loop {
            self.signal(signal);
            match self.lines.recv_timeout(Duration::from_millis(20)) {
                Ok(line) => self.heard.push(line),
                Err(RecvTimeoutError::Disconnected) => return self.end(),
                Err(RecvTimeoutError::Timeout) => {}
            }
            assert!(env.now() < until, "it does not end:\n{}", self.heard.join("\n"));
        }
    }

    /// Sends a signal that must end the process soon.
    #[track_caller]
    pub(crate) fn stop(self, signal: Signal) -> Ended {
        self.signal(signal);
        self.end_within(STOP_TIMEOUT)
    }

    #[track_caller]
    pub(crate) fn end(self) -> Ended {
        self.end_within(RUN_TIMEOUT)
    }

    #[track_caller]
    fn end_within(mut self, limit: Duration) -> Ended {
        let env = Env::system();
        let until = env.now() + limit;
        loop {
            assert!(env.now() < until, "it does not end:\n{}", self.heard.join("\n"));
            match self.lines.recv_timeout(PATIENCE.min(until.since(env.now()))) {
                Ok(line) => self.heard.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("it does not end:\n{}", self.heard.join("\n")),
            }
        }
        let status = self.child.wait().unwrap();
        let dir = std::mem::replace(&mut self.dir, tempfile::tempdir().unwrap());
        let stdout = std::fs::read_to_string(dir.path().join("stdout")).unwrap();
        Ended { code: status.code(), status, stdout, stderr: self.heard.join("\n"), dir }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).unwrap();
    }
}

impl Ended {
    /// The final report.
    #[track_caller]
    pub(crate) fn report(&self) -> Value {
        report(self.dir.path()).unwrap_or_else(|| panic!("no report:\n{}", self.stderr))
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path().join("report/report.json")
    }

    /// The output on stderr without the lines of the servers. Their warnings about slow disks or routes do not concern the run.
    pub(crate) fn own_stderr(&self) -> String {
        own(&self.stderr)
    }

    /// The files in the report's directory.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        std::fs::read_dir(self.dir.path().join("report")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }
}

/// The lines of a log, without those of the servers.
pub(crate) fn own(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter(|line| !line.contains(" nats_server: ")).collect();
    lines.join("\n")
}

fn report(dir: &Path) -> Option<Value> {
    let text = std::fs::read(dir.join("report/report.json")).ok()?;
    Some(serde_json::from_slice(&text).unwrap())
}

/// Sends a signal to a running process.
pub(crate) fn send(pid: u32, signal: Signal) {
    process::signal(pid, signal).unwrap();
}

/// Interrupts a run when this text appears. Checks that it ends in order and leaves no servers, and returns its report.
pub(crate) async fn interrupted(mut running: Running, once: &str) -> Value {
    running.until(once);
    let servers = running.servers();
    let ended = running.stop(Signal::INT);
    assert_eq!(ended.code, Some(130), "{}", ended.stderr);
    let report = ended.report();
    valid(&report);
    no_anomaly(&report);
    assert_eq!(report["interrupted"], Value::Bool(true));
    assert!(ended.stdout.starts_with("verdict: ok (interrupted after "), "{}", ended.stdout);
    until_gone(&servers).await;
    report
}

/// Checks a report against the published schema.
#[track_caller]
pub(crate) fn valid(report: &Value) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/report.schema.json");
    let schema: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let validator = jsonschema::draft202012::new(&schema).unwrap();
    let errors: Vec<String> =
        validator.iter_errors(report).map(|error| format!("{}: {error}", error.instance_path())).collect();
    assert_eq!(errors, [] as [String; 0]);
}

/// Checks that every kind of anomaly is present with a count of zero.
#[track_caller]
pub(crate) fn no_anomaly(report: &Value) {
    let kinds = [
        "double_holders",
        "epochs_reused",
        "winners_told_not_held",
        "live_leases_lost",
        "memberships_short",
        "listing_short",
        "listing_double",
        "listing_old",
        "budget_miscounted",
        "budget_misjudged",
        "budget_overspent",
        "seats_not_held",
        "winners_doubled",
        "winners_missing",
        "records_wrong",
        "valve_wrong",
        "spend_off",
        "rollout_wrong",
        "company_wrong",
        "copies_differ",
        "ops_unsettled",
    ];
    let none: serde_json::Map<String, Value> = kinds.map(|kind| (kind.to_owned(), 0.into())).into_iter().collect();
    assert_eq!((&report["verdict"], &report["anomalies"]), (&"ok".into(), &Value::from(none)));
}
