//! One bucket's log and replicas: commits, elections, deposed leaders, and replicas that catch up.
//!
//! It has Raft's effects without Raft. Uses the records of the in-memory store. Tests: as for [`super`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;
use coordproto::attempt::AttemptTrail;
use jiff::Timestamp;

use super::link::ReplySender;
use super::net::SimConnection;
use super::scan::SimConsumer;
use super::{CommittedChange, LogChange, MemberHealth, SimNet};
use crate::store::memory::BucketState;
use crate::store::{BucketSpec, SendReply, WriteCondition, WriteRefusal};

pub(super) struct RaftGroup {
    pub(super) name: Arc<str>,
    pub(super) log: Vec<LogEntry>,
    pub(super) replicas: Vec<SimReplica>,
    /// The winner of the last election.
    leader: usize,
    election_ends: Option<Duration>,
    elections: u64,
    pub(super) consumers: Vec<SimConsumer>,
    /// When it returns from its last loss of writes. `None` if it never lost one.
    pub(super) returns_at: Option<Duration>,
    /// How many sequences its next commit skips.
    pub(super) skips: u64,
}

#[derive(Default)]
pub(super) struct SimReplica {
    pub(super) state: BucketState,
    /// How many entries of the log it has applied.
    pub(super) applied: usize,
    /// Since when it believes that it leads.
    pub(super) leads_since: Option<Timestamp>,
    /// The number of the last election that it has won. A stopped clock would give two of them the same time.
    pub(super) term: u64,
    pub(super) created: Timestamp,
    /// When it notices that it no longer leads. `None` unless it wrongly believes that it does.
    steps_down_at: Option<Duration>,
    /// Until then it has lost its peers in this bucket, but not its clients.
    isolated_until: Duration,
    /// Whether it has missed entries, and must catch up from a snapshot.
    needs_catch_up: bool,
    /// The writes that it has accepted as a leader, and not committed yet.
    proposed: VecDeque<LogProposal>,
}

impl SimReplica {
    /// A replica that has applied nothing, and has no peers until `returns_at`.
    pub(super) fn restarted(state: BucketState, created: Timestamp, returns_at: Duration) -> SimReplica {
        SimReplica { state, created, isolated_until: returns_at, ..SimReplica::default() }
    }
}

#[derive(Clone)]
pub(super) struct LogEntry {
    /// The sequences that are left out before it.
    skips: u64,
    change: LogChange,
    trail: AttemptTrail,
    written: Timestamp,
}

struct LogProposal {
    entry: LogEntry,
    at: Duration,
    /// Whether it left for the followers. Only then can another leader commit it.
    is_shared: bool,
    reply: Option<WriteCallback>,
}

/// Takes the revision of a write, or the count of a purge.
pub(super) type WriteCallback = ReplySender<Result<SendReply, Cause>>;

impl SimNet {
    /// Finds a bucket, or creates it with a leader.
    pub(super) fn open(&mut self, spec: &BucketSpec) -> usize {
        if let Some(group) = self.group(&spec.name) {
            return group;
        }
        let name = spec.name.as_str().into();
        let leader = self.below(self.health.len());
        let replica = |member| {
            let leads_since = (member == leader).then(|| self.clock(member));
            SimReplica { state: BucketState::new(spec), leads_since, ..SimReplica::default() }
        };
        let replicas = (0..self.health.len()).map(replica).collect();
        self.groups.push(RaftGroup {
            name,
            log: Vec::new(),
            replicas,
            leader,
            election_ends: None,
            elections: 0,
            consumers: Vec::new(),
            returns_at: None,
            skips: 0,
        });
        self.groups.len() - 1
    }

