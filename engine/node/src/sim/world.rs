//! The driver: it delivers the brokers' events, runs the script and each process for a step, and restarts ended nodes.
//!
//! Uses `process` and `checks`. Tests: `batch`.

use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use crewlet_state::seal::{Key, Keyring};
use engine::env::Env;
use engine::sim::{MemberHealth, SimBrokers};
use jiff::Timestamp;
use tempfile::TempDir;

use super::checks::Checks;
use super::outside::Outside;
use super::process::{Process, Stepped};
use super::programs::Programs;
use super::shards::Sharers;
use super::tokens::Claimers;
use super::{MS, SECOND};

pub(super) const NODES: usize = 3;

/// The step while no request is under way.
const IDLE_STEP: Duration = Duration::from_millis(20);

thread_local! {
    static RUNNING: RefCell<Option<(Rc<World>, Rc<Process>)>> = const { RefCell::new(None) };
}

/// What each process is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Software {
    Nodes,
    /// The programs of `tokens`.
    Claimers,
    /// The programs of `shards`.
    Sharers,
}

/// What stays the same during a run.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) software: Software,
    pub(super) replicas: u8,
    /// Whether each node has a member of its own, which ends with it.
    pub(super) is_embedded: bool,
    pub(super) is_sealed: bool,
    pub(super) ttl: Duration,
    /// The TTL of bound seats, and the start of a node from which its file has that setting.
    pub(super) seat_ttl: Option<(Duration, u32)>,
    pub(super) seats: usize,
    /// Each seat's `concurrent_conversations`.
    pub(super) lanes: u32,
    pub(super) date: Timestamp,
}

/// The machine of a node, and the member with its number. A fault sets one of the times.
#[derive(Default)]
pub(super) struct Host {
    /// What its clock shows at the time zero.
    pub(super) date: Timestamp,
    process: RefCell<Option<Rc<Process>>>,
    starts: Cell<u32>,
    pub(super) down_until: Cell<Duration>,
    pub(super) stands_until: Cell<Duration>,
    /// Whether its monotonic clock stands too.
    pub(super) is_suspended: Cell<bool>,
    pub(super) member_dead_until: Cell<Duration>,
    pub(super) member_cut_until: Cell<Duration>,
    health: Cell<Option<MemberHealth>>,
}

pub(super) struct World {
    pub(super) plan: Plan,
    /// The draws of the script, and the clock of the runtime that is running.
    pub(super) draws: Env,
    pub(super) brokers: SimBrokers,
    pub(super) hosts: [Host; NODES],
    pub(super) outside: Outside,
    pub(super) programs: Programs,
    pub(super) claimers: Claimers,
    pub(super) sharers: Sharers,
    pub(super) dir: TempDir,
    checks: RefCell<Checks>,
}

fn keyring(plan: &Plan) -> Keyring {
    let key = plan.is_sealed.then(|| Key { id: "k".to_owned(), material: format!("{}=", "A".repeat(43)).into() });
    Keyring::new(key.as_slice(), None).unwrap()
}

impl World {
    pub(super) fn new(plan: Plan, draws: Env) -> Rc<World> {
        let brokers = SimBrokers::new(draws.random(), plan.replicas.into(), plan.date);
        // Clocks differ by less than a lease's margin.
        let hosts = [(); NODES].map(|()| Host { date: plan.date + MS * draws.below(300) as u32, ..Host::default() });
        brokers.net().dates.iter_mut().zip(&hosts).for_each(|(date, host)| *date = host.date);
        brokers.net().trace = Some(format!("0 {plan:?}\n"));
        let (checks, dir) = (Checks::new(&brokers, keyring(&plan), plan.lanes).into(), tempfile::tempdir().unwrap());
        Rc::new(World {
            plan,
            draws,
            brokers,
            hosts,
            outside: Outside::default(),
            programs: Programs::default(),
            claimers: Claimers::default(),
            sharers: Sharers::default(),
            dir,
            checks,
        })
    }

    /// The process that runs now. One whose link has ended is dead, and has no effect any more.
    pub(super) fn running() -> Option<(Rc<World>, Rc<Process>)> {
        RUNNING.with_borrow(Clone::clone).filter(|(_, process)| !process.link.has_ended())
    }

    pub(super) fn keyring(&self) -> Keyring {
        keyring(&self.plan)
    }

    pub(super) fn now(&self) -> Duration {
        self.brokers.net().now()
    }

