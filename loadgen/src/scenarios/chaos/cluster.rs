//! The processes of a run: nodes with their embedded brokers. Like a service manager, it starts a node again that should run.
//!
//! Uses [`testbed`]. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io};

use coordproto::jetstream::ages::BucketAges;
use crewlet::client::Client;
use engine::broker::Access;
use engine::env::Instant;
use engine::tasks;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rustix::process::Signal;
use testbed::disk::{Damage, Files, damage};
use testbed::power::PowerDisk;
use testbed::process::{self, is_broker, unless_gone};
use testbed::{Fleet, Network, Node, clock};

use super::ChaosArgs;
use super::schedule::{Kind, Way};
use crate::harness::run::Run;
use crate::nodes::load::YEAR_DAYS;
use crate::nodes::node;

/// How often the processes are checked.
pub(super) const TEND_EVERY: Duration = Duration::from_millis(200);
/// The pause before a node starts again.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// The status with which a node's watchdog ends it. A freeze causes that, and so does a machine that stalls.
pub(super) const WATCHDOG: i32 = 75;

/// The end of a node's process.
pub(super) struct End {
    pub(super) process: String,
    /// From the signal, if there was one, until the run saw the end.
    pub(super) between: (Instant, Instant),
    pub(super) status: ExitStatus,
    /// What is wrong with this end.
    pub(super) wrong: Option<String>,
}

struct Member {
    node: Node,
    should_run: bool,
    starts_at: Instant,
    /// The signal that the run sent to end the process.
    ending: Option<(Signal, Instant)>,
    /// The last broker that the node was seen with.
    broker: Option<u32>,
    has_disk_fault: bool,
}

pub(super) struct Cluster {
    run: Arc<Run>,
    dir: PathBuf,
    lease_ttl: Duration,
    files: Mutex<Fleet>,
    members: Mutex<Vec<Member>>,
    member_count: usize,
    /// How many members there have been.
    named: AtomicUsize,
    /// The disks of the members, in a run with power cuts.
    disks: Vec<Arc<PowerDisk>>,
    pub(super) links: Network,
    pub(super) ends: Mutex<Vec<End>>,
}

impl Cluster {
    /// Writes the files of the members, and of the client nodes after them. [`Cluster::tend`] starts them.
    pub(super) async fn new(
        run: Arc<Run>,
        dir: &Path,
        args: &ChaosArgs,
        token: &str,
        program: Option<&Path>,
    ) -> io::Result<Cluster> {
        let links = run.network.get().cloned().map_or_else(|| Network::new(&run.env), Ok)?;
        let lease_ttl = args.lease_ttl;
        let member_count = args.member_count(&run);
        let mut files = Fleet::new(dir, token, member_count)?;
        files.program = program.map(Path::to_owned);
        files.set(&node::lease_settings(lease_ttl, None));
        if let Some(count) = args.client_nodes {
            files.admit_clients(count).await?;
        }
        if member_count > 1 {
            files.route_through(&links)?;
        }
        if let Some(rounds) = args.patrol_rounds {
            // A round takes time too.
            let interval = run.duration / (2 * rounds as u32);
            files.variables.push(("TESTBED_PATROL_MS", interval.as_millis().to_string().into()));
            files.variables.push(("RUST_LOG", "info,crewlet_cluster::broker::patrol=debug".into()));
        }
        let mut disks = Vec::new();
        for place in (0..member_count).filter(|_| args.faults.contains(&Kind::PowerCut)) {
            disks.push(Arc::new(PowerDisk::create(&files.home(place).join("disk"))?));
            files.files[place]["stream"]["store_dir"] = "disk/broker".into();
            files.files[place]["store"]["path"] = "disk/node.db".into();
        }
        let starts_at = run.env.now();
        let member =
            |node| Member { node, should_run: true, starts_at, ending: None, broker: None, has_disk_fault: false };
        let members = Mutex::new(files.nodes()?.into_iter().map(member).collect());
        Ok(Cluster {
            run,
            dir: dir.to_owned(),
            lease_ttl,
            files: files.into(),
            members,
            member_count,
            named: member_count.into(),
            disks,
            links,
            ends: Mutex::default(),
        })
    }

