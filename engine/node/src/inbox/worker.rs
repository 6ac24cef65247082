//! The way of a delivery, from its seat's inbox to its outcome. [`Worker::step`] has it from top to bottom.
//!
//! `docs/internals/delivery.md` draws it. Uses [`super::agent`]. Tests: `inbox/tests.rs`.

use coordproto::answer::Error;
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::{Delivery, Waiting};
use coordproto::record::journal::{Head, Turn};
use coordproto::record::outcome::{End, Outcome};
use coordproto::wait::Reason;
use engine::election;
use engine::safe_default::OrSafeDefault;
use engine::slots::inbox::{Backlog, Front, Letter};
use engine::slots::ledger::Worked;
use engine::slots::table::Row;
use futures_util::future::{FutureExt, join, try_join_all};

use super::Shared;
use super::agent::Agent;
use super::announced::{self, BYTES_MAX, DELIVERIES_MAX, Read};
use super::attempts::Attempts;
use super::finish::{Removals, remove};
use super::rest::{Next, Rest, ended};
use super::skips::skipped;
use super::valve::{Flow, Valve};
use super::wake::Wake;
use crate::api::payload::SkipReason;
use crate::mail::channels;
use crate::plane::on;
use crate::seats::Seat;
use crate::support::race::unless;
use crate::turn::{Attempt, Journal, Pace, Place, Spent, Stop};

/// The loop of one held seat.
pub(super) struct Worker<'a> {
    shared: &'a Shared,
    seat: &'a Seat,
    wake: &'a Wake,
    backlog: Backlog,
    /// Set while the loop waits for an announcement.
    emptied: Option<Emptied>,
    removals: Removals,
    valve: Valve<'a>,
    pub(super) attempts: Attempts,
}

/// The holder has worked every delivery up to a revision.
struct Emptied {
    through: u64,
    /// How often the connection was lost before that read. Each loss may hide announcements.
    losses: u64,
}

