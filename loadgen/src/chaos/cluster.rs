//! The processes of a run: nodes with their embedded brokers. Like a service manager, it starts a node again that should run.
//!
//! Uses [`super::relay`] and `/proc`. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use coordproto::api::ages::Ages;
use engine::env::Instant;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::faketime;
use super::relay::{Links, Relay};
use super::schedule::Way;
use crate::company::load::secret;
use crate::company::node::{Node, Port};
use crate::run::Run;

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
    route: Port,
    relay: Relay,
    should_run: bool,
    starts_at: Instant,
    /// The signal that the run sent to end the process.
    ending: Option<(Signal, Instant)>,
    /// The last broker that the node was seen with.
    broker: Option<Pid>,
    has_disk_fault: bool,
}

pub(super) struct Cluster {
    run: Arc<Run>,
    dir: PathBuf,
    lease_ttl: Duration,
    token: String,
    secret: String,
    members: Mutex<Vec<Member>>,
    /// Old node files still name the address of a replaced member, so no other run may get it.
    replaced: Mutex<Vec<(Port, Relay)>>,
    pub(super) links: Links,
    pub(super) ends: Mutex<Vec<End>>,
}

impl Cluster {
    /// Writes the files of `Run::replicas` members. [`Cluster::tend`] starts them.
    pub(super) fn new(
        run: Arc<Run>,
        dir: &Path,
        (lease_ttl, token): (Duration, &str),
        program: Option<&Path>,
    ) -> io::Result<Cluster> {
        let links = Links::new(run.env.clone());
        let member = |number| {
            let (mut node, route) = (Node::without_file(dir, format!("n{number}"))?, Port::reserve()?);
            node.program = program.map(Path::to_owned);
            let (relay, starts_at) = (links.relay(&node.name, route.number)?, run.env.now());
            Ok(Member {
                node,
                route,
                relay,
                should_run: true,
                starts_at,
                ending: None,
                broker: None,
                has_disk_fault: false,
            })
        };
        let members = Mutex::new((1..=run.replicas).map(member).collect::<io::Result<_>>()?);
        let (dir, token, replaced, ends) = (dir.to_owned(), token.to_owned(), Mutex::default(), Mutex::default());
        let cluster = Cluster { run, dir, lease_ttl, token, secret: secret(), members, replaced, links, ends };
        cluster.places().into_iter().try_for_each(|place| cluster.write_file(place))?;
        Ok(cluster)
    }

    pub(super) fn places(&self) -> Vec<usize> {
        (0..usize::from(self.run.replicas)).collect()
    }

    pub(super) fn name(&self, place: usize) -> String {
        self.members.lock()[place].node.name.clone()
    }

    pub(super) fn process(&self, place: usize) -> String {
        self.members.lock()[place].node.process()
    }

    /// The address of each place's API. It stays the same for the whole run.
    pub(super) fn urls(&self) -> Vec<String> {
        self.members.lock().iter().map(|member| member.node.url.clone()).collect()
    }

    /// Writes a member's file, with the present members as its peers.
    pub(super) fn write_file(&self, place: usize) -> io::Result<()> {
        let members = self.members.lock();
        let peers: BTreeMap<_, _> = members.iter().map(|member| (&member.node.name, member.relay.address)).collect();
        let cluster =
            json!({"name": "chaos", "secret": self.secret, "port": members[place].route.number, "peers": peers});
        let stream = json!({"store_dir": "data/broker", "cluster": cluster});
        members[place].node.write_file(&stream, (self.lease_ttl, &self.token))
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
                member.node.start(&self.run.sampler)?;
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
        self.members.lock()[place].node.seat_ttl = Some(self.lease_ttl * Ages::FACTOR_MIN);
        self.write_file(place)
    }

