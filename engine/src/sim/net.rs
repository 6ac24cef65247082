//! The queue of events, the members, and the wires from the processes to them.
//!
//! Times count from the start of the simulation. Uses `group`. Tests: as for [`super`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use jiff::Timestamp;
use tokio::sync::{Notify, mpsc, watch};

use super::group::RaftGroup;
use super::{CommittedChange, MemberHealth, WriteTrap};
use crate::broadcast::MemoryListeners;
use crate::env::Env;
use crate::store::IncomingRequest;

/// How often members notice faults, and clients connect again.
const TICK: Duration = Duration::from_millis(100);

type NetEvent = Box<dyn FnOnce(&mut SimNet) + Send>;

/// All that is outside the processes.
pub struct SimNet {
    draws: Env,
    pub(super) now: Duration,
    last_tick: Duration,
    events: BTreeMap<(Duration, u64), NetEvent>,
    /// Numbers the events, so that those of one instant keep their order.
    last_event_number: u64,
    /// Signals a new event.
    pub(super) sent: Arc<Notify>,
    pub(super) health: Vec<MemberHealth>,
    /// What each member's clock shows at the time zero.
    pub dates: Vec<Timestamp>,
    pub(super) clocks_stopped_at: Option<Duration>,
    pub(super) groups: Vec<RaftGroup>,
    pub(super) wires: Vec<SimConnection>,
    /// The processes that answer messages, by their bucket and name.
    pub(super) served: BTreeMap<(usize, String), ServingProcess>,
    /// Each trap fires once, at the first write whose `<bucket> <key>` begins with its text.
    pub traps: Vec<(String, WriteTrap)>,
    /// Of 1,000 messages, how many are slow, and how many broadcasts are lost.
    pub noise: u64,
    /// A fixed round trip of every link, in place of drawn times.
    pub round_trip: Option<Duration>,
    /// Every request, reply and fault, if it is kept.
    pub trace: Option<String>,
    /// The commits that no check has taken yet. They are kept with the trace.
    pub commits: Vec<CommittedChange>,
    /// The rare paths that this run has reached.
    pub reached: BTreeSet<String>,
}

/// A process that answers messages.
#[derive(Clone)]
pub(super) struct ServingProcess {
    pub(super) wire: usize,
    pub(super) requests: mpsc::UnboundedSender<IncomingRequest>,
}

/// The connection of one process.
#[derive(Default)]
pub(super) struct SimConnection {
    pub(super) name: String,
    pub(super) member: usize,
    /// Whether it moves to another member when its own is dead.
    pub(super) roams: bool,
    pub(super) is_down: bool,
    pub(super) has_ended: bool,
    pub(super) losses: watch::Sender<u64>,
    /// The state at its last reconnect.
    pub(super) reconnected: watch::Sender<crate::jetstream::LinkState>,
    pub(super) timeouts: u64,
    pub(super) requests: u64,
    /// A connection keeps the order of its messages, so no later one arrives before these two times.
    pub(super) last_arrival_at_member: Duration,
    pub(super) last_arrival_at_process: Duration,
    pub(super) listeners: MemoryListeners,
}

impl SimNet {
    pub(super) fn new(draws: Env, members: usize, date: Timestamp) -> SimNet {
        SimNet {
            draws,
            now: Duration::ZERO,
            last_tick: Duration::ZERO,
            events: BTreeMap::new(),
            last_event_number: 0,
            sent: Arc::default(),
            health: vec![MemberHealth::Up; members],
            dates: vec![date; members],
            clocks_stopped_at: None,
            groups: Vec::new(),
            wires: Vec::new(),
            served: BTreeMap::new(),
            traps: Vec::new(),
            noise: 0,
            round_trip: None,
            trace: None,
            commits: Vec::new(),
            reached: BTreeSet::new(),
        }
    }

    /// The simulated time.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// When the next event is due.
    pub fn next_event(&self) -> Option<Duration> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    /// Sets the time, and delivers the due events. Returns whether there were any.
    pub fn advance(&mut self, now: Duration) -> bool {
        self.now = now;
        if now >= self.last_tick + TICK {
            self.last_tick = now;
            for wire in 0..self.wires.len() {
                self.reconnect(wire);
            }
            self.tick_all_groups();
        }
        let mut has_delivered = false;
        while let Some(due) = self.events.first_entry().filter(|first| first.key().0 <= now) {
            let event = due.remove();
            event(self);
            has_delivered = true;
        }
        has_delivered
    }

    /// Sets the time at which the processes' next messages leave, and delivers nothing.
    pub fn skip_to(&mut self, now: Duration) {
        self.now = now;
    }