    pub(super) fn note(&self, line: fmt::Arguments<'_>) {
        self.brokers.net().note(line);
    }

    pub(super) fn checks(&self) -> RefMut<'_, Checks> {
        self.checks.borrow_mut()
    }

    /// A script must not keep it across a wait, because only the driver may drop a runtime.
    pub(super) fn process(&self, host: usize) -> Option<Rc<Process>> {
        self.hosts[host].process.borrow().clone()
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.draws.below(bound as u64) as usize
    }

    pub(super) fn up_to(&self, most: Duration) -> Duration {
        MS * self.below(most.as_millis() as usize) as u32
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.draws.sleep(time).await;
    }

    /// Waits for a condition. The run fails if it does not come in time.
    pub(super) async fn until(&self, what: &str, within: Duration, mut is_so: impl AsyncFnMut() -> bool) {
        let by = self.now() + within;
        while !is_so().await {
            let is_in_time = self.now() < by;
            self.checks().expect(is_in_time, format_args!("recovery: {what} within {within:?}"));
            self.sleep(SECOND / 4).await;
        }
    }

    /// Cuts a process's link. The driver drops its runtime after that, so its destructors release nothing.
    pub(super) fn kill(&self, host: usize) {
        self.process(host).inspect(|process| process.link.end());
    }

    /// Runs until the script ends, or a check fails.
    pub(super) fn drive(self: &Rc<World>, script: impl Future<Output = ()>) {
        let (clients, mut now, mut checked) = (Stepped::new(), Duration::ZERO, Duration::ZERO);
        clients.begin(script);
        while self.checks().has_passed() {
            (0..NODES).for_each(|host| self.supervise(host, now));
            let (step, commits) = {
                let mut net = self.brokers.net();
                let next = if net.advance(now) || net.round_trip.is_some() { Some(now) } else { net.next_event() };
                let step = next.map_or(IDLE_STEP, |due| due.saturating_sub(now).clamp(MS, IDLE_STEP));
                net.skip_to(now + step);
                (step, std::mem::take(&mut net.commits))
            };
            for commit in commits {
                match self.plan.software {
                    Software::Nodes => self.checks().committed(commit),
                    Software::Claimers => self.claimers.grants.borrow_mut().committed(commit),
                    Software::Sharers => {}
                }
            }
            if clients.run(&self.draws, step).is_some() {
                return;
            }
            let (first, checks_seats) = (self.below(NODES), now >= checked + SECOND / 5);
            (first..first + NODES).for_each(|host| self.step(host % NODES, now, step, checks_seats));
            checked = if checks_seats { now } else { checked };
            now += step;
        }
    }

    fn step(self: &Rc<World>, host: usize, now: Duration, step: Duration, checks_seats: bool) {
        let Some(process) = self.process(host).filter(|_| now >= self.hosts[host].stands_until.get()) else { return };
        RUNNING.set(Some((self.clone(), process.clone())));
        let ended = process.run(now, step, self.hosts[host].is_suspended.get());
        RUNNING.take();
        if let Some(ended) = ended {
            self.checks().expect(ended.is_ok(), format_args!("ends: {} ended with {ended:?}", process.name));
            process.link.end();
        } else if checks_seats && !process.link.has_ended() {
            self.checks().holders(&process);
        }
    }

    /// Removes an ended process, starts the next one, and gives the member its health.
    fn supervise(&self, number: usize, now: Duration) {
        let host = &self.hosts[number];
        let mut process = host.process.borrow_mut();
        if let Some(ended) = process.take_if(|process| process.link.has_ended()) {
            self.note(format_args!("{} has ended", ended.name));
            host.down_until.set(host.down_until.get().max(now + SECOND + self.up_to(SECOND * 4)));
        }
        let is_down = process.is_none() && now < host.down_until.get();
        let health = if now < host.member_dead_until.get() || is_down && self.plan.is_embedded {
            MemberHealth::Dead
        } else if now < host.member_cut_until.get() {
            MemberHealth::Cut
        } else {
            MemberHealth::Up
        };
        if number < self.plan.replicas.into() && host.health.replace(Some(health)) != Some(health) {
            self.brokers.net().set_health(number, health);
        }
        if process.is_none() && !is_down {
            host.starts.update(|starts| starts + 1);
            *process = Some(Rc::new(Process::start(self, number, host.starts.get())));
        }
    }
}
