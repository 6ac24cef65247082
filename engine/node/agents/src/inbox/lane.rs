//! One attempt of a conversation, from its oldest deliveries to their outcome, and the wait after it.
//!
//! `worker` has read the inbox. [`LaneRun::attempt`] does the rest of what `docs/internals/delivery.md` draws.
//!
//! Uses [`super::agent`]. Tests: `inbox/tests.rs`.

use coordproto::answer::Error;
use crewlet_state::mail::channels;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::failover;
use engine::safe_default::OrSafeDefault;
use engine::slots::table::Row;
use futures_util::future::{FutureExt, join};
use nodeproto::api::payload::SkipReason;
use nodeproto::lanes::{self, Journaled, Lane, Step};
use nodeproto::record::delivery::{Delivery, Waiting};
use nodeproto::record::journal::Turn;
use nodeproto::record::outcome::{End, Outcome};
use nodeproto::wait::Reason;
use tokio::sync::oneshot;

use super::agent::Agent;
use super::announced::EarlyChecks;
use super::attempts::LaneAttempts;
use super::finish::{PendingRemovals, WriteTiming, remove};
use super::rest::{CompanyChanges, NextAttempt, PlannedWait, WaitCause, seat_ended};
use super::skips::skipped;
use super::valve::RateDecision;
use super::{InboxesInner, WorkedSeat};
use crate::turn::{
    AttemptCost, AttemptPace, AttemptStop, Echo, GivenUp, PaceOptions, TurnAttempt, TurnJournal, TurnPermit,
};

/// What a lane keeps between its attempts.
#[derive(Default)]
pub(super) struct LaneRetries {
    attempts: LaneAttempts,
    backoff: Backoff,
    /// The first delivery of the last attempt. `None` if that attempt removed any delivery.
    pub(super) oldest_id: Option<String>,
}

/// What the seat's loop learns when an attempt and its wait are over.
#[derive(Default)]
pub(super) struct LaneReport {
    pub(super) lane: Lane,
    pub(super) retries: LaneRetries,
    /// The deliveries that have left the inbox, or leave it with `removals`.
    pub(super) removed_ids: Vec<String>,
    pub(super) removals: PendingRemovals,
    /// Whether the lane has no delivery left, so that it needs no further read.
    pub(super) is_idle: bool,
}

/// What the seat's loop gives to a lane.
pub(super) struct LaneStart<'a> {
    pub(super) run: LaneRun<'a>,
    /// The lane's oldest deliveries: one at least.
    pub(super) rows: Vec<Row<Waiting>>,
    pub(super) permit: TurnPermit<'a>,
    pub(super) companies: CompanyChanges,
    /// The loop closes it when one of the deliveries has left the inbox.
    pub(super) wait_cancelled: oneshot::Receiver<()>,
}

/// The state of a lane during one attempt.
pub(super) struct LaneRun<'a> {
    pub(super) held: &'a WorkedSeat<'a>,
    pub(super) journal: TurnJournal<'a>,
    pub(super) early_checks: EarlyChecks,
    /// Whether no delivery waits behind this attempt. Its last writes may then wait for a burst.
    pub(super) empties_inbox: bool,
    pub(super) report: LaneReport,
}

