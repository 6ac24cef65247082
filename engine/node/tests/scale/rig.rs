//! One real node with its broker, and what both and a command spend on an operation. Uses `/proc`.

use std::array;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use kit::{Node, TOKEN, free_port};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The variable that names another build of the node.
const PROGRAM: &str = "CREWLET_BINARY";

/// How long one step may take in a debug build on a busy machine.
const WITHIN: Duration = Duration::from_secs(600);

/// What one operation costs. The arrays have the node, its broker and the command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// User and system time, in seconds.
    pub(crate) cpu: [f64; 3],
    /// The peak of the resident memory, in MB.
    pub(crate) peak: [f64; 3],
    /// The sum of the peaks, less the memory of the three without a company.
    pub(crate) growth: f64,
}

impl Cost {
    pub(crate) fn mean(costs: &[Cost]) -> Cost {
        let mean = |field: &dyn Fn(&Cost) -> f64| costs.iter().map(field).sum::<f64>() / costs.len() as f64;
        Cost {
            cpu: array::from_fn(|process| mean(&|cost| cost.cpu[process])),
            peak: array::from_fn(|process| mean(&|cost| cost.peak[process])),
            growth: mean(&|cost| cost.growth),
        }
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.cpu.iter().sum()
    }
}

pub(crate) struct Rig {
    node: Node,
    port: u16,
    /// The memory of the node, the broker and a command without a company.
    idle: f64,
    dir: TempDir,
}

impl Rig {
    /// A node with the label `zone`, and no company.
    pub(crate) async fn start(zone: &str) -> Rig {
        // A lone broker syncs each write, so on a disk the claims of 25,000 seats take minutes.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let port = free_port();
        let mut rig = Rig { node: spawn(dir.path(), port, zone), port, idle: 0.0, dir };
        rig.until("it has joined", |health| health["waiting_for"].is_null()).await;
        let resident: f64 = rig.servers().iter().map(|pid| megabytes(*pid, "VmRSS:")).sum();
        rig.idle = resident + rig.command(&["config", "revisions"]).1;
        rig
    }

    /// The node's own address, for a provider that gets no request.
    pub(crate) fn url(&self) -> &str {
        &self.node.url
    }

    /// The resident code of this package's debug build, in MB. Zero for every other program.
    pub(crate) fn unoptimised_code(&self) -> f64 {
        let is_debug = cfg!(debug_assertions) && std::env::var_os(PROGRAM).is_none();
        if is_debug { megabytes(self.servers()[0], "RssFile:") } else { 0.0 }
    }

    /// Writes a file, and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// What the last command printed.
    pub(crate) fn output(&self) -> String {
        self.node.read("output")
    }

    /// Runs a command, which must succeed. Returns its CPU time and its peak.
    #[expect(unsafe_code, reason = "only wait4 tells the peak memory of a child that has ended")]
    #[expect(clippy::zombie_processes, reason = "wait4 reaps it")]
    pub(crate) fn command(&self, args: &[&str]) -> (f64, f64) {
        let output = File::create(self.node.home.join("output")).unwrap();
        let mut command = std::process::Command::new(program());
        command.args(args).env_remove("RUST_LOG").env("CREWLET_API", &self.node.url).env("CREWLET_API_TOKEN", TOKEN);
        let child = command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        let (pid, mut status) = (child.id().cast_signed(), 0);
        // SAFETY: zeroes are a valid `rusage`, and both pointers outlive the call.
        let (ended, usage) = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            (libc::wait4(pid, &mut status, 0, &mut usage), usage)
        };
        assert!(ended == pid && status == 0, "{args:?} ended with {status:#x}: {:.2000}", self.output());
        let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
        (seconds(usage.ru_utime) + seconds(usage.ru_stime), usage.ru_maxrss as f64 * 1024.0 / 1e6)
    }

    /// The cost of one command.
    pub(crate) fn once(&self, args: &[&str]) -> Cost {
        let began = self.begin();
        self.since(began, self.command(args))
    }

    /// The cost of a command and what follows it, until the node holds this many seats.
    pub(crate) async fn until_held(&self, args: &[&str], seats: usize) -> Cost {
        let began = self.begin();
        let spent = self.command(args);
        self.holds(seats).await;
        self.since(began, spent)
    }

    /// Restarts the node in another zone, where it may hold its company's seats. Returns the cost of taking them.
    pub(crate) async fn take_seats(&mut self, zone: &str, seats: usize) -> Cost {
        self.node.signal(Signal::TERM);
        assert_eq!(self.node.ended().await, Some(0));
        self.node = spawn(self.dir.path(), self.port, zone);
        // A node waits two seconds for others before it claims, which keeps its apply out of the figure.
        self.until("it has applied the company", |health| health["applied_epoch"].as_u64() > Some(0)).await;
        let began = self.begin();
        self.holds(seats).await;
        let peak = self.command(&["config", "revisions"]).1;
        self.since(began, (0.0, peak))
    }

    async fn holds(&self, seats: usize) {
        self.until(&format!("it holds {seats} seats"), |health| health["seats"] == seats).await;
    }

    /// Asks rarely, because each request costs the node CPU.
    async fn until(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        let health = async || matches!(self.node.get("/health").await, Some((200, health)) if holds(&health));
        self.node.wait(WITHIN).every_ms(250).until(what, health).await;
    }

    /// The processes of the node and its broker.
    fn servers(&self) -> [u32; 2] {
        [self.node.pid().unwrap(), self.node.broker_pid().expect("the node runs its broker")]
    }

    /// Resets the peaks. Returns each server with its CPU time so far.
    fn begin(&self) -> [(u32, f64); 2] {
        self.servers().map(|pid| {
            fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
            (pid, cpu(pid))
        })
    }

    fn since(&self, began: [(u32, f64); 2], command: (f64, f64)) -> Cost {
        let [node, broker] = began.map(|(pid, before)| (cpu(pid) - before, megabytes(pid, "VmHWM:")));
        let peak = [node.1, broker.1, command.1];
        Cost { cpu: [node.0, broker.0, command.0], peak, growth: peak.iter().sum::<f64>() - self.idle }
    }
}

/// The program under test.
fn program() -> PathBuf {
    std::env::var_os(PROGRAM).map_or_else(|| env!("CARGO_BIN_EXE_crewlet").into(), PathBuf::from)
}

fn spawn(home: &Path, port: u16, zone: &str) -> Node {
    let mut fleet = kit::Fleet::new(home, 1);
    fleet.program = Some(program());
    // No burst of renewals falls into a measurement.
    let coordination = json!({"lease_ttl_seconds": 3600});
    fleet.set(&json!({"node": {"labels": {"zone": zone}}, "coordination": coordination, "api": {"port": port}}));
    // Each thread has a heap of its own, so the peaks would depend on the number of cores.
    fleet.start(0, &[("TOKIO_WORKER_THREADS", "2")])
}

/// User and system time in seconds.
#[expect(unsafe_code, reason = "/proc counts in ticks of 10 ms, which is too coarse for one short command")]
fn cpu(pid: u32) -> f64 {
    // SAFETY: zeroes are a valid `timespec`, and both pointers outlive the calls.
    let time = unsafe {
        let (mut clock, mut time) = (0, std::mem::zeroed());
        assert_eq!(libc::clock_getcpuclockid(pid.cast_signed(), &mut clock), 0);
        assert_eq!(libc::clock_gettime(clock, &mut time), 0);
        time
    };
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn megabytes(pid: u32, name: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim_end_matches("kB").trim().parse::<f64>().unwrap() * 1024.0 / 1e6
}
