//! The failed attempts at a conversation's first delivery, and when they make it a dead letter.
//!
//! The count is in the store, so it survives a process that the delivery ends. Tests: `inbox/tests.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::failover;
use nodeproto::record::journal::Turn;
use nodeproto::record::outcome::Outcome;
use nodeproto::wait::Reason;

use super::{InboxesInner, WorkedSeat};
use crate::turn::{AttemptStop, PendingMark};

/// How many turns may fail with the same first delivery.
pub const FAILURES_MAX: usize = 25;

/// The same, when the last one was charged and had no answer.
pub const CHARGED_FAILURES_MAX: usize = 5;

/// How many processes may die during the tool calls of one turn, and during the same call of a turn with one delivery.
const DEATHS_MAX: usize = 3;
const DEATHS_IN_ONE_CALL_MAX: usize = 2;

/// The wait after the first charged failure. It grows fourfold, so that the attempts outlast a short outage.
const CHARGED_WAIT: Duration = Duration::from_secs(2);

/// What the holder of a seat knows of the attempts of one lane.
#[derive(Default)]
pub(super) struct LaneAttempts {
    /// The number of the turn that is counted as failed, and may still end well.
    running: Option<u64>,
    /// What the attempts at one delivery have left.
    last: Option<LastAttempt>,
    /// How many deliveries of a failed turn are left. Each runs alone, so that only the one that fails is counted.
    alone: usize,
}

struct LastAttempt {
    first: String,
    /// Why the last attempt failed, and how many failures that cause allows.
    failure: Option<(String, usize)>,
    /// The estimated tokens of requests without an answer.
    wasted: u64,
}

impl LaneAttempts {
    /// How many of the oldest deliveries become one turn.
    pub(super) fn together(&self, failures: usize, waiting: usize) -> usize {
        if failures > 0 || self.alone > 0 { 1 } else { waiting }
    }

    /// Why the turn with this first delivery gets no further attempt.
    pub(super) fn verdict(&self, first: &str, failures: usize, turn: Option<&Turn>) -> Option<String> {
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
    pub(super) async fn begin(&mut self, held: &WorkedSeat<'_>, first: &str) -> Result<(), Error> {
        // After an unknown, the same number counts once.
        let env = &held.shared.env;
        let number = *self.running.get_or_insert_with(|| env.random());
        failover::wait_for_successor(env, held.counts.begin(first, number)).await
    }

    /// As [`LaneAttempts::begin`], when the mark is due. It tries again until the attempt is over.
    pub(super) async fn begin_beside(&mut self, held: &WorkedSeat<'_>, first: &str, mark: PendingMark<'_>) {
        let InboxesInner { env, waits, .. } = held.shared;
        let seat = held.seat.handle();
        let mut retry = Backoff::default();
        while mark.is_due().await {
            let Err(error) = self.begin(held, first).await else { return };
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

    /// The turn has an outcome, or its deliveries are dead letters. A replay begins with no failures.
    pub(super) fn end(&mut self, held: &WorkedSeat<'_>, first: &str) {
        self.settle(held);
        held.counts.forget(first);
        self.last = None;
        self.alone = self.alone.saturating_sub(1);
    }

    /// An attempt has stopped. Its count stays if it failed by itself. `separable` deliveries could run alone.
    pub(super) async fn stop(&mut self, held: &WorkedSeat<'_>, first: &str, separable: usize, stop: &AttemptStop) {
        let (error, most) = match stop {
            // Any one of several deliveries may be the cause.
            AttemptStop::Refused(error) => (error, if separable > 1 { FAILURES_MAX } else { 1 }),
            AttemptStop::Failed { error, is_charged: true } => (error, CHARGED_FAILURES_MAX),
            AttemptStop::Failed { error, is_charged: false } => (error, FAILURES_MAX),
            AttemptStop::Waits(..) | AttemptStop::Aside(..) | AttemptStop::NoBudget(_) | AttemptStop::Overtaken => {
                return self.spare(held).await;
            }
            AttemptStop::Fenced => return,
        };
        let seat = held.seat.handle();
        let failures = held.counts.with(first);
        tracing::warn!(seat, id = first, error, failures, "delivery_failed");
        self.last_of(first).failure = Some((error.clone(), most));
        self.settle(held);
        self.alone = self.alone.max(separable);
    }

    /// How long to wait after a charged failure. `None` after the last one.
    pub(super) fn charged_wait(&self, held: &WorkedSeat<'_>) -> Option<Duration> {
        let failures = held.counts.with(&self.last.as_ref()?.first);
        let times = (1..CHARGED_FAILURES_MAX).contains(&failures).then(|| 1_u32 << (2 * (failures - 1)))?;
        Some(CHARGED_WAIT * times)
    }

    /// Takes back that the attempt was counted as failed. The end of the lease cuts it off.
    async fn spare(&mut self, held: &WorkedSeat<'_>) {
        let Some(number) = self.running.take() else { return };
        let failed = |error| tracing::warn!(seat = held.seat.handle(), %error, "turn_not_recorded");
        let env = &held.shared.env;
        let spare = || failover::wait_for_successor(env, held.counts.spare(number));
        Backoff::default().retry(env, spare, failed).await;
    }

    fn settle(&mut self, held: &WorkedSeat<'_>) {
        if let Some(number) = self.running.take() {
            held.counts.settle(number);
        }
    }

    fn last_of(&mut self, first: &str) -> &mut LastAttempt {
        self.last.take_if(|last| last.first != first);
        self.last.get_or_insert_with(|| LastAttempt { first: first.to_owned(), failure: None, wasted: 0 })
    }
}
