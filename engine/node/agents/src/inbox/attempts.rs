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
    /// The number of the attempt that is counted as failed, and may still end well.
    running_number: Option<u64>,
    /// What the attempts at the current first delivery have shown.
    last: Option<LastAttempt>,
    /// How many deliveries of a failed turn still wait. Each runs alone, so that only the one that fails is counted.
    left_to_run_alone: usize,
}

struct LastAttempt {
    first_id: String,
    failure: Option<AttemptFailure>,
    /// The estimated tokens of requests without an answer.
    unanswered_tokens: u64,
}

/// Why an attempt failed.
struct AttemptFailure {
    error: String,
    /// How many failures this cause allows.
    failures_max: usize,
}

impl LaneAttempts {
    /// How many of the oldest deliveries become one turn.
    pub(super) fn deliveries_per_turn(&self, failures: usize, combinable: usize) -> usize {
        if failures > 0 || self.left_to_run_alone > 0 { 1 } else { combinable }
    }

    /// Why the turn with this first delivery gets no further attempt.
    pub(super) fn reason_to_give_up(&self, first_id: &str, failures: usize, turn: Option<&Turn>) -> Option<String> {
        if let Some(last) = &self.last
            && last.first_id == first_id
            && let Some(failure) = &last.failure
        {
            return (failures >= failure.failures_max).then(|| failure.error.clone());
        }
        // This holder has seen none of the counted attempts fail, so they may have ended their processes.
        let has_one_suspect = turn.is_some_and(|turn| turn.suspect.is_some() && turn.deliveries.len() == 1);
        let deaths = if has_one_suspect { DEATHS_IN_ONE_CALL_MAX } else { DEATHS_MAX };
        // A drain takes its count back, so only a death leaves both a failure and a call without a result.
        if failures >= deaths && turn.is_some_and(|turn| turn.interrupted >= deaths as u64) {
            return Some(format!("{deaths} nodes ended during the tool calls of this turn"));
        }
        (failures >= FAILURES_MAX).then(|| "the node ended during the turn".to_owned())
    }

    /// Counts an attempt as failed, in case it ends this process. A second call for one attempt changes nothing.
    pub(super) async fn count(&mut self, held: &WorkedSeat<'_>, first_id: &str) -> Result<(), Error> {
        // After an unknown, the same number counts once.
        let env = &held.shared.env;
        let number = *self.running_number.get_or_insert_with(|| env.random());
        failover::wait_for_successor(env, held.counts.begin(first_id, number)).await
    }

    /// As [`LaneAttempts::count`], when the mark is due. It tries again until the attempt is over.
    pub(super) async fn count_when_due(&mut self, held: &WorkedSeat<'_>, first_id: &str, mark: PendingMark<'_>) {
        let InboxesInner { env, waits, .. } = held.shared;
        let seat = held.seat.handle();
        let mut retry = Backoff::default();
        while mark.is_due().await {
            let Err(error) = self.count(held, first_id).await else { return };
            tracing::warn!(seat, %error, "turn_not_recorded");
            waits.set(seat, Reason::Store, &error.to_string());
            unless(mark.until_over(), retry.wait(env)).await;
        }
    }

    /// Notes the tokens that an attempt spent without an answer.
    pub(super) fn note_unanswered_tokens(&mut self, first_id: &str, tokens: u64) {
        self.last_of(first_id).unanswered_tokens += tokens;
    }

    /// Adds those tokens to an outcome.
    pub(super) fn add_unanswered_tokens(&self, outcome: &mut Outcome) {
        let unanswered_tokens = self.last.as_ref().map_or(0, |last| last.unanswered_tokens);
        outcome.tokens = outcome.tokens.map(|tokens| tokens.saturating_add(unanswered_tokens));
    }

    /// Forgets the failures of a turn that has an outcome, or has become dead letters. So a replay begins with none.
    pub(super) fn reset(&mut self, held: &WorkedSeat<'_>, first_id: &str) {
        self.keep_count(held);
        held.counts.forget(first_id);
        self.last = None;
        self.left_to_run_alone = self.left_to_run_alone.saturating_sub(1);
    }

    /// An attempt has stopped. Its count stays if it failed by itself. `separable` deliveries could run alone.
    pub(super) async fn note_stop(
        &mut self,
        held: &WorkedSeat<'_>,
        first_id: &str,
        separable: usize,
        stop: &AttemptStop,
    ) {
        let (error, failures_max) = match stop {
            // Any one of several deliveries may be the cause.
            AttemptStop::Refused(error) => (error, if separable > 1 { FAILURES_MAX } else { 1 }),
            AttemptStop::Failed { error, is_charged: true } => (error, CHARGED_FAILURES_MAX),
            AttemptStop::Failed { error, is_charged: false } => (error, FAILURES_MAX),
            AttemptStop::Waits(..) | AttemptStop::Aside(..) | AttemptStop::NoBudget(_) | AttemptStop::Overtaken => {
                return self.take_back_count(held).await;
            }
            // The end of the seat takes the count back.
            AttemptStop::Fenced => return,
        };
        let seat = held.seat.handle();
        let failures = held.counts.failures_of(first_id);
        tracing::warn!(seat, id = first_id, error, failures, "delivery_failed");
        self.last_of(first_id).failure = Some(AttemptFailure { error: error.clone(), failures_max });
        self.keep_count(held);
        self.left_to_run_alone = self.left_to_run_alone.max(separable);
    }

    /// How long to wait after a charged failure. `None` after the last one.
    pub(super) fn charged_wait(&self, held: &WorkedSeat<'_>) -> Option<Duration> {
        let failures = held.counts.failures_of(&self.last.as_ref()?.first_id);
        if !(1..CHARGED_FAILURES_MAX).contains(&failures) {
            return None;
        }
        Some(CHARGED_WAIT * 4_u32.pow(failures as u32 - 1))
    }

    /// Takes back that the attempt was counted as failed. The end of the lease cuts it off.
    async fn take_back_count(&mut self, held: &WorkedSeat<'_>) {
        let Some(number) = self.running_number.take() else { return };
        let log_failure = |error| tracing::warn!(seat = held.seat.handle(), %error, "turn_not_recorded");
        let env = &held.shared.env;
        let take_back = || failover::wait_for_successor(env, held.counts.take_back(number));
        Backoff::default().retry(env, take_back, log_failure).await;
    }

    fn keep_count(&mut self, held: &WorkedSeat<'_>) {
        if let Some(number) = self.running_number.take() {
            held.counts.end_attempt(number);
        }
    }

    fn last_of(&mut self, first_id: &str) -> &mut LastAttempt {
        self.last.take_if(|last| last.first_id != first_id);
        self.last.get_or_insert_with(|| LastAttempt {
            first_id: first_id.to_owned(),
            failure: None,
            unanswered_tokens: 0,
        })
    }
}
