//! One attempt of a conversation, from its oldest deliveries to their outcome, and the wait after it.
//!
//! `docs/internals/delivery.md` draws the numbered steps. Uses [`super::agent`]. Tests: `inbox/tests.rs`.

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
use super::finish::{PendingRemovals, remove};
use super::rest::{CompanyChanges, NextAttempt, ended};
use super::skips::skipped;
use super::valve::RateDecision;
use super::{InboxesInner, WorkedSeat};
use crate::turn::{AttemptCost, AttemptPace, AttemptStop, Echo, GivenUp, TurnAttempt, TurnJournal, TurnPermit};

/// What a lane keeps between its attempts.
#[derive(Default)]
pub(super) struct LaneRetries {
    attempts: LaneAttempts,
    backoff: Backoff,
    /// Its oldest delivery, if that is still the same.
    pub(super) oldest: Option<String>,
}

/// What the seat's loop learns when an attempt and its wait are over.
#[derive(Default)]
pub(super) struct LaneReport {
    pub(super) lane: Lane,
    pub(super) retries: LaneRetries,
    /// The deliveries that have left the inbox, or leave it with `removals`.
    pub(super) left: Vec<String>,
    pub(super) removals: PendingRemovals,
    /// Whether it has worked all that it was given.
    pub(super) is_idle: bool,
}

/// What the seat's loop gives to a lane.
pub(super) struct LaneStart<'a> {
    pub(super) run: LaneRun<'a>,
    /// The lane's oldest deliveries: one at least.
    pub(super) letters: Vec<Row<Waiting>>,
    pub(super) place: TurnPermit<'a>,
    pub(super) companies: CompanyChanges,
    /// Closed when one of the deliveries has left the inbox. That ends the wait.
    pub(super) dropped: oneshot::Receiver<()>,
}

pub(super) struct LaneRun<'a> {
    pub(super) held: &'a WorkedSeat<'a>,
    pub(super) journal: TurnJournal<'a>,
    pub(super) beside: EarlyChecks,
    /// Whether the read left no delivery behind.
    pub(super) is_last: bool,
    pub(super) report: LaneReport,
}

impl LaneStart<'_> {
    pub(super) async fn run(self, agent: &impl Agent) {
        let LaneStart { mut run, letters, place, mut companies, dropped } = self;
        let oldest = letters[0].record.delivery.id.clone();
        let stepped = Box::pin(run.step(agent, letters, place)).await;
        run.skip(run.journal.removed.as_slice(), SkipReason::DeadLetter).await;
        let LaneRun { held, journal, mut report, .. } = run;
        drop(journal);
        let waits = &held.shared.waits;
        let seat = held.seat.handle();
        let lane = &report.lane;
        held.show_running(lane, Vec::new());
        let is_aside = matches!(&stepped, Err(stop) if held.holds_only_its_lane(stop));
        let (next, why) = match stepped {
            Ok(next) => (next, None),
            Err(stop) => held.wait_after(stop, report.retries.attempts.charged_wait(held)),
        };
        // A step that only reads the journal or meets the valve says nothing about the cause of an earlier wait.
        let keeps_wait = why.is_none() && report.left.is_empty();
        match why {
            Some((reason, why)) => waits.set_lane(seat, lane, is_aside.then(|| oldest.clone()), reason, &why),
            None if keeps_wait => {}
            None => waits.end_lane(seat, lane),
        }
        if is_aside {
            held.lanes.lock().step_aside(lane);
        }
        held.changed.notify_one();
        unless(held.rest(&next, &mut report.retries.backoff, &mut companies), dropped).await;
        if !is_aside && !keeps_wait {
            waits.take_lane(seat, lane);
        }
        report.retries.oldest = report.left.is_empty().then_some(oldest);
        report.is_idle = matches!(next, NextAttempt::Idle);
        held.reports.lock().push(report);
        held.changed.notify_one();
    }
}

