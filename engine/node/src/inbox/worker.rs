//! The way of a delivery, from its seat's inbox to its outcome. [`Worker::step`] has it from top to bottom.
//!
//! `docs/internals/delivery.md` draws it. Uses [`crate::turn`] and [`crate::brake`]. Tests: `inbox/tests.rs`.

use std::panic::AssertUnwindSafe;

use coordproto::answer::Error;
use coordproto::record::delivery::{Delivery, Waiting};
use coordproto::record::journal::{Head, Turn};
use coordproto::record::outcome::{End, Outcome};
use coordproto::wait::Reason;
use engine::safe_default::OrSafeDefault;
use engine::slots::inbox::{Backlog, Front, Letter};
use engine::slots::ledger::Worked;
use engine::slots::table::Row;
use engine::tasks;
use futures_util::future::{FutureExt, try_join_all};
use tokio::sync::{Notify, SemaphorePermit, oneshot};

use super::attempts::Attempts;
use super::rest::{Next, Rest, ended};
use super::{Retry, Shared};
use crate::activity::Activity;
use crate::brake::Brakes;
use crate::plane::{Plane, on};
use crate::seats::Seat;
use crate::turn::{Journal, Spent, Stop, Turns};

/// The most deliveries of one turn, and the most bytes of their records. One delivery may have more.
const DELIVERIES_MAX: usize = 32;
const BYTES_MAX: usize = 256 << 10;

/// What runs the turns of a seat.
pub(crate) trait Agent {
    /// One attempt at a turn with these deliveries.
    async fn attempt(
        &self,
        seat: &Seat,
        deliveries: &[Delivery],
        journal: &mut Journal<'_>,
        spent: &mut Spent,
    ) -> Result<Outcome, Stop>;
}

/// The loop of one held seat.
pub(super) struct Worker<'a> {
    shared: &'a Shared,
    seat: &'a Seat,
    backlog: Backlog,
    pub(super) attempts: Attempts,
}