    /// Adds a line to the trace.
    pub fn note(&mut self, line: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{} {line}", self.now.as_millis()).expect("a string takes every write");
        }
    }

    /// Records that the run has reached a rare path.
    pub fn reach(&mut self, path: &str) {
        self.reached.insert(path.to_owned());
    }

    /// Kills a member, cuts it off, or heals it.
    pub fn set_health(&mut self, member: usize, health: MemberHealth) {
        self.note(format_args!("m{member} is {health:?}"));
        self.health[member] = health;
        if health == MemberHealth::Dead {
            for wire in 0..self.wires.len() {
                if self.wires[wire].member == member {
                    self.disconnect(wire);
                }
            }
            self.tick_all_groups();
        }
    }

    /// The committed records of a bucket.
    pub fn records(&self, bucket: &str) -> Option<&BTreeMap<Key, KeyVersion>> {
        let replicas = &self.groups[self.group(bucket)?].replicas;
        Some(&replicas.iter().max_by_key(|replica| replica.applied)?.state.records)
    }

    fn tick_all_groups(&mut self) {
        for group in 0..self.groups.len() {
            self.tick(group);
        }
    }

    /// Removes the first trap that waits for a write to `resource`.
    pub(super) fn take_trap(&mut self, resource: &str) -> Option<WriteTrap> {
        let position = self.traps.iter().position(|(prefix, _)| resource.starts_with(&**prefix))?;
        let (_, trap) = self.traps.remove(position);
        Some(trap)
    }

    pub(super) fn group(&self, bucket: &str) -> Option<usize> {
        self.groups.iter().position(|group| &*group.name == bucket)
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.draws.below(bound as u64) as usize
    }

    pub(super) fn between(&self, min_ms: u64, max_ms: u64) -> Duration {
        Duration::from_millis(min_ms + self.draws.below(max_ms - min_ms + 1))
    }

    pub(super) fn pick(&self, members: &[usize]) -> Option<usize> {
        members.get(self.below(members.len())).copied()
    }

    /// Draws whether the noise hits a message.
    pub(super) fn is_noisy(&self) -> bool {
        self.draws.below(1000) < self.noise
    }

    pub(super) fn schedule(&mut self, due: Duration, event: impl FnOnce(&mut SimNet) + Send + 'static) {
        self.last_event_number += 1;
        self.events.insert((due, self.last_event_number), Box::new(event));
        self.sent.notify_one();
    }

    /// When a message that leaves now arrives.
    pub(super) fn next_arrival(&self) -> Duration {
        let transit = match self.round_trip {
            Some(round_trip) => round_trip / 2,
            None if self.is_noisy() => self.between(2, 200),
            None => self.between(0, 1),
        };
        self.now + transit
    }

    /// Sends from a process. `on_arrival` gets its member, also if the process has ended since.
    pub(super) fn send(&mut self, wire: usize, on_arrival: impl FnOnce(&mut SimNet, usize) + Send + 'static) {
        let due = self.next_arrival().max(self.wires[wire].last_arrival_at_member);
        self.wires[wire].last_arrival_at_member = due;
        let member = self.wires[wire].member;
        self.schedule(due, move |net| on_arrival(net, member));
    }

    /// Sends to a process. The message is lost with the connection.
    pub(super) fn deliver(&mut self, wire: usize, what: String, on_arrival: impl FnOnce() + Send + 'static) {
        if self.wires[wire].is_down {
            return;
        }
        let due = self.next_arrival().max(self.wires[wire].last_arrival_at_process);
        self.wires[wire].last_arrival_at_process = due;
        let losses = *self.wires[wire].losses.borrow();
        self.schedule(due, move |net| {
            if *net.wires[wire].losses.borrow() == losses {
                let name = net.wires[wire].name.clone();
                net.note(format_args!("{name} < {what}"));
                on_arrival();
            }
        });
    }

    /// Whether a message gets from one member to another.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        match self.health[from] {
            MemberHealth::Up => self.health[to] == MemberHealth::Up,
            MemberHealth::Cut => from == to,
            MemberHealth::Dead => false,
        }
    }

    pub(super) fn disconnect(&mut self, wire: usize) {
        let wire = &mut self.wires[wire];
        if !wire.is_down {
            wire.is_down = true;
            wire.losses.send_modify(|losses| *losses += 1);
            wire.last_arrival_at_member = Duration::ZERO;
            wire.last_arrival_at_process = Duration::ZERO;
        }
    }

    fn reconnect(&mut self, wire: usize) {
        if let SimConnection { is_down: true, has_ended: false, roams, member, .. } = self.wires[wire] {
            let member = if roams { self.below(self.health.len()) } else { member };
            let wire = &mut self.wires[wire];
            wire.member = member;
            wire.is_down = self.health[member] == MemberHealth::Dead;
            if !wire.is_down {
                wire.reconnected.send_replace(crate::jetstream::LinkState { up: true, losses: *wire.losses.borrow() });
            }
        }
    }
}