    /// The bucket's leader loses its peers for a while. If it `notices`, it is silent; otherwise it goes on answering.
    pub fn depose(&mut self, bucket: &str, notices: bool) {
        let Some(group) = self.group(bucket) else { return };
        let leader = self.groups[group].leader;
        let until = self.now + self.between(10_000, 25_000);
        self.note(format_args!("m{leader} is deposed in {bucket}, and notices: {notices}"));
        let replica = &mut self.groups[group].replicas[leader];
        replica.isolated_until = until;
        if notices {
            replica.leads_since = None;
        }
    }

    /// The bucket's leader steps down, and a drawn member leads at once.
    pub fn transfer_leader(&mut self, bucket: &str) {
        let Some(group) = self.group(bucket) else { return };
        let leader = self.groups[group].leader;
        if let Some(winner) = self.pick(&self.majority(group))
            && self.can_commit(group, leader)
        {
            self.groups[group].replicas[leader].leads_since = None;
            self.elect(group, winner);
        }
    }

    /// Lets the next tick end the bucket's election.
    pub(super) fn hasten_election(&mut self, group: usize) {
        self.groups[group].election_ends = Some(self.now);
    }

    /// The member that has won a bucket's last election.
    pub fn leader(&self, bucket: &str) -> Option<usize> {
        Some(self.groups[self.group(bucket)?].leader)
    }

    /// Whether every bucket takes writes, and no wire holds messages back.
    pub fn is_whole(&self) -> bool {
        let is_led = |group: usize| self.can_commit(group, self.groups[group].leader);
        let soon = self.now + Duration::from_secs(1);
        let is_prompt =
            |wire: &SimConnection| wire.last_arrival_at_member < soon && wire.last_arrival_at_process < soon;
        (0..self.groups.len()).all(is_led) && self.wires.iter().all(is_prompt)
    }

    /// What a member's clock shows.
    pub fn clock(&self, member: usize) -> Timestamp {
        self.dates[member] + self.clocks_stopped_at.unwrap_or(self.now)
    }

    /// A replica, after it has expired records by its own clock.
    pub(super) fn replica(&mut self, group: usize, member: usize) -> &mut SimReplica {
        let clock = self.clock(member);
        let replica = &mut self.groups[group].replicas[member];
        replica.state.expire(clock);
        replica
    }

    /// The members that believe they lead, and that get a request from `from`.
    pub(super) fn leaders(&self, group: usize, from: usize) -> Vec<usize> {
        let leads = |member: &usize| self.groups[group].replicas[*member].leads_since.is_some();
        (0..self.health.len()).filter(|member| leads(member) && self.reaches(from, *member)).collect()
    }

    pub(super) fn is_stale(&self, group: usize, member: usize) -> bool {
        self.groups[group].replicas[member].applied < self.groups[group].log.len()
    }

    fn has_peers(&self, group: usize, member: usize) -> bool {
        self.health[member] == MemberHealth::Up && self.now >= self.groups[group].replicas[member].isolated_until
    }

    /// The members that can vote. Empty without a majority.
    fn majority(&self, group: usize) -> Vec<usize> {
        let voters: Vec<_> = (0..self.health.len()).filter(|member| self.has_peers(group, *member)).collect();
        if voters.len() * 2 > self.health.len() { voters } else { Vec::new() }
    }

    fn can_commit(&self, group: usize, member: usize) -> bool {
        let RaftGroup { leader, replicas, .. } = &self.groups[group];
        *leader == member && replicas[member].leads_since.is_some() && self.majority(group).contains(&member)
    }