    pub(super) fn places(&self) -> Vec<usize> {
        (0..self.members.lock().len()).collect()
    }

    /// A further client node, which has a new id in each process. The caller starts and ends it.
    pub(super) fn transient_client(&self) -> io::Result<Node> {
        self.files.lock().transient_client(&format!("x{}", self.named.fetch_add(1, Ordering::Relaxed) + 1))
    }

    /// The members have the first places.
    pub(super) fn member_count(&self) -> usize {
        self.member_count
    }

    /// The processes of a member's node and broker, if both run.
    pub(super) fn host(&self, place: usize) -> Option<Vec<u32>> {
        let member = &mut self.members.lock()[place];
        Some(vec![member.node.pid()?, member.find_broker()?])
    }

    /// Lets the disks of all members lose what was not synced. Their processes must be gone.
    pub(super) async fn cut_power(&self) -> io::Result<()> {
        let cuts = self.disks.iter().cloned().map(|disk| tasks::blocking(move || disk.cut()));
        try_join_all(cuts).await.map(drop)
    }

    pub(super) fn broker(&self, place: usize) -> Option<u32> {
        self.members.lock()[place].find_broker()
    }

    pub(super) fn damage(&self, place: usize, files: Files, how: Damage) -> io::Result<()> {
        damage(&self.members.lock()[place].node, files, how).map(drop)
    }

    pub(super) fn name(&self, place: usize) -> String {
        self.members.lock()[place].node.name.clone()
    }

    pub(super) fn process(&self, place: usize) -> String {
        self.members.lock()[place].node.process()
    }

    /// A place's API keeps its address for the whole run.
    pub(super) fn clients(&self) -> io::Result<Vec<Client>> {
        node::clients(self.members.lock().iter().map(|member| &member.node))
    }

    pub(super) fn broker_access(&self, place: usize, user: &str) -> io::Result<Access> {
        self.members.lock()[place].node.broker_access(user)
    }

    /// Writes a member's file, with the present members as its peers.
    pub(super) fn write_file(&self, place: usize) -> io::Result<()> {
        self.files.lock().write(place).map(drop)
    }

    /// Records the processes that have ended, starts those that should run, and keeps a disk fault on each new broker.
    pub(super) fn tend(&self) -> io::Result<()> {
        let now = self.run.env.now();
        for member in &mut *self.members.lock() {
            if let Some(status) = member.node.try_end()? {
                self.ends.lock().push(member.ended(status, now));
            }
            if member.find_broker().is_some() && member.has_disk_fault {
                member.limit_files(Some(0))?;
            }
            if member.should_run && member.is_gone() && now >= member.starts_at {
                node::start(&mut member.node, &self.run.sampler)?;
            }
        }
        Ok(())
    }

    /// Sends a signal that ends a node, and keeps the node down. Its broker ends with it.
    pub(super) fn end(&self, place: usize, signal: Signal) -> io::Result<()> {
        let member = &mut self.members.lock()[place];
        member.should_run = false;
        if member.node.pid().is_some() {
            member.find_broker();
            member.ending = Some((signal, self.run.env.now()));
            member.node.signal(signal)?;
        }
        Ok(())
    }

    /// Whether a node and its broker have ended.
    pub(super) fn is_gone(&self, place: usize) -> bool {
        self.members.lock()[place].is_gone()
    }

    /// Lets a node start again.
    pub(super) fn start(&self, place: usize) {
        self.members.lock()[place].should_run = true;
    }

    /// Sets the program of a node's next process. `None` is this program.
    pub(super) fn install(&self, place: usize, program: Option<&Path>) {
        self.members.lock()[place].node.program = program.map(Path::to_owned);
    }

    /// Lets a node's next process bind the seats. The least seat TTL puts many renewals of seats into a run.
    pub(super) fn bind(&self, place: usize) -> io::Result<()> {
        let seat_ttl = self.lease_ttl * BucketAges::FACTOR_MIN;
        self.files.lock().files[place]["coordination"]["seat_ttl_seconds"] = seat_ttl.as_secs().into();
        self.write_file(place)
    }