impl<'a> Worker<'a> {
    pub(super) fn new(shared: &'a Shared, seat: &'a Seat) -> Worker<'a> {
        Worker { shared, seat, backlog: Backlog::default(), attempts: Attempts::default() }
    }

    /// Runs turns until the seat ends.
    pub(super) async fn run(&mut self, agent: &impl Agent, wake: &Notify) {
        let (Shared { env, plane, waits, .. }, seat) = (self.shared, self.seat);
        let (mut rest, mut head) = (Rest::new(self.shared, seat, wake), None::<Row<Head>>);
        // Get the permit before reading the inbox. The turn then includes deliveries that arrived during the wait.
        while let Some(permit) = rest.until_admitted().await {
            let mut journal = Journal::new(env, plane, waits, seat, &mut head);
            let stepped = Box::pin(self.step(agent, &mut journal, permit)).await;
            drop(journal);
            waits.run(seat.handle(), Vec::new());
            rest.until(stepped.unwrap_or_else(|stop| self.wait_after(stop))).await;
        }
    }

    /// Reads the inbox, and runs one turn if something waits.
    async fn step(
        &mut self,
        agent: &impl Agent,
        journal: &mut Journal<'_>,
        permit: SemaphorePermit<'_>,
    ) -> Result<Next, Stop> {
        let (Shared { env, plane, waits, .. }, seat) = (self.shared, self.seat.handle());

        // 1. Read the oldest deliveries, and remove those that have an outcome.
        let front = on!(plane, store => store.inbox().front(seat, &mut self.backlog, DELIVERIES_MAX, BYTES_MAX).await);
        let Front { letters, is_all, .. } = front?;
        let mut letters = self.without_worked(letters).await?;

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
            return Ok(if is_all { Next::Announced } else { Next::Read });
        };
        let last_begun = self.attempts.last_begun(plane, seat).await?;
        if !journal.is_read() && (first.row.revision < last_begun || first.turn.is_some()) {
            // An earlier holder may have left a journal. The next step reads the inbox again, after the head.
            journal.read().await?;
            return Ok(Next::Read);
        }
        if let Some(turn) = first.turn.clone().filter(|_| journal.turn().is_none()) {
            return self.replay_together(journal, turn).await;
        }
        let id = first.row.record.delivery.id.clone();
        let new = letters.iter().take_while(|letter| letter.turn.is_none()).count();
        let count = journal.turn().map_or_else(|| self.attempts.together(&id, new), |_| letters.len());
        let is_last = is_all && count == letters.len() && journal.turn().is_none();
        let rows = letters.into_iter().take(count).map(|letter| (letter.row.record.delivery, letter.row.revision));
        let (deliveries, revisions): (Vec<Delivery>, Vec<u64>) = rows.unzip();

        // 3. Give up what would fail again.
        if let Some(error) = self.attempts.verdict(&id, journal.turn()) {
            self.give_up(journal, rows_of(seat, deliveries, revisions), &error).await?;
            return Ok(Next::Read);
        }

        // 4. Wait for the current company, and count the attempt as failed in case it ends this process. Then run the turn.
        tokio::select! {
            () = self.shared.runtime.confirmed() => journal.is_held()?,
            () = ended(self.seat) => return Ok(Next::Read),
        }
        self.attempts.begin(env, plane, &id).await?;
        waits.run(seat, deliveries.iter().map(|delivery| delivery.id.clone()).collect());
        let mut spent = Spent::default();
        let ended = match self.seat.state().is_open() {
            true => agent.attempt(self.seat, &deliveries, journal, &mut spent).await,
            false => Err(Stop::Waits(Reason::Seat, "the seat was held back".to_owned())),
        };
        // Another seat may run while this one records its turn.
        drop(permit);
        self.attempts.waste(&id, spent.estimated);

        // 5. Store the outcome and remove the deliveries, or keep them for the next attempt.
        match ended {
            Ok(mut outcome) => {
                self.attempts.end(&mut outcome);
                self.finish(rows_of(seat, deliveries, revisions), outcome).await;
                waits.clear(seat);
                journal.close(count).await?;
                Ok(if is_last { Next::Announced } else { Next::Read })
            }
            Err(stop) => {
                // Deliveries that share a journal stay together: their tools ran for all of them.
                let separable = if journal.turn().is_some() { 1 } else { deliveries.len() };
                self.attempts.stop(env, plane, &id, separable, &stop).await;
                Err(stop)
            }
        }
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

    /// Removes the deliveries that the ledger knows, and returns the others.
    async fn without_worked(&mut self, letters: Vec<Letter<Waiting>>) -> Result<Vec<Letter<Waiting>>, Error> {
        let (plane, seat) = (&self.shared.plane, self.seat.handle());
        let ids: Vec<&str> = letters.iter().map(|letter| &*letter.row.record.delivery.id).collect();
        let worked: Worked = on!(plane, store => store.ledger().worked(seat, &ids).await).or_safe_default()?;
        let (worked, open): (Vec<_>, Vec<_>) =
            letters.into_iter().partition(|letter| worked.contains(&letter.row.record.delivery.id));
        let worked: Vec<Row<Waiting>> = worked.into_iter().map(|letter| letter.row).collect();
        remove(plane, &worked).await?;
        self.forget(&worked);
        Ok(open)
    }

    /// The deliveries of a journal that still wait.
    async fn letters_of(&mut self, turn: &Turn) -> Result<Vec<Letter<Waiting>>, Error> {
        let (plane, seat) = (&self.shared.plane, self.seat.handle());
        let read =
            turn.deliveries.iter().map(|id| async move { on!(plane, store => store.inbox().delivery(seat, id).await) });
        let letters = try_join_all(read).await?.into_iter().flatten().collect();
        self.without_worked(letters).await
    }

    /// Reopens the journal of a replayed dead letter, with the other deliveries of its turn.
    async fn replay_together(&mut self, journal: &mut Journal<'_>, mut turn: Turn) -> Result<Next, Stop> {
        for id in &turn.deliveries {
            on!(&self.shared.plane, store => store.inbox().replay(self.seat.handle(), id).await)?;
        }
        (self.attempts, turn.interrupted) = (Attempts::default(), 0);
        journal.resume(turn).await?;
        Ok(Next::Read)
    }

    /// Makes dead letters of a turn's deliveries. Its journal stays with them.
    async fn give_up(&mut self, journal: &mut Journal<'_>, rows: Vec<Row<Waiting>>, error: &str) -> Result<(), Stop> {
        let (Shared { env, plane, waits, .. }, seat) = (self.shared, self.seat.handle());
        let mut outcome = journal.outcome(End::DeadLetter, env.wall());
        outcome.set_error(error);
        self.attempts.add_waste(&mut outcome);
        // The first one has the count of failures, so it leaves last.
        for row in rows.iter().rev() {
            on!(plane, store => store.inbox().give_up_turn(row, &outcome, journal.turn()).await)?;
            self.backlog.forget(&row.record.delivery.id);
            tracing::error!(seat, id = row.record.delivery.id, error, "delivery_given_up");
        }
        self.attempts.give_up();
        waits.clear(seat);
        journal.park().await
    }

    /// Stores the outcome, then removes the deliveries. It goes on if the node loses the seat: they must not run again.
    async fn finish(&mut self, rows: Vec<Row<Waiting>>, outcome: Outcome) {
        self.forget(&rows);
        let (env, plane, seat) = (self.shared.env.clone(), self.shared.plane.clone(), self.seat.handle().to_owned());
        let (stored, until_stored) = oneshot::channel::<()>();
        tasks::detach(async move {
            let mut retry = Retry::default();
            while let Err(error) = conclude(&plane, &rows, &outcome).await {
                tracing::warn!(seat, %error, "turn_not_recorded");
                retry.wait(&env).await;
            }
            drop(stored);
        });
        let _ended = until_stored.await;
    }

    fn forget(&mut self, rows: &[Row<Waiting>]) {
        rows.iter().for_each(|row| self.backlog.forget(&row.record.delivery.id));
    }
}