    /// Gives a write to every member that believes it leads. The process takes the first reply.
    pub(super) fn propose(
        &mut self,
        group: usize,
        from: usize,
        change: &LogChange,
        condition: Option<&WriteCondition>,
        reply: &WriteCallback,
    ) {
        if self.groups[group].replicas.iter().all(|replica| replica.leads_since.is_none()) {
            reply.send(self, from, "no responders", Err(Cause::NoResponders));
            return;
        }
        let mut is_refused = false;
        let mut is_taken = false;
        for member in self.leaders(group, from) {
            let at = self.now;
            let written = self.clock(member);
            let is_shared = self.can_commit(group, member);
            let SimReplica { state, proposed, .. } = self.replica(group, member);
            let in_process = |key| {
                proposed.iter().any(
                    |proposal| matches!(&proposal.entry.change, LogChange::Put(proposed_key, _) if proposed_key == key),
                )
            };
            let admitted = match change {
                LogChange::Put(key, _) if condition.is_some() && in_process(key) => Err(WriteRefusal::Doubtful),
                LogChange::Put(key, _) => state.admit(key, condition.cloned()),
                LogChange::Purge(..) | LogChange::PurgeAll(..) => Ok(AttemptTrail::default()),
            };
            match admitted {
                Ok(trail) => {
                    let entry = LogEntry { skips: 0, change: change.clone(), trail, written };
                    proposed.push_back(LogProposal { entry, at, is_shared, reply: Some(reply.clone()) });
                    let way_back = self.round_trip.map_or(Duration::from_millis(1), |both_ways| both_ways / 2);
                    self.schedule(self.next_arrival() + way_back, move |net| net.commit(group, member));
                    is_taken |= is_shared;
                }
                Err(refusal) => {
                    reply.send(self, member, format_args!("{refusal:?}"), Ok(SendReply::Refused(refusal)));
                    is_refused = true;
                }
            }
        }
        if is_refused && is_taken {
            self.reach("refused_though_stored");
        }
    }

    /// Commits the leader's proposals whose round trip to the followers is over.
    fn commit(&mut self, group: usize, leader: usize) {
        let sent_by = self.now.saturating_sub(self.round_trip.unwrap_or_default());
        while self.groups[group].replicas[leader].proposed.front().is_some_and(|first| first.at <= sent_by)
            && self.can_commit(group, leader)
            && let Some(LogProposal { entry, at, reply, .. }) = self.groups[group].replicas[leader].proposed.pop_front()
        {
            if self.now > at + Duration::from_secs(5) {
                self.reach("late_commit");
            }
            let traced = self.trace.is_some().then(|| entry.change.clone());
            let skips = std::mem::take(&mut self.groups[group].skips);
            self.groups[group].log.push(LogEntry { skips, ..entry });
            let through = self.groups[group].log.len();
            let result = self.apply(group, leader, through);
            if let Some(change) = traced {
                let bucket = self.groups[group].name.clone();
                self.commits.push(CommittedChange { bucket, change, revision: result, proposed: at });
            }
            if let Some(reply) = reply {
                reply.send(self, leader, format_args!("stored {result}"), Ok(SendReply::Stored(result)));
            }
            for follower in (0..self.health.len()).filter(|member| *member != leader) {
                self.schedule(self.next_arrival(), move |net| {
                    if net.has_peers(group, follower) && !net.groups[group].replicas[follower].needs_catch_up {
                        net.apply(group, follower, through);
                    } else {
                        net.groups[group].replicas[follower].needs_catch_up = true;
                    }
                });
            }
        }
    }

    /// Applies the log up to a length, and returns the result of the last entry.
    pub(super) fn apply(&mut self, group: usize, member: usize, through: usize) -> u64 {
        let RaftGroup { log, replicas, .. } = &mut self.groups[group];
        let SimReplica { state, applied, .. } = &mut replicas[member];
        let mut result = 0;
        // The log may have lost its end since the leader sent this length.
        while *applied < through.min(log.len()) {
            let LogEntry { skips, change, trail, written } = log[*applied].clone();
            if skips > 0 {
                super::loss::skip(state, skips);
            }
            match change {
                LogChange::Put(key, write) => result = state.write(&key, write, trail, written),
                LogChange::Purge(key, through) => result = state.purge(&key, through),
                LogChange::PurgeAll(filter, through) => state.purge_all(&filter, through),
            }
            *applied += 1;
        }
        self.feed_scans(group, member);
        result
    }

