//! Turns what happens on a node into the inputs of its posture.
//!
//! Pure: the caller passes events and the time. Read the peers' reports before the pointer: a report about an epoch that the
//! pointer does not name yet would not count. Tests: `posture/tests.rs`, `posture/model.rs`.

use std::time::Duration;

use super::{ATTEMPTS_MAX, Attempt, Decision, Failure, Inputs, Pointer, Posture, Report, Reports, Timing, decide};

/// Something that changes a node's posture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The pointer was read; `None` when nothing was activated yet.
    Pointer(Option<u64>),
    /// The store was restored to an older state, and this later activation has an epoch that is no higher.
    Restored(u64),
    /// The reports of the fleet were read. The node's own is ignored.
    Reports(Vec<Report>),
    /// The pointer could not be read.
    PointerUnknown,
    /// The reports could not be read.
    ReportsUnknown,
    /// An attempt to apply an epoch began.
    Began(u64),
    /// The node serves this epoch, after an attempt or from its start.
    Applied(u64),
    /// An attempt failed. A start after an apply that ended the process reports it here too.
    Failed {
        /// The epoch.
        epoch: u64,
        /// Why it failed.
        error: String,
    },
    /// An attempt ended without a verdict on the revision, because the store was away. It does not count.
    Undecided(u64),
    /// The next poll starts at this time.
    PollAt(Duration),
}

/// A node's way through the epochs. One attempt runs at a time.
#[derive(Clone, Debug)]
pub struct Tracker {
    node: Box<str>,
    inputs: Inputs,
    /// The newest epoch seen; 0 before the first. Epochs never decrease, so an older one is a late reply.
    newest: u64,
}

impl Tracker {
    /// The tracker of a node that has just started.
    pub fn new(node: impl Into<Box<str>>, timing: Timing) -> Tracker {
        Tracker { node: node.into(), inputs: Inputs { timing, ..Inputs::default() }, newest: 0 }
    }

    /// Takes note of an event at `now`.
    pub fn note(&mut self, event: Event, now: Duration) {
        match event {
            Event::Pointer(Some(epoch)) => {
                // A node that could not read the pointer could not begin either, so its grace starts again.
                if self.inputs.pointer == Pointer::Unknown && self.inputs.running.is_none() {
                    self.inputs.seen_at = now;
                }
                self.see(epoch, now);
                self.inputs.pointer = Pointer::Epoch(self.newest);
            }
            Event::Pointer(None) => self.inputs.pointer = Pointer::Absent,
            Event::Restored(epoch) => {
                // Epoch 0 is older than each of the new count.
                self.inputs.applied = self.inputs.applied.and(Some(0));
                self.inputs.running = self.inputs.running.map(|attempt| Attempt { epoch: 0, ..attempt });
                self.newest = 0;
                self.see(epoch, now);
            }
            Event::PointerUnknown => self.inputs.pointer = Pointer::Unknown,
            Event::Reports(mut rows) => {
                rows.retain(|report| *report.node != *self.node);
                self.inputs.reports = Some(Reports { read_at: now, rows });
            }
            Event::ReportsUnknown => self.inputs.reports = None,
            Event::Began(epoch) => {
                self.see(epoch, now);
                self.inputs.running = Some(Attempt { epoch, since: now });
            }
            Event::Applied(epoch) => {
                self.end(epoch, now);
                self.inputs.applied = self.inputs.applied.max(Some(epoch));
                if epoch >= self.newest {
                    self.inputs.before = Posture::Serve;
                }
            }
            Event::Failed { epoch, error } => {
                self.end(epoch, now);
                if epoch == self.newest {
                    self.inputs.failures.push(Failure { error, at: now });
                }
            }
            Event::Undecided(epoch) => self.end(epoch, now),
            Event::PollAt(at) => self.inputs.next_poll = at,
        }
    }

    /// The inputs as they stand.
    pub fn inputs(&self) -> &Inputs {
        &self.inputs
    }

    /// Decides the posture at `now`, and remembers it for the time when the control plane cannot be read.
    pub fn decide(&mut self, now: Duration) -> Decision {
        let decision = decide(&self.inputs, now);
        self.inputs.before = decision.posture;
        decision
    }

    /// The epoch that a poll should apply now. `None` when the node is converged, is applying, or has no attempt left.
    pub fn due(&self) -> Option<u64> {
        let epoch = self.inputs.epoch().filter(|epoch| self.inputs.applied < Some(*epoch))?;
        (self.inputs.running.is_none() && self.inputs.failures.len() < ATTEMPTS_MAX).then_some(epoch)
    }

    /// A new epoch starts with a new grace and new attempts.
    fn see(&mut self, epoch: u64, now: Duration) {
        if epoch > self.newest {
            self.newest = epoch;
            self.inputs.pointer = Pointer::Epoch(epoch);
            self.inputs.seen_at = now;
            self.inputs.failures.clear();
        }
    }

    fn end(&mut self, epoch: u64, now: Duration) {
        self.see(epoch, now);
        self.inputs.running = self.inputs.running.filter(|attempt| attempt.epoch != epoch);
    }
}
