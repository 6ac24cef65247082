//! Decides a node's posture: whether it keeps working while it has not applied the company's current epoch.
//!
//! A node that cannot apply a revision keeps its previous company. If it always kept working, one misconfigured node
//! would run outdated agents forever. If it always stopped, one bad revision would stop the whole fleet. So a node
//! gives up its work only when a peer has applied the epoch, which proves that the revision is good.
//! `docs/internals/node.md` has each rule's reason.
//!
//! The first rule that matches decides:
//!
//! 1. The pointer cannot be read: a node that is shed or stuck keeps that posture, and any other node serves.
//! 2. Nothing is newer than the applied epoch: serve.
//! 3. No attempt has failed, and the node is late by less than the grace: wait. Every good rollout has such nodes.
//! 4. The peers' reports cannot be read: as in rule 1.
//! 5. A peer applied the epoch: shed, or stuck after the last attempt.
//! 6. An attempt failed here or on a peer: isolated. The revision is bad, not the node.
//! 7. No node has reported on the epoch: wait.
//!
//! Times are those of the process's monotonic clock, counted from its start, so a jump of the wall clock changes no
//! posture. [`track`] turns events into inputs, and [`gate`] says which work a posture admits. Tests:
//! `posture/tests.rs`, `posture/model.rs`.

use std::time::Duration;

use coordproto::record::status::ApplyStatus;
use serde::{Deserialize, Serialize};

mod explain;
pub mod gate;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
pub mod track;

/// Attempts to apply one epoch. Each is counted when it has failed.
pub const ATTEMPTS_MAX: usize = 3;

/// What a node does about its own work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Posture {
    /// Converged, as far as the node knows.
    #[default]
    Serve,
    /// Behind, which the rollout explains.
    Wait,
    /// A peer applied the epoch and this node did not. Its work belongs to the peer.
    Shed,
    /// No node applied the epoch. This one serves the epoch before it.
    Isolated,
    /// As [`Posture::Shed`], after the last attempt. An operator has to act.
    Stuck,
}

impl Posture {
    /// Every posture.
    pub const ALL: [Posture; 5] = [Posture::Serve, Posture::Wait, Posture::Shed, Posture::Isolated, Posture::Stuck];

    /// Whether the node takes new work.
    pub fn admits_work(self) -> bool {
        !matches!(self, Posture::Shed | Posture::Stuck)
    }

    /// Whether `/ready` answers 200, as far as the posture decides.
    pub fn is_ready(self) -> bool {
        self.admits_work()
    }

    /// Its name on every surface.
    pub fn name(self) -> &'static str {
        match self {
            Posture::Serve => "serve",
            Posture::Wait => "wait",
            Posture::Shed => "shed",
            Posture::Isolated => "isolated",
            Posture::Stuck => "stuck",
        }
    }
}

impl std::fmt::Display for Posture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// The reconcile interval, and the bounds that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a node reads the pointer.
    pub interval: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing { interval: Duration::from_secs(15) }
    }
}

impl Timing {
    /// How long a node may be late without a failure before it consults its peers. A lag of exactly this length is too long.
    pub fn grace(self) -> Duration {
        self.interval * 3
    }

    /// The greatest age of a peer's report that counts.
    pub fn report_age_max(self) -> Duration {
        self.interval * 4
    }

    /// The time for all reads of one posture decision.
    pub fn read_within(self) -> Duration {
        self.interval / 8
    }

    /// The wait before the next poll: the interval ± 20 %, from a random number below 2^32.
    pub fn jittered(self, random: u32) -> Duration {
        let spread = self.interval * 2 / 5;
        self.interval - spread / 2 + spread.mul_f64(f64::from(random) / f64::from(u32::MAX))
    }
}

/// The last answer about the activation pointer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pointer {
    /// The pointer could not be read.
    #[default]
    Unknown,
    /// No revision was activated yet.
    Absent,
    /// The current epoch.
    Epoch(u64),
}

/// A peer's report about the newest epoch that it processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The peer's node id.
    pub node: String,
    /// The epoch.
    pub epoch: u64,
    /// How the apply ended.
    pub status: ApplyStatus,
    /// The report's age when it was read, on the broker's clock.
    pub age: Duration,
}

/// The reports of all peers, as one read returned them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reports {
    /// When they were read.
    pub read_at: Duration,
    /// One for each peer, without this node.
    pub rows: Vec<Report>,
}

/// A failed attempt to apply the current epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Why it failed.
    pub error: String,
    /// When it ended.
    pub at: Duration,
}

