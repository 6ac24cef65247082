//! The failed attempts at a seat's first delivery, and when they make it a dead letter.
//!
//! The count is in the store, so it survives a process that the delivery ends. Tests: `inbox/tests.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::delivery::FailedTurns;
use coordproto::record::journal::Turn;
use coordproto::record::outcome::Outcome;
use coordproto::wait::Reason;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::table::Row;

use super::Shared;
use crate::plane::{Plane, on};
use crate::support::race::unless;
use crate::turn::{Mark, Stop};

/// How many turns may fail with the same first delivery.
pub(super) const FAILURES_MAX: usize = 25;

/// The same, when the last one was charged and had no answer.
pub(super) const CHARGED_FAILURES_MAX: usize = 5;

/// How many processes may die during the tool calls of one turn, and during the same call of a turn with one delivery.
const DEATHS_MAX: usize = 3;
const DEATHS_IN_ONE_CALL_MAX: usize = 2;

/// The wait after the first charged failure. It grows fourfold, so that the attempts outlast a short outage.
const CHARGED_WAIT: Duration = Duration::from_secs(2);

/// How long a node tries to take back that a turn was counted as failed, after it lost the seat.
const SPARE_WITHIN: Duration = Duration::from_secs(3600);

/// What the holder of a seat knows of its attempts.
#[derive(Default)]
pub(super) struct Attempts {
    /// The turns that failed with the first delivery. `None` until they are read.
    failed: Option<Row<FailedTurns>>,
    /// The number of the turn that is counted as failed, and may still end well.
    running: Option<u64>,
    /// What the attempts at one delivery have left.
    last: Option<Last>,
    /// How many deliveries of a failed turn are left. Each runs alone, so that only the one that fails is counted.
    alone: usize,
}

struct Last {
    first: String,
    /// Why the last attempt failed, and how many failures that cause allows.
    failure: Option<(String, usize)>,
    /// The estimated tokens of requests without an answer.
    wasted: u64,
}

impl Attempts {
    /// The inbox's revision at which the seat's last turn began. A later delivery was in no turn yet.
    pub(super) async fn last_begun(&mut self, plane: &Plane, seat: &str) -> Result<u64, Error> {
        let failed = match self.failed.take() {
            Some(failed) => failed,
            None => on!(plane, store => store.inbox().failed_turns(seat).await)?,
        };
        Ok(self.failed.insert(failed).revision)
    }

    /// How many of the oldest deliveries become one turn.
    pub(super) fn together(&self, first: &str, waiting: usize) -> usize {
        if self.failures(first) > 0 || self.alone > 0 { 1 } else { waiting }
    }

    /// Why the turn with this first delivery gets no further attempt.
    pub(super) fn verdict(&self, first: &str, turn: Option<&Turn>) -> Option<String> {
        let failures = self.failures(first);
        let failure = self.last.as_ref().filter(|last| last.first == first).and_then(|last| last.failure.as_ref());
        let is_proved = turn.is_some_and(|turn| turn.suspect.is_some() && turn.deliveries.len() == 1);
        let deaths = if is_proved { DEATHS_IN_ONE_CALL_MAX } else { DEATHS_MAX };
        match failure {
            Some((error, most)) => (failures >= *most).then(|| error.clone()),
            // A drain takes its count back, so only a death leaves both a failure and a call without a result.
            None if failures >= deaths && turn.is_some_and(|turn| turn.interrupted >= deaths as u64) => {
                Some(format!("{deaths} nodes ended during the tool calls of this turn"))
            }
            None => (failures >= FAILURES_MAX).then(|| "the node ended during the turn".to_owned()),
        }
    }

    /// Counts an attempt as failed, in case it ends this process. A second call for one attempt changes nothing.
    pub(super) async fn begin(&mut self, env: &Env, plane: &Plane, seat: &str, first: &str) -> Result<(), Error> {
        self.last_begun(plane, seat).await?;
        let known = self.failed.as_ref().expect("it was just read");
        // After an unknown, the same number counts once.
        let number = *self.running.get_or_insert_with(|| env.random());
        self.failed = Some(on!(plane, store => store.inbox().begin(known, first, number).await)?);
        Ok(())
    }