impl LaneStart<'_> {
    /// Makes one attempt, waits until the next one is due, and then reports to the seat's loop.
    pub(super) async fn run(self, agent: &impl Agent) {
        let LaneStart { mut run, rows, permit, mut companies, wait_cancelled } = self;
        let oldest_id = rows[0].record.delivery.id.clone();
        let result = Box::pin(run.attempt(agent, rows, permit)).await;
        run.record_skipped(run.journal.removed_repeat.as_slice(), SkipReason::DeadLetter).await;
        let LaneRun { held, journal, mut report, .. } = run;
        // The turn now counts as unattended, so the loop can close it if its deliveries leave during the wait.
        drop(journal);

        let waits = &held.shared.waits;
        let seat = held.seat.handle();
        let lane = &report.lane;
        held.publish_running(lane, Vec::new());
        let steps_aside = matches!(&result, Err(stop) if held.blocks_only_its_lane(stop));
        let PlannedWait { next, cause } = match result {
            Ok(next) => PlannedWait::without_cause(next),
            Err(stop) => held.plan_wait(stop, report.retries.attempts.charged_wait(held)),
        };
        // An attempt that only reads the journal or meets the valve says nothing about the cause of an earlier wait.
        let keeps_earlier_cause = cause.is_none() && report.removed_ids.is_empty();
        match cause {
            Some(WaitCause { reason, detail }) => {
                let blocked_id = steps_aside.then(|| oldest_id.clone());
                waits.set_lane(seat, lane, blocked_id, reason, &detail);
            }
            None if keeps_earlier_cause => {}
            None => waits.end_lane(seat, lane),
        }
        if steps_aside {
            held.lanes.lock().step_aside(lane);
        }
        held.lane_changed.notify_one();

        // The lane reports only after its wait. Until then the loop leaves its deliveries out of every read.
        unless(held.wait_for(&next, &mut report.retries.backoff, &mut companies), wait_cancelled).await;
        if !steps_aside && !keeps_earlier_cause {
            waits.take_lane(seat, lane);
        }
        report.retries.oldest_id = report.removed_ids.is_empty().then_some(oldest_id);
        report.is_idle = matches!(next, NextAttempt::Idle);
        held.reports.lock().push(report);
        held.lane_changed.notify_one();
    }
}

