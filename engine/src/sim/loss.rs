//! The faults that fencing tokens must survive: lost writes, a deleted bucket, a leaping sequence, and wrong clocks.
//!
//! Uses `group`. Tests: `engine/node/src/sim/tokens.rs`.

use std::time::Duration;

use coordproto::key::KeyFilter;
use jiff::{SignedDuration, Timestamp};

use super::SimNet;
use super::group::SimReplica;
use crate::store::memory::BucketState;

impl SimNet {
    /// The bucket loses its last `count` commits, and all of its replicas are `away` for a time. It returns with a new term.
    ///
    /// Returns its last sequence after the loss.
    pub fn lose_writes(&mut self, bucket: &str, count: usize, away: Duration) -> u64 {
        let Some(group) = self.group(bucket) else { return 0 };
        let returns_at = self.now + away;
        let kept = self.groups[group].log.len().saturating_sub(count);
        self.groups[group].log.truncate(kept);
        self.groups[group].returns_at = Some(returns_at);
        for member in 0..self.health.len() {
            let replica = &mut self.groups[group].replicas[member];
            let mut state = BucketState::default();
            state.age = replica.state.age;
            state.ages = replica.state.ages;
            state.replicas = replica.state.replicas;
            *replica = SimReplica::restarted(state, replica.created, returns_at);
            self.apply(group, member, kept);
        }
        self.schedule(returns_at, move |net| net.hasten_election(group));
        let last_seq = self.groups[group].replicas[0].state.stream_state(Timestamp::UNIX_EPOCH).last_seq;
        self.note(format_args!("{bucket} goes back to {last_seq}, and is away for {away:?}"));
        last_seq
    }

    /// Deletes the bucket, and creates it again after it was `away` for a time.
    pub fn recreate(&mut self, bucket: &str, away: Duration) {
        let Some(group) = self.group(bucket) else { return };
        self.lose_writes(bucket, usize::MAX, away);
        let created = self.clock(0) + away;
        for replica in &mut self.groups[group].replicas {
            replica.created = created;
        }
    }

    /// The bucket's next commit follows this many sequences that no record has. They represent the writes of a busy fleet.
    pub fn skip_sequences(&mut self, bucket: &str, count: u64) {
        let Some(group) = self.group(bucket) else { return };
        self.note(format_args!("{bucket} skips {count} sequences"));
        self.groups[group].skips += count;
    }

    /// Sets the clocks of all members forward or back.
    pub fn step_clocks(&mut self, step: SignedDuration) {
        self.note(format_args!("the members' clocks step by {step:#}"));
        for date in &mut self.dates {
            *date += step;
        }
    }

    /// Stops the clocks of all members, or lets stopped ones run on from their time.
    pub fn toggle_clocks(&mut self) {
        if let Some(stopped_at) = self.clocks_stopped_at.take() {
            self.note(format_args!("the members' clocks run"));
            for date in &mut self.dates {
                *date -= self.now - stopped_at;
            }
        } else {
            self.note(format_args!("the members' clocks stop"));
            self.clocks_stopped_at = Some(self.now);
        }
    }

    /// Breaks the connection of every process.
    pub fn disconnect_all(&mut self) {
        self.note(format_args!("all connections break"));
        for wire in 0..self.wires.len() {
            self.disconnect(wire);
        }
    }

    /// Whether a bucket has lost writes, and has not returned yet.
    pub(super) fn is_away(&self, group: usize) -> bool {
        self.groups[group].returns_at.is_some_and(|at| self.now < at)
    }
}

/// Raises the last sequence, and keeps the records.
pub(super) fn skip(state: &mut BucketState, count: u64) {
    // A purge of everything raises the sequence, and erases only the records that it finds by their revisions.
    let by_revision = std::mem::take(&mut state.by_revision);
    state.purge_all(&KeyFilter::every(), state.stream_state(Timestamp::UNIX_EPOCH).last_seq + count);
    state.by_revision = by_revision;
}