    /// As [`Attempts::begin`], when the mark is due. It tries again until the attempt is over.
    pub(super) async fn begin_beside(&mut self, shared: &Shared, seat: &str, first: &str, mark: Mark<'_>) {
        let (Shared { env, plane, waits, .. }, mut retry) = (shared, Backoff::default());
        while mark.is_due().await {
            let Err(error) = self.begin(env, plane, seat, first).await else { return };
            tracing::warn!(seat, %error, "turn_not_recorded");
            waits.set(seat, Reason::Store, &error.to_string());
            unless(mark.until_over(), retry.wait(env)).await;
        }
    }

    /// Notes the tokens that an attempt spent without an answer.
    pub(super) fn waste(&mut self, first: &str, tokens: u64) {
        self.last_of(first).wasted += tokens;
    }

    /// Adds those tokens to an outcome.
    pub(super) fn add_waste(&self, outcome: &mut Outcome) {
        let wasted = self.last.as_ref().map_or(0, |last| last.wasted);
        outcome.tokens = outcome.tokens.map(|tokens| tokens.saturating_add(wasted));
    }

    /// The turn has ended with this outcome.
    pub(super) fn end(&mut self, outcome: &mut Outcome) {
        self.add_waste(outcome);
        (self.running, self.last, self.alone) = (None, None, self.alone.saturating_sub(1));
    }

    /// The turn's deliveries are dead letters. A replay begins with no failures.
    pub(super) fn give_up(&mut self) {
        *self = Attempts { alone: self.alone.saturating_sub(1), ..Attempts::default() };
    }

    /// An attempt has stopped. Its count stays if it failed by itself. `separable` deliveries could run alone.
    pub(super) async fn stop(&mut self, env: &Env, plane: &Plane, first: &str, separable: usize, stop: &Stop) {
        let (error, most) = match stop {
            // Any one of several deliveries may be the cause.
            Stop::Refused(error) => (error, if separable > 1 { FAILURES_MAX } else { 1 }),
            Stop::Failed { error, is_charged: true } => (error, CHARGED_FAILURES_MAX),
            Stop::Failed { error, is_charged: false } => (error, FAILURES_MAX),
            Stop::Waits(..) | Stop::NoBudget(_) | Stop::Overtaken => return self.spare(env, plane).await,
            Stop::Fenced => return,
        };
        let seat = self.failed.as_ref().map(|failed| &*failed.record.seat);
        tracing::warn!(seat, id = first, error, failures = self.failures(first), "delivery_failed");
        self.last_of(first).failure = Some((error.clone(), most));
        (self.running, self.alone) = (None, self.alone.max(separable));
    }

    /// How long to wait after a charged failure. `None` after the last one.
    pub(super) fn charged_wait(&self) -> Option<Duration> {
        let failures = self.failed.as_ref().map_or(0, |failed| failed.record.turns.len());
        let times = (1..CHARGED_FAILURES_MAX).contains(&failures).then(|| 1_u32 << (2 * (failures - 1)))?;
        Some(CHARGED_WAIT * times)
    }

    /// The number of the turn that the end of the seat cut off.
    pub(super) fn cut_off(&self) -> Option<u64> {
        self.running
    }

    /// Takes back that the attempt was counted as failed. The end of the lease cuts it off.
    async fn spare(&mut self, env: &Env, plane: &Plane) {
        let (Some(begun), Some(number)) = (&self.failed, self.running) else { return };
        let spare = || async { on!(plane, store => store.inbox().spare(begun, number).await) };
        let failed = |error| tracing::warn!(seat = begun.record.seat, %error, "turn_not_recorded");
        (self.failed, self.running) = (Some(Backoff::default().retry(env, spare, failed).await), None);
    }

    fn failures(&self, first: &str) -> usize {
        self.failed.as_ref().map_or(0, |failed| failed.record.with(first))
    }

    fn last_of(&mut self, first: &str) -> &mut Last {
        self.last.take_if(|last| last.first != first);
        self.last.get_or_insert_with(|| Last { first: first.to_owned(), failure: None, wasted: 0 })
    }
}

/// Takes back that a turn was counted as failed. The node lost the seat during the turn, so its deliveries are not at fault.
pub(super) async fn spare_cut_off(env: Env, plane: Plane, seat: String, turn: u64) {
    let spare = || async {
        let known = on!(&plane, store => store.inbox().failed_turns(&seat).await)?;
        on!(&plane, store => store.inbox().spare(&known, turn).await)
    };
    let failed = |error: Error| tracing::debug!(seat, %error, "failed_turn_not_taken_back");
    unless(env.sleep(SPARE_WITHIN), Backoff::default().retry(&env, spare, failed)).await;
}