    /// Sends a signal to a member's node, its broker, or both. Returns whether all of them run.
    pub(super) fn signal(&self, place: usize, way: Way, signal: Signal) -> io::Result<bool> {
        let member = &mut self.members.lock()[place];
        let node = (way != Way::Broker).then(|| member.node.pid());
        let broker = (way != Way::Node).then(|| member.find_broker());
        let pids: Vec<Option<u32>> = node.into_iter().chain(broker).collect();
        pids.iter().flatten().try_for_each(|pid| unless_gone(process::signal(*pid, signal)))?;
        Ok(pids.iter().all(Option::is_some))
    }

    /// Makes every write to a file fail for a member's brokers, or ends that.
    pub(super) fn set_disk_fault(&self, place: usize, has_fault: bool) -> io::Result<()> {
        let member = &mut self.members.lock()[place];
        member.has_disk_fault = has_fault;
        member.find_broker().map_or(Ok(()), |_| member.limit_files(has_fault.then_some(0)))
    }

    /// Starts every later process with a clock that can be set, at the true time.
    pub(super) fn fake_clocks(&self, library: Option<&Path>) -> io::Result<()> {
        for (place, member) in self.members.lock().iter_mut().enumerate() {
            member.node.variables = clock::variables(library, &self.clock_file(place));
            self.set_clock(place, 0)?;
        }
        Ok(())
    }

    /// Sets a node's clock this many years from the true time.
    pub(super) fn set_clock(&self, place: usize, years: i64) -> io::Result<()> {
        clock::set(&self.clock_file(place), years * YEAR_DAYS * 86_400)
    }

    fn clock_file(&self, place: usize) -> PathBuf {
        self.dir.join(format!("clock-{place}"))
    }

    /// Gives a stopped node an empty disk. The old data stays beside it.
    pub(super) fn empty(&self, place: usize) -> io::Result<()> {
        let home = self.dir.join(self.name(place));
        let old = home.join(format!("data-until-{}", self.process(place)));
        fs::create_dir(&old)?;
        for entry in fs::read_dir(&home)? {
            let name = entry?.file_name();
            if name == "broker" || name.as_encoded_bytes().starts_with(b"node.db") {
                fs::rename(home.join(&name), old.join(&name))?;
            }
        }
        self.write_file(place)
    }

    /// Puts a node with a new id, a new address and an empty disk in the place of a stopped one. Only its own file has it.
    pub(super) fn replace(&self, place: usize) -> io::Result<()> {
        let mut files = self.files.lock();
        let node = &mut self.members.lock()[place].node;
        files.replace(place, &format!("n{}", self.named.fetch_add(1, Ordering::Relaxed) + 1))?;
        let old = std::mem::replace(node, files.node(place)?);
        node.program = old.program;
        node.variables = old.variables;
        Ok(())
    }
}

impl Member {
    fn ended(&mut self, status: ExitStatus, now: Instant) -> End {
        let process = self.node.process();
        let ending = self.ending.take();
        let is_right = match ending {
            _ if status.code() == Some(WATCHDOG) => true,
            Some((signal, _)) => signal == Signal::KILL || status.success(),
            None => false,
        };
        self.starts_at = now + RESTART_AFTER;
        let wrong = (!is_right).then(|| format!("{process} ended with {status}: {}", self.node.last_line()));
        End { process, between: (ending.map_or(now, |(_, at)| at), now), status, wrong }
    }

    fn is_gone(&mut self) -> bool {
        // Another process may get the id later.
        self.broker.take_if(|broker| !is_broker(*broker));
        self.node.pid().is_none() && self.broker.is_none()
    }

    fn find_broker(&mut self) -> Option<u32> {
        Some(*self.broker.insert(self.node.broker_pid()?))
    }

    fn limit_files(&self, bytes: Option<u64>) -> io::Result<()> {
        self.broker.map_or(Ok(()), |broker| unless_gone(process::limit_files(broker, bytes)))
    }
}