    /// Lets the members notice faults: deposed leaders step down, replicas catch up, and a bucket without a leader elects one.
    pub(super) fn tick(&mut self, group: usize) {
        let leader = self.groups[group].leader;
        let is_led = self.can_commit(group, leader);
        for member in 0..self.health.len() {
            let has_peers = self.has_peers(group, member);
            let is_dead = self.health[member] == MemberHealth::Dead;
            let hears_leader = is_led && has_peers;
            let SimReplica { leads_since, steps_down_at, needs_catch_up, .. } = self.groups[group].replicas[member];
            let is_true_leader = is_led && member == leader;
            if leads_since.is_some() && !is_true_leader {
                let steps_down_at = steps_down_at.unwrap_or_else(|| self.now + self.between(10_000, 20_000));
                let replica = &mut self.groups[group].replicas[member];
                replica.steps_down_at = Some(steps_down_at);
                if steps_down_at <= self.now || is_dead || hears_leader {
                    replica.leads_since = None;
                }
            } else {
                self.groups[group].replicas[member].steps_down_at = None;
            }
            if needs_catch_up && hears_leader {
                self.catch_up(group, member);
            }
        }
        self.end_scans(group);
        let voters = if is_led { Vec::new() } else { self.majority(group) };
        self.groups[group].election_ends = self.advance_election(group, &voters);
        self.commit(group, self.groups[group].leader);
    }

    /// Begins, continues or ends an election among `voters`. Returns when it ends, or `None` if none is under way.
    fn advance_election(&mut self, group: usize, voters: &[usize]) -> Option<Duration> {
        let winner = self.pick(voters)?;
        let ends = self.groups[group].election_ends;
        let is_due = ends.is_some_and(|ends| ends <= self.now);
        // One vote in five is split, and another election follows.
        if voters.len() == 1 || (is_due && self.below(5) > 0) {
            self.elect(group, winner);
            None
        } else if ends.is_none() || is_due {
            Some(self.now + self.between(4_000, 9_000))
        } else {
            ends
        }
    }

    fn elect(&mut self, group: usize, winner: usize) {
        let previous_leader = std::mem::replace(&mut self.groups[group].leader, winner);
        let name = self.groups[group].name.clone();
        let mut kept = VecDeque::new();
        let inherits = self.below(2) == 0;
        // The writes that the last leader has kept commit late, or vanish.
        let proposed = &mut self.groups[group].replicas[previous_leader].proposed;
        while let Some(first) =
            proposed.pop_front_if(|first| previous_leader == winner || (inherits && first.is_shared))
        {
            kept.push_back(LogProposal { reply: None, ..first });
        }
        if !proposed.is_empty() {
            self.reach("vanished_write");
        }
        self.note(format_args!("m{winner} leads {name}, and commits {} late", kept.len()));
        self.apply(group, winner, self.groups[group].log.len());
        let since = Some(self.clock(winner));
        let RaftGroup { elections, replicas, .. } = &mut self.groups[group];
        *elections += 1;
        let replica = &mut replicas[winner];
        replica.term = *elections;
        replica.proposed = kept;
        replica.leads_since = since;
        replica.steps_down_at = None;
        replica.needs_catch_up = false;
    }

    /// One step from a snapshot. The replica drops replaced values before it has the new ones.
    fn catch_up(&mut self, group: usize, member: usize) {
        let applied = self.groups[group].replicas[member].applied;
        let missing = self.groups[group].log.len() - applied;
        let step = self.below(missing + 1);
        self.apply(group, member, applied + step);
        let RaftGroup { log, replicas, .. } = &mut self.groups[group];
        let SimReplica { state, applied, needs_catch_up, .. } = &mut replicas[member];
        let mut holes = 0;
        *needs_catch_up = *applied < log.len();
        for entry in &log[*applied..] {
            if let LogChange::Put(key, _) = &entry.change {
                holes += state.purge(key, u64::MAX);
            }
        }
        if holes > 0 {
            self.reach("replica_with_holes");
        }
    }
}