/// An attempt that still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The epoch that it applies.
    pub epoch: u64,
    /// When it began.
    pub since: Duration,
}

/// Everything that decides a posture.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    /// The reconcile interval.
    pub timing: Timing,
    /// The current epoch.
    pub pointer: Pointer,
    /// When this node first saw the current epoch.
    pub seen_at: Duration,
    /// The epoch that this node serves.
    pub applied: Option<u64>,
    /// The failed attempts at the current epoch, the oldest first.
    pub failures: Vec<Failure>,
    /// The attempt that runs, at the current epoch or at an older one.
    pub running: Option<Attempt>,
    /// The peers' reports; `None` when they could not be read.
    pub reports: Option<Reports>,
    /// The posture before this decision.
    pub before: Posture,
    /// When the node polls next.
    pub next_poll: Duration,
}

/// The rule that decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = PostureRule)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    /// The control plane cannot be read.
    Unreadable,
    /// No revision was activated yet.
    NothingActivated,
    /// The applied epoch is current.
    Converged,
    /// The rollout explains the lag.
    Propagating,
    /// A peer applied the epoch; this node may try again.
    PeerApplied,
    /// A peer applied the epoch; this node has no attempt left.
    AttemptsSpent,
    /// The epoch failed, and no node applied it.
    AppliedNowhere,
    /// The lag is confirmed, and no node reported the epoch.
    NoEvidence,
}

/// A posture, and why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = PostureDecision)]
pub struct Decision {
    /// What the node does.
    pub posture: Posture,
    /// The rule that decided.
    pub rule: Rule,
    /// What the rule looked at.
    pub evidence: Evidence,
    /// What happens next without an operator.
    pub next: Next,
}

/// The inputs of a decision, with ages in place of instants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = PostureEvidence)]
pub struct Evidence {
    /// The current epoch; `None` when it is unknown, or when nothing was activated.
    pub epoch: Option<u64>,
    /// The epoch that the node serves.
    pub applied: Option<u64>,
    /// How late the node is on the current epoch.
    #[serde(with = "seconds")]
    #[schema(value_type = f64)]
    pub late: Duration,
    /// The failed attempts at the current epoch, the oldest first.
    pub failures: Vec<FailureAge>,
    /// The attempt that runs.
    pub running: Option<AttemptAge>,
    /// The peers' reports that count: about the current epoch, and fresh. `None` when they could not be read.
    pub reports: Option<Vec<ReportAge>>,
}

/// A [`Failure`] with its age.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FailureAge {
    /// Why it failed.
    pub error: String,
    /// How long ago it ended.
    #[serde(with = "seconds")]
    #[schema(value_type = f64)]
    pub age: Duration,
}

/// An [`Attempt`] with its age.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AttemptAge {
    /// The epoch that it applies.
    pub epoch: u64,
    /// How long it has run.
    #[serde(with = "seconds")]
    #[schema(value_type = f64)]
    pub age: Duration,
}

/// A [`Report`] with its age.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReportAge {
    /// The peer's node id.
    pub node: String,
    /// How the apply ended.
    pub status: ApplyStatus,
    /// How old it is.
    #[serde(with = "seconds")]
    #[schema(value_type = f64)]
    pub age: Duration,
}

/// The next automatic step, and how long until then.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = NextStep)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum Next {
    /// Read the control plane again.
    Poll {
        /// Until then.
        #[serde(with = "seconds")]
        #[schema(value_type = f64)]
        after: Duration,
    },
    /// Apply the current epoch.
    Attempt {
        /// Which attempt it is, from 1.
        number: usize,
        /// Until then.
        #[serde(with = "seconds")]
        #[schema(value_type = f64)]
        after: Duration,
        /// The posture if the attempt fails.
        on_failure: Posture,
    },
    /// An attempt runs. The node decides again when it ends.
    End {
        /// The posture if it fails; `None` for an older epoch's attempt, which says nothing about the current epoch.
        on_failure: Option<Posture>,
        /// What happens if it still runs when the grace is over; `None` once the lag is confirmed.
        on_grace: Option<Grace>,
    },
    /// Nothing. An operator has to activate another revision, or this one again.
    Activation,
}

/// The end of the time that propagation explains.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Grace {
    /// Until then.
    #[serde(with = "seconds")]
    #[schema(value_type = f64)]
    pub after: Duration,
    /// The posture from then on.
    pub posture: Posture,
}

/// Decides the posture at `now`.
pub fn decide(inputs: &Inputs, now: Duration) -> Decision {
    let (posture, rule) = inputs.judge(now, inputs.late(now), inputs.failures.len());
    Decision { posture, rule, evidence: inputs.evidence(now), next: inputs.next(now, rule) }
}