impl<'a> Worker<'a> {
    pub(super) fn new(shared: &'a Shared, seat: &'a Seat, wake: &'a Wake) -> Worker<'a> {
        let (backlog, removals, attempts) = Default::default();
        Worker { shared, seat, wake, backlog, emptied: None, removals, valve: Valve::new(&shared.clock), attempts }
    }

    /// Runs turns until the seat ends.
    pub(super) async fn run(&mut self, agent: &impl Agent) {
        let (Shared { env, plane, waits, first_look, .. }, seat) = (self.shared, self.seat);
        let (mut rest, mut head) = (Rest::new(self.shared, seat, self.wake), None::<Row<Head>>);
        // The first message says that the seat listens.
        rest.until(Next::Announced).await;
        let (_covered, losses) = (self.wake.take(), plane.broadcast().losses());
        let empty_at = tokio::select! {
            empty_at = first_look.empty_at(env, plane, seat.handle()) => empty_at,
            () = self.wake.until_heard() => None,
            () = ended(seat) => None,
        };
        if let Some(through) = empty_at {
            self.emptied = Some(Emptied { through, losses });
            rest.until(Next::Announced).await;
        }
        // Get the permit before reading the inbox. The turn then includes deliveries that arrived during the wait.
        while let Some(permit) = rest.until_admitted().await {
            let mut journal = Journal::new(env, plane, waits, seat, &mut head);
            let stepped = Box::pin(self.step(agent, &mut journal, permit)).await;
            self.valve.end();
            let removed = journal.removed.take();
            drop(journal);
            self.skip(removed.as_slice(), SkipReason::DeadLetter).await;
            waits.run(seat.handle(), Vec::new());
            rest.until(stepped.unwrap_or_else(|stop| self.wait_after(stop))).await;
        }
        self.removals.flush().await;
    }

    /// Reads the inbox, and runs one turn if something waits.
    async fn step(&mut self, agent: &impl Agent, journal: &mut Journal<'_>, permit: Place<'_>) -> Result<Next, Stop> {
        let (Shared { env, plane, waits, .. }, seat) = (self.shared, self.seat.handle());

        // 1. Read the oldest deliveries, keep those of the oldest one's conversation, and remove those that have an outcome.
        let losses = plane.broadcast().losses();
        let Read { front, is_first, worked, is_unpaused, room_under } = self.read(losses).await?;
        let Front { letters, is_all, through, .. } = front;
        let Some((mut letters, has_others)) = self.oldest_conversation(letters, worked).await? else {
            return Ok(Next::Read);
        };
        let is_all = is_all && !has_others;

        // 2. Go on from a journal, or choose the deliveries of a new turn.
        if let Some(turn) = journal.turn().cloned() {
            letters = self.letters_of(&turn).await?;
            if letters.is_empty() {
                journal.close(0).await?;
                return Ok(Next::Read);
            }
            journal.resume(turn).await?;
        }
        let Some(first) = letters.first() else {
            waits.clear(seat);
            return Ok(self.next(is_all.then_some(Emptied { through, losses })));
        };
        let last_begun = if is_first { 0 } else { self.attempts.last_begun(plane, seat).await? };
        if !journal.is_read() && (first.row.revision < last_begun || first.turn.is_some()) {
            // An earlier holder may have left a journal. The next step reads the inbox again, after the head.
            journal.read().await?;
            return Ok(Next::Read);
        }
        if let Some(turn) = first.turn.clone().filter(|_| journal.turn().is_none()) {
            return self.replay_together(journal, turn).await;
        }
        let (id, conversation) = (first.row.record.delivery.id.clone(), first.conversation.clone());
        let new = letters.iter().take_while(|letter| letter.turn.is_none());
        let new = channels::together(new.map(|letter| &letter.row.record.delivery));
        let count = journal.turn().map_or_else(|| self.attempts.together(&id, new), |_| letters.len());
        let is_last = is_all && count == letters.len() && journal.turn().is_none();
        let rows = letters.into_iter().take(count).map(|letter| (letter.row.record.delivery, letter.row.revision));
        let (deliveries, revisions): (Vec<Delivery>, Vec<u64>) = rows.unzip();

        // 3. Give up what would fail again, and drop an ask that no open channel allows.
        if let Some(error) = self.attempts.verdict(&id, journal.turn()) {
            self.give_up(journal, conversation, rows_of(seat, deliveries, revisions), &error).await?;
            return Ok(Next::Read);
        }
        if let Some(why) = Box::pin(channels::refusal(plane, seat, &deliveries[0])).await? {
            return Box::pin(self.refuse(journal, rows_of(seat, deliveries, revisions), why)).await;
        }

        // 4. Wait for the current company, and pass the valve. Run the turn, and count it as failed in case it ends this process.
        let is_current = journal.turn().is_none() && self.shared.runtime.confirmed().now_or_never().is_some();
        let Some(()) = unless(ended(self.seat), self.shared.runtime.confirmed()).await else { return Ok(Next::Read) };
        journal.is_held()?;
        let cap = self.shared.runtime.current().and_then(|applied| applied.company.agent(seat).wakes_per_second);
        if let Some(cap) = cap {
            let flow = unless(ended(self.seat), Box::pin(self.valve.pass(plane, seat, cap)));
            let Some(flow) = flow.await.transpose()? else { return Ok(Next::Read) };
            if let Flow::Closed(wait) = flow {
                return Ok(Next::Window(wait));
            }
        }
        let pace = Pace::new(plane.bursts().clone(), Some(permit), is_first, is_last);
        if is_unpaused && is_current && cap.is_none() {
            pace.saw_no_pause(room_under);
        }
        let ended = self.counted_attempt(agent, conversation.as_ref(), &deliveries, journal, &pace).await?;

        // 5. Store the outcome and remove the deliveries, or keep them for the next attempt.
        match ended {
            Ok(mut outcome) => {
                outcome.conversation = conversation;
                self.attempts.end(&mut outcome);
                let rows = rows_of(seat, deliveries, revisions);
                self.forget(&rows);
                // A journal is closed only after its deliveries have left.
                let later = pace.is_in_burst() && journal.turn().is_none();
                self.removals.finish(env, plane, rows, outcome, later).await;
                waits.clear(seat);
                journal.close(count).await?;
                Ok(self.next(is_last.then_some(Emptied { through, losses })))
            }
            Err(stop) => {
                if is_first && matches!(stop, Stop::Failed { .. } | Stop::Refused(_)) {
                    self.attempts.begin_beside(self.shared, seat, &id, Pace::at_once().mark()).await;
                }
                // Deliveries that share a journal stay together: their tools ran for all of them.
                let separable = if journal.turn().is_some() { 1 } else { deliveries.len() };
                self.attempts.stop(env, plane, &id, separable, &stop).await;
                Err(stop)
            }
        }
    }

    /// One attempt, counted as failed before it or beside it. The error says that it was not counted, and did not run.
    async fn counted_attempt(
        &mut self,
        agent: &impl Agent,
        conversation: Option<&ConversationKey>,
        deliveries: &[Delivery],
        journal: &mut Journal<'_>,
        pace: &Pace<'_>,
    ) -> Result<Result<Outcome, Stop>, Error> {
        let (Shared { env, plane, waits, .. }, held) = (self.shared, self.seat);
        let (seat, id, mut spent) = (held.handle(), &deliveries[0].id, Spent::default());
        let attempt = async {
            waits.run(seat, deliveries.iter().map(|delivery| delivery.id.clone()).collect());
            let ended = match held.state().is_open() {
                true => {
                    agent
                        .attempt(Attempt { seat: held, conversation, deliveries, journal, spent: &mut spent, pace })
                        .await
                }
                false => Err(Stop::Waits(Reason::Seat, "the seat was held back".to_owned())),
            };
            // Another seat may run while this one records its turn.
            pace.end();
            ended
        };
        let ended = if pace.is_urgent() {
            self.attempts.begin(env, plane, seat, id).await?;
            attempt.await
        } else {
            join(self.attempts.begin_beside(self.shared, seat, id, pace.mark()), attempt).await.1
        };
        self.attempts.waste(id, spent.estimated);
        Ok(ended)
    }

    /// The oldest deliveries.
    async fn read(&mut self, losses: u64) -> Result<Read, Error> {
        let (plane, seat, heard) = (&self.shared.plane, self.seat.handle(), self.wake.take());
        if let Some(emptied) = self.emptied.take().filter(|emptied| emptied.losses == losses)
            && let Some(read) = announced::read(self.shared, seat, emptied.through, heard).await?
        {
            return Ok(read);
        }
        self.removals.flush().await;
        let front = on!(plane, store => store.inbox().front(seat, &mut self.backlog, DELIVERIES_MAX, BYTES_MAX).await);
        Ok(Read { front: front?, is_first: false, worked: None, is_unpaused: false, room_under: None })
    }

    fn next(&mut self, emptied: Option<Emptied>) -> Next {
        self.emptied = emptied;
        if self.emptied.is_some() { Next::Announced } else { Next::Read }
    }

    /// Says why the seat's deliveries wait, and until when.
    fn wait_after(&self, stop: Stop) -> Next {
        let (seat, waits) = (self.seat.handle(), &self.shared.waits);
        match stop {
            Stop::Waits(Reason::Store, error) => {
                tracing::warn!(seat, error, "inbox_unavailable");
                waits.set(seat, Reason::Store, &error);
                Next::Retry
            }
            Stop::Waits(reason, why) => {
                tracing::debug!(seat, why, "delivery_deferred");
                waits.set(seat, reason, &why);
                Next::Retry
            }
            Stop::NoBudget(refused) => {
                let (scope, window) = (&refused.scope, &refused.refusal.window);
                tracing::info!(seat, %scope, window = %window.label, until = %window.end, "seat_without_budget");
                let whose = if matches!(scope, coordproto::record::budget::Scope::Org) { "company" } else { "seat" };
                waits.set(seat, Reason::Budget, &format!("the {whose}'s budget is spent until {:.0}", window.end));
                Next::Budget(refused)
            }
            Stop::Failed { error, is_charged } => {
                waits.set(seat, Reason::Failure, &error);
                self.attempts.charged_wait().filter(|_| is_charged).map_or(Next::Retry, Next::After)
            }
            Stop::Refused(_) | Stop::Overtaken => Next::Read,
            // The seat's end follows, and drops this loop, unless the fleet's fencing counters went back.
            Stop::Fenced => {
                if !self.seat.is_fenced() {
                    waits.set(seat, Reason::Seat, "a holder with a higher fencing token wrote the seat's records");
                }
                Next::Retry
            }
        }
    }

    /// The unworked deliveries of the oldest one's conversation, and whether others wait. `None` if one of those may now be the oldest.
    async fn oldest_conversation(
        &mut self,
        mut letters: Vec<Letter<Waiting>>,
        worked: Option<Worked>,
    ) -> Result<Option<(Vec<Letter<Waiting>>, bool)>, Error> {
        let (all, oldest) = (letters.len(), letters.first().and_then(|oldest| oldest.conversation.clone()));
        letters.retain(|letter| letter.conversation == oldest);
        let own = letters.len();
        let open = self.without_worked(letters, worked).await?;
        Ok((own == all || open.len() == own).then_some((open, own < all)))
    }

    /// Removes the deliveries that the ledger knows, and returns the others. `worked` is its answer, if it was asked.
    async fn without_worked(
        &mut self,
        letters: Vec<Letter<Waiting>>,
        worked: Option<Worked>,
    ) -> Result<Vec<Letter<Waiting>>, Error> {
        let (plane, seat) = (&self.shared.plane, self.seat.handle());
        let ids: Vec<&str> = letters.iter().map(|letter| &*letter.row.record.delivery.id).collect();
        let worked = match worked {
            Some(worked) => worked,
            None => {
                let worked = async { on!(plane, store => store.ledger().worked(seat, &ids).await) };
                election::wait(&self.shared.env, worked).await.or_safe_default()?
            }
        };
        let (worked, open): (Vec<_>, Vec<_>) =
            letters.into_iter().partition(|letter| worked.contains(&letter.row.record.delivery.id));
        let worked: Vec<Row<Waiting>> = worked.into_iter().map(|letter| letter.row).collect();
        remove(&self.shared.env, plane, &worked).await?;
        self.forget(&worked);
        let worked: Vec<Waiting> = worked.into_iter().map(|row| row.record).collect();
        self.skip(&worked, SkipReason::Worked).await;
        Ok(open)
    }

    /// Records that these deliveries have left the inbox without a turn.
    async fn skip(&self, removed: &[Waiting], reason: SkipReason) {
        if let Some(skips) = self.shared.skips.as_ref().filter(|_| !removed.is_empty()) {
            Box::pin(skips.record(removed.iter().map(|one| skipped(&one.seat, &one.delivery, reason)).collect())).await;
        }
    }

    /// The deliveries of a journal that still wait.
    async fn letters_of(&mut self, turn: &Turn) -> Result<Vec<Letter<Waiting>>, Error> {
        let (plane, seat) = (&self.shared.plane, self.seat.handle());
        let read = turn.deliveries.iter().map(|id| {
            election::confirm_absence(
                move || async move { on!(plane, store => store.inbox().delivery(seat, id).await) },
            )
        });
        let letters = try_join_all(read).await?.into_iter().flatten().collect();
        self.without_worked(letters, None).await
    }

    /// Reopens the journal of a replayed dead letter, with the other deliveries of its turn.
    async fn replay_together(&mut self, journal: &mut Journal<'_>, mut turn: Turn) -> Result<Next, Stop> {
        for id in &turn.deliveries {
            on!(&self.shared.plane, store => store.inbox().replay(self.seat.handle(), id).await)?;
        }
        self.attempts = Attempts::default();
        turn.forget_interruptions();
        journal.resume(turn).await?;
        Ok(Next::Read)
    }

    /// Makes dead letters of a turn's deliveries. Its journal stays with them.
    async fn give_up(
        &mut self,
        journal: &mut Journal<'_>,
        conversation: Option<ConversationKey>,
        rows: Vec<Row<Waiting>>,
        error: &str,
    ) -> Result<(), Stop> {
        let (Shared { env, plane, waits, .. }, seat) = (self.shared, self.seat.handle());
        let mut outcome = journal.outcome(End::DeadLetter, env.wall());
        outcome.set_error(error);
        outcome.conversation = conversation;
        self.attempts.add_waste(&mut outcome);
        // The first one has the count of failures, so it leaves last.
        for row in rows.iter().rev() {
            channels::settle(env, plane, seat, &row.record.delivery, Some(&outcome)).await?;
            on!(plane, store => store.inbox().give_up_turn(row, &outcome, journal.turn()).await)?;
            self.backlog.forget(&row.record.delivery.id);
            tracing::error!(seat, id = row.record.delivery.id, error, "delivery_given_up");
        }
        self.attempts.give_up();
        waits.clear(seat);
        journal.park().await
    }

    /// Ends an ask without a turn.
    async fn refuse(&mut self, journal: &mut Journal<'_>, rows: Vec<Row<Waiting>>, why: &str) -> Result<Next, Stop> {
        let (Shared { env, plane, waits, .. }, seat, count) = (self.shared, self.seat.handle(), rows.len());
        tracing::warn!(seat, id = rows[0].record.delivery.id, why, "ask_dropped");
        let mut outcome = journal.outcome(End::Dropped, env.wall());
        outcome.set_error(why);
        self.attempts.end(&mut outcome);
        self.forget(&rows);
        let refused: Vec<Waiting> = rows.iter().map(|row| row.record.clone()).collect();
        self.removals.finish(env, plane, rows, outcome, false).await;
        self.skip(&refused, SkipReason::NoChannel).await;
        waits.clear(seat);
        journal.close(count).await?;
        Ok(Next::Read)
    }

    fn forget(&mut self, rows: &[Row<Waiting>]) {
        rows.iter().for_each(|row| self.backlog.forget(&row.record.delivery.id));
    }
}

fn rows_of(seat: &str, deliveries: Vec<Delivery>, revisions: Vec<u64>) -> Vec<Row<Waiting>> {
    let row = |(delivery, revision)| Row { record: Waiting { seat: seat.to_owned(), delivery }, revision };
    deliveries.into_iter().zip(revisions).map(row).collect()
}
