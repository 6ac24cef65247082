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
    ticked: Duration,
    events: BTreeMap<(Duration, u64), NetEvent>,
    numbered: u64,
    /// Signals a new event.
    pub(super) sent: Arc<Notify>,
    pub(super) health: Vec<MemberHealth>,
    /// What each member's clock shows at the time zero.
    pub dates: Vec<Timestamp>,
    pub(super) clocks_stopped_at: Option<Duration>,
    pub(super) groups: Vec<RaftGroup>,
    pub(super) wires: Vec<SimConnection>,
    /// The wire of each process that answers messages, by its bucket and name.
    pub(super) served: BTreeMap<(usize, String), (usize, mpsc::UnboundedSender<IncomingRequest>)>,
    /// Each waits for a write whose bucket, a space and key begin with its text.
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
    /// When its last message arrives at the member, and at the process. Later ones stay behind it.
    pub(super) arrives: [Duration; 2],
    pub(super) listeners: MemoryListeners,
}

impl SimNet {
    pub(super) fn new(draws: Env, members: usize, date: Timestamp) -> SimNet {
        let (now, ticked, events, numbered, sent, groups, wires) = Default::default();
        let (served, traps, noise, trace, commits, reached) = Default::default();
        let (health, dates) = (vec![MemberHealth::Up; members], vec![date; members]);
        SimNet {
            draws,
            now,
            ticked,
            events,
            numbered,
            sent,
            health,
            dates,
            clocks_stopped_at: None,
            groups,
            wires,
            served,
            traps,
            noise,
            round_trip: None,
            trace,
            commits,
            reached,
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
        if now >= self.ticked + TICK {
            self.ticked = now;
            (0..self.wires.len()).for_each(|wire| self.reconnect(wire));
            (0..self.groups.len()).for_each(|group| self.tick(group));
        }
        let mut has_delivered = false;
        while let Some(due) = self.events.first_entry().filter(|first| first.key().0 <= now) {
            due.remove()(self);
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
            (0..self.groups.len()).for_each(|group| self.tick(group));
        }
    }

    /// The committed records of a bucket.
    pub fn records(&self, bucket: &str) -> Option<&BTreeMap<Key, KeyVersion>> {
        let replicas = &self.groups[self.group(bucket)?].replicas;
        Some(&replicas.iter().max_by_key(|replica| replica.applied)?.state.records)
    }

    pub(super) fn group(&self, bucket: &str) -> Option<usize> {
        self.groups.iter().position(|group| &*group.name == bucket)
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.draws.below(bound as u64) as usize
    }

    pub(super) fn between(&self, least_ms: u64, most_ms: u64) -> Duration {
        Duration::from_millis(least_ms + self.draws.below(most_ms - least_ms + 1))
    }

    pub(super) fn pick(&self, members: &[usize]) -> Option<usize> {
        members.get(self.below(members.len())).copied()
    }

    pub(super) fn is_noisy(&self) -> bool {
        self.draws.below(1000) < self.noise
    }

    pub(super) fn at(&mut self, due: Duration, event: impl FnOnce(&mut SimNet) + Send + 'static) {
        self.numbered += 1;
        self.events.insert((due, self.numbered), Box::new(event));
        self.sent.notify_one();
    }

    /// When a message that leaves now arrives.
    pub(super) fn hop(&self) -> Duration {
        let drawn = || if self.is_noisy() { self.between(2, 200) } else { self.between(0, 1) };
        self.now + self.round_trip.map_or_else(drawn, |both_ways| both_ways / 2)
    }

    fn arrival(&mut self, wire: usize, way: usize) -> Duration {
        let arrives = self.hop().max(self.wires[wire].arrives[way]);
        self.wires[wire].arrives[way] = arrives;
        arrives
    }

    /// Sends from a process. `arrives` gets its member, also if the process has ended since.
    pub(super) fn send(&mut self, wire: usize, arrives: impl FnOnce(&mut SimNet, usize) + Send + 'static) {
        let (due, member) = (self.arrival(wire, 0), self.wires[wire].member);
        self.at(due, move |net| arrives(net, member));
    }

    /// Sends to a process. The message is lost with the connection.
    pub(super) fn deliver(&mut self, wire: usize, what: String, arrives: impl FnOnce() + Send + 'static) {
        if self.wires[wire].is_down {
            return;
        }
        let (due, losses) = (self.arrival(wire, 1), *self.wires[wire].losses.borrow());
        self.at(due, move |net| {
            if *net.wires[wire].losses.borrow() == losses {
                let name = net.wires[wire].name.clone();
                net.note(format_args!("{name} < {what}"));
                arrives();
            }
        });
    }

    /// Whether a message gets from one member to another.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        matches!(
            (self.health[from], self.health[to], from == to),
            (MemberHealth::Up, MemberHealth::Up, _) | (MemberHealth::Cut, _, true)
        )
    }

    pub(super) fn disconnect(&mut self, wire: usize) {
        let wire = &mut self.wires[wire];
        if !std::mem::replace(&mut wire.is_down, true) {
            wire.losses.send_modify(|losses| *losses += 1);
            wire.arrives = Default::default();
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