impl Inputs {
    fn epoch(&self) -> Option<u64> {
        match self.pointer {
            Pointer::Epoch(epoch) => Some(epoch),
            Pointer::Unknown | Pointer::Absent => None,
        }
    }

    /// How late the node is. An older epoch's apply that still runs holds up the current epoch, so its run time counts too.
    fn late(&self, now: Duration) -> Duration {
        let held = self.running.filter(|attempt| Some(attempt.epoch) != self.epoch()).map(|attempt| attempt.since);
        now.saturating_sub(held.map_or(self.seen_at, |held| held.min(self.seen_at)))
    }

    fn judge(&self, now: Duration, late: Duration, failed: usize) -> (Posture, Rule) {
        let unreadable = || {
            let posture = if self.before.admits_work() { Posture::Serve } else { self.before };
            (posture, Rule::Unreadable)
        };
        let epoch = match self.pointer {
            Pointer::Unknown => return unreadable(),
            Pointer::Absent => return (Posture::Serve, Rule::NothingActivated),
            Pointer::Epoch(epoch) => epoch,
        };
        if self.applied >= Some(epoch) {
            return (Posture::Serve, Rule::Converged);
        }
        if failed == 0 && late < self.timing.grace() {
            return (Posture::Wait, Rule::Propagating);
        }
        let Some(reports) = &self.reports else { return unreadable() };
        let mut reported = false;
        let mut applied = false;
        for (report, _) in self.counting(reports, epoch, now) {
            reported = true;
            applied |= report.status == ApplyStatus::Ok;
        }
        if applied && failed >= ATTEMPTS_MAX {
            (Posture::Stuck, Rule::AttemptsSpent)
        } else if applied {
            (Posture::Shed, Rule::PeerApplied)
        } else if reported || failed > 0 {
            (Posture::Isolated, Rule::AppliedNowhere)
        } else {
            (Posture::Wait, Rule::NoEvidence)
        }
    }

    /// The reports about `epoch` that are fresh, with their ages. Without the bound, a peer that is gone would still count.
    fn counting<'a>(
        &self,
        reports: &'a Reports,
        epoch: u64,
        now: Duration,
    ) -> impl Iterator<Item = (&'a Report, Duration)> + use<'a> {
        let since_read = now.saturating_sub(reports.read_at);
        let age_max = self.timing.report_age_max();
        let aged = reports.rows.iter().map(move |report| (report, report.age.saturating_add(since_read)));
        aged.filter(move |(report, age)| report.epoch == epoch && *age <= age_max)
    }

    fn evidence(&self, now: Duration) -> Evidence {
        let epoch = self.epoch();
        let behind = epoch.is_some() && self.applied < epoch;
        let failure =
            |failure: &Failure| FailureAge { error: failure.error.clone(), age: now.saturating_sub(failure.at) };
        let reports = |reports: &Reports| {
            let counting = epoch.into_iter().flat_map(|epoch| self.counting(reports, epoch, now));
            counting.map(|(report, age)| ReportAge { node: report.node.clone(), status: report.status, age }).collect()
        };
        Evidence {
            epoch,
            applied: self.applied,
            late: if behind { self.late(now) } else { Duration::ZERO },
            failures: self.failures.iter().map(failure).collect(),
            running: self
                .running
                .map(|attempt| AttemptAge { epoch: attempt.epoch, age: now.saturating_sub(attempt.since) }),
            reports: self.reports.as_ref().map(reports),
        }
    }

    fn next(&self, now: Duration, rule: Rule) -> Next {
        let after = self.next_poll.saturating_sub(now);
        let late = self.late(now);
        let failed = self.failures.len();
        let grace = self.timing.grace();
        let on_failure = self.judge(now, late, failed + 1).0;
        match (rule, self.running) {
            (Rule::Converged | Rule::NothingActivated, _) | (Rule::Unreadable, None) => Next::Poll { after },
            (_, Some(attempt)) => Next::End {
                on_failure: (Some(attempt.epoch) == self.epoch()).then_some(on_failure),
                on_grace: (rule == Rule::Propagating)
                    .then(|| Grace { after: grace.saturating_sub(late), posture: self.judge(now, grace, failed).0 }),
            },
            (_, None) if failed >= ATTEMPTS_MAX => Next::Activation,
            (_, None) => Next::Attempt { number: failed + 1, after, on_failure },
        }
    }
}

/// Durations as seconds with milliseconds, which people and scripts read alike.
mod seconds {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(duration.as_millis() as f64 / 1000.0)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