impl LaneRun<'_> {
    /// Works the lane's oldest deliveries. A step that changes the inbox ends the attempt, and the loop reads again.
    async fn attempt(
        &mut self,
        agent: &impl Agent,
        oldest: Vec<Row<Waiting>>,
        permit: TurnPermit<'_>,
    ) -> Result<NextAttempt, AttemptStop> {
        let held = self.held;
        let read_count = oldest.len();

        // Remove the deliveries that have an outcome. Resume a journal, or choose the deliveries of a new turn.
        let Some(rows) = self.choose_deliveries(oldest).await? else { return Ok(NextAttempt::ReadAgain) };
        let first = &rows[0].record.delivery;
        if rows.len() != read_count || self.journal.turn().is_some() {
            self.empties_inbox = false;
        }

        // Give up what would fail again. Drop an ask that no open channel allows, and the seat's own post.
        if let Some(error) = self.reason_to_give_up(&first.id).await? {
            let deliveries = &Vec::from_iter(rows.iter().map(|row| row.record.delivery.clone()));
            let conversation = self.report.lane.as_ref();
            let turn = GivenUp { seat: held.seat, conversation, deliveries, journal: &self.journal };
            Box::pin(agent.remember_given_up(turn)).await?;
            self.make_dead_letters(&rows, &error).await?;
            return Ok(NextAttempt::ReadAgain);
        }
        if let Some(why) = Box::pin(channels::refusal(&held.shared.fleet_store, held.seat.handle(), first)).await? {
            tracing::warn!(seat = held.seat.handle(), id = first.id, why, "ask_dropped");
            Box::pin(self.drop_without_turn(rows, why, SkipReason::NoChannel)).await?;
            return Ok(NextAttempt::ReadAgain);
        }
        if Box::pin(self.remove_first_echo(agent, &rows)).await? {
            return Ok(NextAttempt::ReadAgain);
        }
        self.run_turn(agent, rows, permit).await
    }

    /// The deliveries of the next turn. `None` after a step that has changed the inbox or the journal: the loop then reads again.
    async fn choose_deliveries(
        &mut self,
        mut rows: Vec<Row<Waiting>>,
    ) -> Result<Option<Vec<Row<Waiting>>>, AttemptStop> {
        let counts = &self.held.counts;
        if self.remove_worked(&rows).await? {
            return Ok(None);
        }
        // Only a delivery from before the seat's last attempt can have a journal. Newer ones need no read of the head.
        let last_begun = if self.early_checks.is_first_attempt { 0 } else { counts.last_begun().await? };
        self.journal.find(rows.iter().map(|row| &row.record.delivery));
        let journaled = match self.journal.turn() {
            Some(turn) => Journaled::Yes(turn),
            None if self.journal.knows_head() => Journaled::No,
            None => Journaled::Unread(last_begun),
        };
        let revisions_and_turns = Vec::from_iter(rows.iter().map(|row| (row.revision, row.record.turn.as_ref())));
        match lanes::step(&revisions_and_turns, journaled) {
            Step::ReadHead => {
                self.journal.read_head().await?;
                Ok(None)
            }
            Step::Reopen(turn) => {
                self.reopen(turn).await?;
                Ok(None)
            }
            Step::Resume(turn) => {
                // A resumed turn has the deliveries of its journal, and no later ones.
                rows = self.journal.waiting_deliveries(&turn).await?;
                if rows.is_empty() {
                    self.journal.close(0).await?;
                    return Ok(None);
                }
                if self.remove_worked(&rows).await? {
                    return Ok(None);
                }
                self.journal.resume(turn).await?;
                Ok(Some(rows))
            }
            Step::Begin(count_max) => {
                let combinable = channels::together(rows[..count_max].iter().map(|row| &row.record.delivery));
                let failures = counts.failures_of(&rows[0].record.delivery.id);
                rows.truncate(self.report.retries.attempts.deliveries_per_turn(failures, combinable));
                Ok(Some(rows))
            }
        }
    }

    /// Why the turn with this first delivery gets no further attempt.
    async fn reason_to_give_up(&self, first_id: &str) -> Result<Option<String>, Error> {
        let reason = || {
            let failures = self.held.counts.failures_of(first_id);
            self.report.retries.attempts.reason_to_give_up(first_id, failures, self.journal.turn())
        };
        if reason().is_some() {
            // A replay on another node may have reset the count.
            self.held.counts.reread().await?;
        }
        Ok(reason())
    }

    async fn run_turn(
        &mut self,
        agent: &impl Agent,
        rows: Vec<Row<Waiting>>,
        permit: TurnPermit<'_>,
    ) -> Result<NextAttempt, AttemptStop> {
        let held = self.held;
        let InboxesInner { env, fleet_store, runtime, waits, .. } = held.shared;
        let seat = held.seat.handle();

        // Wait for the current company, pass the valve, and run the turn.
        let starts_without_wait = self.journal.turn().is_none() && runtime.confirmed().now_or_never().is_some();
        if unless(seat_ended(held.seat), runtime.confirmed()).await.is_none() {
            return Ok(NextAttempt::ReadAgain);
        }
        self.journal.ensure_held()?;
        let mut rate_permit = None;
        if let Some(cap) = held.turns_per_second() {
            let decision = Box::pin(held.valve.pass(fleet_store, seat, cap, held.concurrency().unwrap_or(1)));
            match unless(seat_ended(held.seat), decision).await.transpose()? {
                None => return Ok(NextAttempt::ReadAgain),
                Some(RateDecision::Open(granted)) => rate_permit = Some(granted),
                Some(RateDecision::Closed(wait)) => {
                    held.valve.publish_wait(env, waits, seat, wait);
                    return Ok(NextAttempt::RateLimit(wait));
                }
            }
        }
        let pace = AttemptPace::new(
            fleet_store.bursts().clone(),
            Some(permit),
            PaceOptions { is_first_attempt: self.early_checks.is_first_attempt, ends_in_burst: self.empties_inbox },
        );
        // After any wait, the early checks are too old, and the turn reads the pause and the budgets itself.
        if self.early_checks.is_unpaused && starts_without_wait && rate_permit.is_none() {
            pace.saw_no_pause(self.early_checks.budget_room_epoch);
        }
        let (deliveries, revisions): (Vec<_>, Vec<_>) =
            rows.into_iter().map(|row| (row.record.delivery, row.revision)).unzip();
        let outcome = self.run_agent_counted(agent, &deliveries, &pace).await?;

        // Store the outcome, remove the deliveries, and close the journal.
        let to_row =
            |(delivery, revision)| Row { record: Waiting::new(seat, self.report.lane.as_ref(), delivery), revision };
        let rows = deliveries.into_iter().zip(revisions).map(to_row).collect();
        // A journal is closed only after its deliveries have left, so their removal cannot wait for a burst.
        let may_wait = pace.is_in_burst() && self.journal.turn().is_none();
        self.finish(rows, outcome, if may_wait { WriteTiming::InBurst } else { WriteTiming::AtOnce }).await?;
        Ok(if self.empties_inbox { NextAttempt::Idle } else { NextAttempt::ReadAgain })
    }

    /// Runs the agent once, and counts the attempt as failed in advance, in case it kills this process.
    ///
    /// The count is taken back if the attempt stops for a cause outside its deliveries.
    async fn run_agent_counted(
        &mut self,
        agent: &impl Agent,
        deliveries: &[Delivery],
        pace: &AttemptPace<'_>,
    ) -> Result<Outcome, AttemptStop> {
        let LaneRun { held, journal, report, early_checks, .. } = self;
        let lane = &report.lane;
        let attempts = &mut report.retries.attempts;
        let seat = held.seat;
        let conversation = lane.as_ref();
        let first_id = &deliveries[0].id;
        let mut spent = AttemptCost::default();
        let run_agent = async {
            held.publish_running(lane, deliveries.iter().map(|delivery| delivery.id.clone()).collect());
            let result = if seat.state().is_open() {
                agent.attempt(TurnAttempt { seat, conversation, deliveries, journal, spent: &mut spent, pace }).await
            } else {
                Err(AttemptStop::Waits(Reason::Seat, "the seat was held back".to_owned()))
            };
            // This frees the permit, so another turn may run while this one is recorded.
            pace.end();
            result
        };
        let result = if pace.is_urgent() {
            attempts.count(held, first_id).await?;
            run_agent.await
        } else {
            // A first attempt does not wait for its count. If it ends soon, it needs no such write at all.
            let ((), result) = join(attempts.count_when_due(held, first_id, pace.mark()), run_agent).await;
            result
        };
        held.counts.clear_suspicion(first_id);
        attempts.note_unanswered_tokens(first_id, spent.estimated);
        if let Err(stop) = &result {
            // A first attempt may have failed before its count was due.
            if early_checks.is_first_attempt && matches!(stop, AttemptStop::Failed { .. } | AttemptStop::Refused(_)) {
                attempts.count_when_due(held, first_id, AttemptPace::at_once().mark()).await;
            }
            // Deliveries that share a journal stay together: their tools ran for all of them.
            let separable = if journal.turn().is_some() { 1 } else { deliveries.len() };
            attempts.note_stop(held, first_id, separable, stop).await;
        }
        result
    }

    /// Stores the outcome, removes the deliveries, and closes the journal.
    ///
    /// In another order, a new holder could find a delivery without its outcome and its journal, and repeat its tools.
    async fn finish(
        &mut self,
        rows: Vec<Row<Waiting>>,
        mut outcome: Outcome,
        timing: WriteTiming,
    ) -> Result<(), AttemptStop> {
        let InboxesInner { env, fleet_store, .. } = self.held.shared;
        let concluded = rows.len();
        self.report.retries.attempts.add_unanswered_tokens(&mut outcome);
        self.note_ended(&rows);
        self.report.removals.conclude_and_remove(env, fleet_store, rows, outcome, timing).await;
        self.journal.close(concluded).await
    }

    /// Forgets the failures and the waits of deliveries that get no further attempt.
    fn note_ended(&mut self, rows: &[Row<Waiting>]) {
        let waits = &self.held.shared.waits;
        let seat = self.held.seat.handle();
        self.report.retries.attempts.reset(self.held, &rows[0].record.delivery.id);
        self.report.removed_ids.extend(rows.iter().map(|row| row.record.delivery.id.clone()));
        waits.end_lane(seat, &self.report.lane);
        waits.clear(seat);
    }

    /// Removes the deliveries that have an outcome in the ledger. Returns whether there were any.
    ///
    /// A sender has repeated them, or a holder died between the outcome and the removal.
    async fn remove_worked(&mut self, rows: &[Row<Waiting>]) -> Result<bool, Error> {
        let InboxesInner { env, fleet_store, .. } = self.held.shared;
        let seat = self.held.seat.handle();
        let ids: Vec<&str> = rows.iter().map(|row| &*row.record.delivery.id).collect();
        let worked = match self.early_checks.worked.take() {
            Some(worked) => worked,
            None => {
                // If the ledger is unknown, the turn runs. Its journal asks again, by quorum, before the first tool call.
                let worked = fleet_store.ledger().worked(seat, &ids);
                failover::wait(env, worked).await.or_safe_default()?
            }
        };
        let worked_rows = Vec::from_iter(rows.iter().filter(|row| worked.contains(&row.record.delivery.id)).cloned());
        remove(env, fleet_store, &worked_rows).await?;
        let removed = Vec::from_iter(worked_rows.into_iter().map(|row| row.record));
        self.report.removed_ids.extend(removed.iter().map(|waiting| waiting.delivery.id.clone()));
        self.record_skipped(&removed, SkipReason::Worked).await;
        Ok(!removed.is_empty())
    }

    /// Records that these deliveries have left the inbox without a turn.
    async fn record_skipped(&self, removed: &[Waiting], reason: SkipReason) {
        if !removed.is_empty() {
            let events = removed.iter().map(|waiting| skipped(&waiting.seat, &waiting.delivery, reason));
            Box::pin(self.held.shared.skips.record(events.collect())).await;
        }
    }

    /// Reopens the journal of a replayed dead letter, and replays the other deliveries of its turn.
    async fn reopen(&mut self, mut turn: Turn) -> Result<(), AttemptStop> {
        for id in &turn.deliveries {
            self.held.shared.fleet_store.inbox().replay(self.held.seat.handle(), id).await?;
            self.report.retries.attempts.reset(self.held, id);
        }
        turn.forget_interruptions();
        self.journal.resume(turn).await
    }

    /// Makes dead letters of a turn's deliveries. They keep its journal, so that a replay repeats no tool call.
    async fn make_dead_letters(&mut self, rows: &[Row<Waiting>], error: &str) -> Result<(), AttemptStop> {
        let InboxesInner { env, fleet_store, .. } = self.held.shared;
        let seat = self.held.seat.handle();
        let mut outcome = self.journal.outcome(End::DeadLetter, env.wall());
        outcome.set_error(error);
        outcome.conversation.clone_from(&self.report.lane);
        self.report.retries.attempts.add_unanswered_tokens(&mut outcome);
        // The first delivery has the count of failures, so it leaves last.
        for row in rows.iter().rev() {
            channels::settle(env, fleet_store, seat, &row.record.delivery, Some(&outcome)).await?;
            fleet_store.inbox().give_up(row, &outcome, self.journal.turn()).await?;
            tracing::error!(seat, id = row.record.delivery.id, error, "delivery_given_up");
        }
        self.note_ended(rows);
        self.journal.park().await
    }

    /// Removes the first delivery of a new turn that only reports a post of the seat. Returns whether there was one.
    async fn remove_first_echo(&mut self, agent: &impl Agent, rows: &[Row<Waiting>]) -> Result<bool, AttemptStop> {
        if self.journal.turn().is_some() {
            return Ok(false);
        }
        let seat = self.held.seat.handle();
        for row in rows {
            match agent.echo(seat, &row.record.delivery) {
                None => continue,
                Some(Echo::OwnComment) => {
                    let why = "it reports the agent's own comment";
                    self.drop_without_turn(vec![row.clone()], why, SkipReason::Filtered).await?;
                }
                // Only the texts suggest a loop, so an operator can still replay the delivery.
                Some(Echo::Loop) => {
                    let error = "the agent keeps answering its own posts, so the node ended that loop";
                    self.make_dead_letters(std::slice::from_ref(row), error).await?;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Gives deliveries the outcome `dropped`, and removes them.
    async fn drop_without_turn(
        &mut self,
        rows: Vec<Row<Waiting>>,
        why: &str,
        reason: SkipReason,
    ) -> Result<(), AttemptStop> {
        let mut outcome = self.journal.outcome(End::Dropped, self.held.shared.env.wall());
        outcome.set_error(why);
        let dropped: Vec<Waiting> = rows.iter().map(|row| row.record.clone()).collect();
        let closed = self.finish(rows, outcome, WriteTiming::AtOnce).await;
        // The deliveries have left, even if the journal could not be closed.
        self.record_skipped(&dropped, reason).await;
        closed
    }
}