async fn conclude(plane: &Plane, rows: &[Row<Waiting>], outcome: &Outcome) -> Result<(), Error> {
    let record = rows.iter().map(|Row { record, .. }| async move {
        on!(plane, store => store.ledger().conclude(&record.seat, &record.delivery.id, outcome).await)
    });
    try_join_all(record).await?;
    remove(plane, rows).await
}

async fn remove(plane: &Plane, rows: &[Row<Waiting>]) -> Result<(), Error> {
    let remove = rows.iter().map(|row| async move { on!(plane, store => store.inbox().remove(row).await) });
    try_join_all(remove).await.map(drop)
}

fn rows_of(seat: &str, deliveries: Vec<Delivery>, revisions: Vec<u64>) -> Vec<Row<Waiting>> {
    let row = |(delivery, revision)| Row { record: Waiting { seat: seat.to_owned(), delivery }, revision };
    deliveries.into_iter().zip(revisions).map(row).collect()
}

/// The agents of a node: a turn runs under the crash brake, and counts as the node's activity.
#[derive(Clone)]
pub(crate) struct Agents {
    pub(crate) turns: Turns,
    pub(crate) brakes: Brakes,
    pub(crate) activity: Activity,
}

impl Agent for Agents {
    async fn attempt(
        &self,
        seat: &Seat,
        deliveries: &[Delivery],
        journal: &mut Journal<'_>,
        spent: &mut Spent,
    ) -> Result<Outcome, Stop> {
        let _running = self.activity.turn();
        let working = self.brakes.begin(seat.handle()).await;
        let turn = AssertUnwindSafe(self.turns.attempt(seat, deliveries, journal, spent)).catch_unwind().await;
        drop(working);
        let ended =
            turn.unwrap_or_else(|_| Err(Stop::Failed { error: "the turn panicked".to_owned(), is_charged: false }));
        if matches!(ended, Ok(_) | Err(Stop::Failed { .. } | Stop::Refused(_))) {
            self.brakes.clear(seat.handle()).await;
        }
        ended
    }
}