    /// Sends a signal to a member's node, its broker, or both. Returns whether all of them run.
    pub(super) fn signal(&self, place: usize, way: Way, signal: Signal) -> io::Result<bool> {
        let member = &mut self.members.lock()[place];
        let node = (way != Way::Broker).then(|| member.node.pid());
        let broker = (way != Way::Node).then(|| member.find_broker());
        let pids: Vec<Option<Pid>> = node.into_iter().chain(broker).collect();
        pids.iter().flatten().try_for_each(|pid| unless_gone(kill_process(*pid, signal)))?;
        Ok(pids.iter().all(Option::is_some))
    }

    /// Makes every write to a file fail for a member's brokers, or ends that.
    pub(super) fn set_disk_fault(&self, place: usize, has_fault: bool) -> io::Result<()> {
        let member = &mut self.members.lock()[place];
        member.has_disk_fault = has_fault;
        member.find_broker().map_or(Ok(()), |_| member.limit_files(has_fault.then_some(0)))
    }

    /// Starts every later process with libfaketime, at the true time.
    pub(super) fn fake_clocks(&self, library: &Path) -> io::Result<()> {
        for (place, member) in self.members.lock().iter_mut().enumerate() {
            member.node.variables = faketime::variables(library, &self.clock_file(place));
            self.set_clock(place, 0)?;
        }
        Ok(())
    }

    /// Sets a node's clock this many years from the true time.
    pub(super) fn set_clock(&self, place: usize, years: i64) -> io::Result<()> {
        faketime::set(&self.clock_file(place), years)
    }

    fn clock_file(&self, place: usize) -> PathBuf {
        self.dir.join(format!("clock-{place}"))
    }

    /// Gives a stopped node an empty disk. The old data stays beside it.
    pub(super) fn empty(&self, place: usize) -> io::Result<()> {
        let (home, old) = (self.dir.join(self.name(place)), format!("data-until-{}", self.process(place)));
        fs::rename(home.join("data"), home.join(old))?;
        self.write_file(place)
    }

    /// Puts a node with a new id, a new address and an empty disk in the place of a stopped one. Only its own file has it.
    pub(super) fn replace(&self, place: usize) -> io::Result<()> {
        let name = format!("n{}", usize::from(self.run.replicas) + self.replaced.lock().len() + 1);
        let route = Port::reserve()?;
        let relay = self.links.relay(&name, route.number)?;
        {
            let member = &mut self.members.lock()[place];
            member.node.rename(name);
            let old = (std::mem::replace(&mut member.route, route), std::mem::replace(&mut member.relay, relay));
            self.replaced.lock().push(old);
        }
        self.write_file(place)
    }
}

impl Member {
    fn ended(&mut self, status: ExitStatus, now: Instant) -> End {
        let (process, ending) = (self.node.process(), self.ending.take());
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

    /// The broker among the children of the node's process.
    fn find_broker(&mut self) -> Option<Pid> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.node.pid()?.as_raw_nonzero())).ok()?;
        // A thread or a child may end between the listing and the read.
        let children: String =
            threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("children")).ok()).collect();
        let mut children = children.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().ok()?));
        Some(*self.broker.insert(children.find(|child| is_broker(*child))?))
    }

    /// Sets the size beyond which the broker cannot write to a file. `None` gives it this program's limit.
    #[cfg(target_os = "linux")]
    fn limit_files(&self, bytes: Option<u64>) -> io::Result<()> {
        use rustix::process::{Resource, Rlimit, getrlimit, prlimit};
        let own = getrlimit(Resource::Fsize);
        let limit = Rlimit { current: bytes.or(own.current), ..own };
        self.broker.map_or(Ok(()), |broker| unless_gone(prlimit(Some(broker), Resource::Fsize, limit).map(drop)))
    }

    #[cfg(not(target_os = "linux"))]
    fn limit_files(&self, _: Option<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Whether a process runs, and is a broker.
fn is_broker(pid: Pid) -> bool {
    let arguments = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero()));
    arguments.is_ok_and(|arguments| arguments.ends_with(b"nats.conf\0"))
}

/// A broker may end at any time.
fn unless_gone(result: rustix::io::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