impl LaneRun<'_> {
    async fn step(
        &mut self,
        agent: &impl Agent,
        letters: Vec<Row<Waiting>>,
        place: TurnPermit<'_>,
    ) -> Result<NextAttempt, AttemptStop> {
        let held = self.held;
        let given = letters.len();

        // 2. Remove the deliveries that have an outcome. Go on from a journal, or choose the deliveries of a new turn.
        let rows = self.choose(letters).await?;
        let Some(first) = rows.first().map(|row| &row.record.delivery) else { return Ok(NextAttempt::Read) };
        self.is_last &= rows.len() == given && self.journal.turn().is_none();

        // 3. Give up what would fail again, and drop an ask that no open channel allows, or the seat's own post.
        if let Some(error) = self.verdict(&first.id).await? {
            let deliveries = &Vec::from_iter(rows.iter().map(|row| row.record.delivery.clone()));
            let conversation = self.report.lane.as_ref();
            let turn = GivenUp { seat: held.seat, conversation, deliveries, journal: &self.journal };
            Box::pin(agent.remember_given_up(turn)).await?;
            return self.give_up(&rows, &error).await.map(|()| NextAttempt::Read);
        }
        if let Some(why) = Box::pin(channels::refusal(&held.shared.fleet_store, held.seat.handle(), first)).await? {
            tracing::warn!(seat = held.seat.handle(), id = first.id, why, "ask_dropped");
            return Box::pin(self.refuse(rows, why, SkipReason::NoChannel)).await.map(|()| NextAttempt::Read);
        }
        if Box::pin(self.end_echo(agent, &rows)).await? {
            return Ok(NextAttempt::Read);
        }
        self.turn(agent, rows, place).await
    }

    /// The deliveries of the next turn. Without any, the holder reads the inbox again.
    async fn choose(&mut self, mut letters: Vec<Row<Waiting>>) -> Result<Vec<Row<Waiting>>, AttemptStop> {
        let counts = &self.held.counts;
        if self.remove_worked(&letters).await? {
            return Ok(Vec::new());
        }
        let last_begun = if self.beside.is_first { 0 } else { counts.last_begun().await? };
        self.journal.find(letters.iter().map(|letter| &letter.record.delivery));
        let journaled = match self.journal.turn() {
            Some(turn) => Journaled::Yes(turn),
            None if self.journal.is_read() => Journaled::No,
            None => Journaled::Unread(last_begun),
        };
        let known = Vec::from_iter(letters.iter().map(|letter| (letter.revision, letter.record.turn.as_ref())));
        match lanes::step(&known, journaled) {
            Step::ReadHead => self.journal.read().await?,
            Step::Reopen(turn) => self.reopen(turn).await?,
            Step::Resume(turn) => {
                letters = self.journal.letters_of(&turn).await?;
                if letters.is_empty() {
                    self.journal.close(0).await?;
                } else if !self.remove_worked(&letters).await? {
                    return self.journal.resume(turn).await.map(|()| letters);
                }
            }
            Step::Begin(most) => {
                let new = channels::together(letters[..most].iter().map(|letter| &letter.record.delivery));
                let failures = counts.with(&letters[0].record.delivery.id);
                letters.truncate(self.report.retries.attempts.together(failures, new));
                return Ok(letters);
            }
        }
        Ok(Vec::new())
    }

    /// Why the turn gets no further attempt.
    async fn verdict(&self, first: &str) -> Result<Option<String>, Error> {
        let verdict = || self.report.retries.attempts.verdict(first, self.held.counts.with(first), self.journal.turn());
        if verdict().is_some() {
            self.held.counts.reread().await?;
        }
        Ok(verdict())
    }

    async fn turn(
        &mut self,
        agent: &impl Agent,
        rows: Vec<Row<Waiting>>,
        place: TurnPermit<'_>,
    ) -> Result<NextAttempt, AttemptStop> {
        let held = self.held;
        let InboxesInner { env, fleet_store, runtime, waits, .. } = held.shared;
        let seat = held.seat.handle();

        // 4. Wait for the current company, and pass the valve. Run the turn, and count it as failed in case it ends this process.
        let is_current = self.journal.turn().is_none() && runtime.confirmed().now_or_never().is_some();
        let Some(()) = unless(ended(held.seat), runtime.confirmed()).await else { return Ok(NextAttempt::Read) };
        self.journal.is_held()?;
        let mut passage = None;
        if let Some(cap) = runtime.current().and_then(|applied| applied.company.roles.get(seat)?.wakes_per_second) {
            let flow = Box::pin(held.valve.pass(fleet_store, seat, cap, held.concurrency().unwrap_or(1)));
            match unless(ended(held.seat), flow).await.transpose()? {
                None => return Ok(NextAttempt::Read),
                Some(RateDecision::Open(open)) => passage = Some(open),
                Some(RateDecision::Closed(wait)) => {
                    held.valve.show(env, waits, seat, wait);
                    return Ok(NextAttempt::Window(wait));
                }
            }
        }
        let pace = AttemptPace::new(fleet_store.bursts().clone(), Some(place), self.beside.is_first, self.is_last);
        if self.beside.is_unpaused && is_current && passage.is_none() {
            pace.saw_no_pause(self.beside.room_under);
        }
        let (deliveries, revisions): (Vec<_>, Vec<_>) =
            rows.into_iter().map(|row| (row.record.delivery, row.revision)).unzip();
        let outcome = self.counted_attempt(agent, &deliveries, &pace).await?;

        // 5. Store the outcome, and remove the deliveries.
        let row =
            |(delivery, revision)| Row { record: Waiting::new(seat, self.report.lane.as_ref(), delivery), revision };
        let rows = deliveries.into_iter().zip(revisions).map(row).collect();
        self.finish(rows, outcome, pace.is_in_burst()).await?;
        Ok(if self.is_last { NextAttempt::Idle } else { NextAttempt::Read })
    }

    /// One attempt, counted as failed before it or beside it. The count stays if it fails by itself.
    async fn counted_attempt(
        &mut self,
        agent: &impl Agent,
        deliveries: &[Delivery],
        pace: &AttemptPace<'_>,
    ) -> Result<Outcome, AttemptStop> {
        let LaneRun {
            held,
            journal,
            report: LaneReport { lane, retries: LaneRetries { attempts, .. }, .. },
            beside,
            ..
        } = self;
        let seat = held.seat;
        let conversation = lane.as_ref();
        let id = &deliveries[0].id;
        let mut spent = AttemptCost::default();
        let attempt = async {
            held.show_running(lane, deliveries.iter().map(|delivery| delivery.id.clone()).collect());
            let ended = match seat.state().is_open() {
                true => {
                    agent
                        .attempt(TurnAttempt { seat, conversation, deliveries, journal, spent: &mut spent, pace })
                        .await
                }
                false => Err(AttemptStop::Waits(Reason::Seat, "the seat was held back".to_owned())),
            };
            // Another turn may run while this one is recorded.
            pace.end();
            ended
        };
        let ended = if pace.is_urgent() {
            attempts.begin(held, id).await?;
            attempt.await
        } else {
            join(attempts.begin_beside(held, id, pace.mark()), attempt).await.1
        };
        held.counts.trust(id);
        attempts.waste(id, spent.estimated);
        if let Err(stop) = &ended {
            if beside.is_first && matches!(stop, AttemptStop::Failed { .. } | AttemptStop::Refused(_)) {
                attempts.begin_beside(held, id, AttemptPace::at_once().mark()).await;
            }
            // Deliveries that share a journal stay together: their tools ran for all of them.
            let separable = if journal.turn().is_some() { 1 } else { deliveries.len() };
            attempts.stop(held, id, separable, stop).await;
        }
        ended
    }

    async fn finish(
        &mut self,
        rows: Vec<Row<Waiting>>,
        mut outcome: Outcome,
        is_in_burst: bool,
    ) -> Result<(), AttemptStop> {
        let InboxesInner { env, fleet_store, .. } = self.held.shared;
        let count = rows.len();
        self.report.retries.attempts.add_waste(&mut outcome);
        self.end_attempts(&rows);
        // A journal is closed only after its deliveries have left.
        self.report
            .removals
            .finish(env, fleet_store, rows, outcome, is_in_burst && self.journal.turn().is_none())
            .await;
        self.journal.close(count).await
    }

    fn end_attempts(&mut self, rows: &[Row<Waiting>]) {
        let waits = &self.held.shared.waits;
        let seat = self.held.seat.handle();
        self.report.retries.attempts.end(self.held, &rows[0].record.delivery.id);
        self.report.left.extend(rows.iter().map(|row| row.record.delivery.id.clone()));
        waits.end_lane(seat, &self.report.lane);
        waits.clear(seat);
    }

    /// Removes the deliveries that the ledger knows. Returns whether there were any.
    async fn remove_worked(&mut self, letters: &[Row<Waiting>]) -> Result<bool, Error> {
        let InboxesInner { env, fleet_store, .. } = self.held.shared;
        let seat = self.held.seat.handle();
        let ids: Vec<&str> = letters.iter().map(|letter| &*letter.record.delivery.id).collect();
        let worked = match self.beside.worked.take() {
            Some(worked) => worked,
            None => {
                let worked = async { fleet_store.ledger().worked(seat, &ids).await };
                failover::wait(env, worked).await.or_safe_default()?
            }
        };
        let is_worked = |row: &&Row<Waiting>| worked.contains(&row.record.delivery.id);
        let rows = Vec::from_iter(letters.iter().filter(is_worked).cloned());
        remove(env, fleet_store, &rows).await?;
        let removed = Vec::from_iter(rows.into_iter().map(|row| row.record));
        self.report.left.extend(removed.iter().map(|one| one.delivery.id.clone()));
        self.skip(&removed, SkipReason::Worked).await;
        Ok(!removed.is_empty())
    }

    /// Records that these deliveries have left the inbox without a turn.
    async fn skip(&self, removed: &[Waiting], reason: SkipReason) {
        if !removed.is_empty() {
            let skips = &self.held.shared.skips;
            Box::pin(skips.record(removed.iter().map(|one| skipped(&one.seat, &one.delivery, reason)).collect())).await;
        }
    }

    /// Reopens the journal of a replayed dead letter, with the other deliveries of its turn.
    async fn reopen(&mut self, mut turn: Turn) -> Result<(), AttemptStop> {
        for id in &turn.deliveries {
            self.held.shared.fleet_store.inbox().replay(self.held.seat.handle(), id).await?;
            self.report.retries.attempts.end(self.held, id);
        }
        turn.forget_interruptions();
        self.journal.resume(turn).await
    }

    /// Makes dead letters of a turn's deliveries. Its journal stays with them.
    async fn give_up(&mut self, rows: &[Row<Waiting>], error: &str) -> Result<(), AttemptStop> {
        let InboxesInner { env, fleet_store, .. } = self.held.shared;
        let seat = self.held.seat.handle();
        let mut outcome = self.journal.outcome(End::DeadLetter, env.wall());
        outcome.set_error(error);
        outcome.conversation.clone_from(&self.report.lane);
        self.report.retries.attempts.add_waste(&mut outcome);
        // The first one has the count of failures, so it leaves last.
        for row in rows.iter().rev() {
            channels::settle(env, fleet_store, seat, &row.record.delivery, Some(&outcome)).await?;
            fleet_store.inbox().give_up(row, &outcome, self.journal.turn()).await?;
            tracing::error!(seat, id = row.record.delivery.id, error, "delivery_given_up");
        }
        self.end_attempts(rows);
        self.journal.park().await
    }

    /// Ends the first of a new turn's deliveries that only reports a post of the seat. Returns whether there was one.
    async fn end_echo(&mut self, agent: &impl Agent, rows: &[Row<Waiting>]) -> Result<bool, AttemptStop> {
        if self.journal.turn().is_some() {
            return Ok(false);
        }
        let seat = self.held.seat.handle();
        for row in rows {
            match agent.echo(seat, &row.record.delivery) {
                None => continue,
                Some(Echo::OwnComment) => {
                    self.refuse(vec![row.clone()], "it reports the agent's own comment", SkipReason::Filtered).await?;
                }
                // Only the texts suggest a loop, so an operator can still replay the delivery.
                Some(Echo::Loop) => {
                    let error = "the agent keeps answering its own posts, so the node ended that loop";
                    self.give_up(std::slice::from_ref(row), error).await?;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Ends deliveries without a turn.
    async fn refuse(&mut self, rows: Vec<Row<Waiting>>, why: &str, reason: SkipReason) -> Result<(), AttemptStop> {
        let mut outcome = self.journal.outcome(End::Dropped, self.held.shared.env.wall());
        outcome.set_error(why);
        let refused: Vec<Waiting> = rows.iter().map(|row| row.record.clone()).collect();
        let closed = self.finish(rows, outcome, false).await;
        self.skip(&refused, reason).await;
        closed
    }
}
