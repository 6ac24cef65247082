//! The journal of one turn, as its holder reads and writes it. `docs/internals/delivery.md` has the protocol.
//!
//! Uses the slot `inbox`. Tests: `turn/tests/journal.rs` and `inbox/tests/journal.rs`.

mod head;

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::channels::tool;
use crewlet_state::observe::waits::Waits;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::failover::{self, confirm_absence};
use engine::slots::table::Row;
use futures_util::future::{try_join, try_join_all};
use jiff::Timestamp;
use nodeproto::record::delivery::{Delivery, Waiting};
use nodeproto::record::journal::{self, Entry, Turn};
use nodeproto::record::outcome::{End, Outcome};
use nodeproto::wait::Reason;

pub(crate) use self::head::SharedHead;
use super::AttemptStop;
use crate::seats::Seat;

/// The turn of a delivery's dead letter, and its record in the inbox.
type DeadLetterTurn = (Option<Turn>, Option<Row<Waiting>>);

/// The journal of a conversation, during one attempt.
pub struct TurnJournal<'a> {
    env: &'a Env,
    fleet_store: &'a FleetStore,
    waits: &'a Waits,
    seat: &'a Seat,
    head: &'a SharedHead,
    /// How often the holder had read the head before it read the deliveries.
    reads: u64,
    turn: Option<Turn>,
    entries: Vec<Entry>,
    /// The delivery that [`TurnJournal::open`] removed, because it repeats a dead letter.
    pub removed: Option<Waiting>,
}

impl<'a> TurnJournal<'a> {
    pub fn new(
        env: &'a Env,
        fleet_store: &'a FleetStore,
        waits: &'a Waits,
        seat: &'a Seat,
        head: &'a SharedHead,
    ) -> TurnJournal<'a> {
        let reads = head.known.lock().reads;
        TurnJournal { env, fleet_store, waits, seat, head, reads, turn: None, entries: Vec::new(), removed: None }
    }

    /// The journal of another conversation from the same read of the inbox.
    pub fn sibling(&self) -> TurnJournal<'a> {
        TurnJournal { turn: None, entries: Vec::new(), removed: None, ..*self }
    }

    /// The turn that has not ended.
    pub fn turn(&self) -> Option<&Turn> {
        self.turn.as_ref()
    }

    /// Takes the open turn that has one of these deliveries, if the head was read.
    pub fn find<'d>(&mut self, deliveries: impl IntoIterator<Item = &'d Delivery>) {
        let known = self.head.known.lock();
        let head = known.head.as_ref().filter(|_| known.reads == self.reads);
        let turn = deliveries.into_iter().find_map(|delivery| head?.record.turn_with(&delivery.id)).cloned();
        drop(known);
        self.attach(turn);
    }

    fn attach(&mut self, turn: Option<Turn>) {
        let attached = &mut self.head.known.lock().attached;
        if let Some(own) = self.turn().and_then(|turn| attached.iter().position(|id| *id == turn.id)) {
            attached.swap_remove(own);
        }
        attached.extend(turn.as_ref().map(|turn| turn.id.clone()));
        self.turn = turn;
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The outcome of the turn if it ends now.
    pub fn outcome(&self, end: End, at: Timestamp) -> Outcome {
        let mut outcome = journal::outcome(self.turn(), &self.entries, end, at);
        outcome.follows = tool::follows(&self.entries);
        outcome
    }

    /// Since when the seat's deliveries wait for this reason.
    pub(super) fn waits_since(&self, reason: Reason) -> Option<Timestamp> {
        self.waits.of(self.seat.handle()).filter(|wait| wait.reason == reason).map(|wait| wait.since)
    }

    /// Whether the holder knew the head before it read the deliveries.
    pub fn is_read(&self) -> bool {
        let known = self.head.known.lock();
        known.head.is_some() && known.reads == self.reads
    }

    /// Stops a holder that has seen the token of a later one.
    pub fn is_held(&self) -> Result<(), AttemptStop> {
        let is_lost = self.head.known.lock().head.as_ref().is_some_and(|head| head.record.token > self.seat.token());
        if is_lost { Err(AttemptStop::Fenced) } else { Ok(()) }
    }

    /// Goes on with a turn: reads its entries, and writes this holder's token.
    pub async fn resume(&mut self, mut turn: Turn) -> Result<(), AttemptStop> {
        self.entries = self.fleet_store.inbox().entries(self.seat.handle(), &turn.id).await?;
        if !self.is_read() {
            return Err(AttemptStop::Overtaken);
        }
        if !self.head.known.lock().inherited.remove(&turn.id) && self.turn() == Some(&turn) {
            return Ok(());
        }
        turn.take_over(&self.entries);
        self.store(turn).await
    }

    /// The open turns without a running attempt.
    pub fn unattended(&self) -> Vec<Turn> {
        let known = self.head.known.lock();
        known.turns().filter(|turn| !known.attached.contains(&turn.id)).cloned().collect()
    }

    /// Ends each of these turns whose deliveries have all left the inbox: its node died then, or an operator dropped them.
    pub(crate) async fn close_abandoned(&self, turns: Vec<Turn>) -> Result<(), AttemptStop> {
        for turn in turns {
            if self.letters_of(&turn).await?.is_empty() && self.unattended().contains(&turn) {
                let mut abandoned = self.sibling();
                abandoned.attach(Some(turn));
                abandoned.close(0).await?;
            }
        }
        Ok(())
    }

    /// The deliveries of a turn that still wait.
    pub(crate) async fn letters_of(&self, turn: &Turn) -> Result<Vec<Row<Waiting>>, Error> {
        let fleet_store = self.fleet_store;
        let seat = self.seat.handle();
        let read = turn
            .deliveries
            .iter()
            .map(|id| confirm_absence(move || async move { fleet_store.inbox().delivery(seat, id).await }));
        Ok(try_join_all(read).await?.into_iter().flatten().collect())
    }

    /// Opens the journal before a turn's first call.
    pub(super) async fn open(&mut self, deliveries: &[Delivery]) -> Result<(), AttemptStop> {
        let turn = Turn::of(self.env.random(), self.seat.handle(), deliveries);
        let was_read = self.is_read();
        if !was_read {
            self.read().await?;
            self.find(deliveries);
            if self.turn.is_some() {
                return Err(AttemptStop::Overtaken);
            }
            self.close_abandoned(self.unattended()).await?;
        }
        let seat = self.seat.handle();
        let ids = Vec::from_iter(turn.deliveries.iter().map(String::as_str));
        // The read before the turn may have failed open, or a deposed leader may have answered it.
        let worked = || async { self.fleet_store.ledger().worked_by_quorum(seat, &ids).await };
        let (worked, places) = self.until_answered(|| try_join(worked(), self.places(&turn.deliveries))).await?;
        for (id, (dead, waiting)) in ids.iter().zip(places) {
            // A drop does not stop a running turn.
            let is_repeat = worked
                .records()
                .get(*id)
                .is_some_and(|record| waiting.is_some() || record.detail != End::Dropped.name());
            match waiting {
                _ if is_repeat => return Err(AttemptStop::Overtaken),
                // An earlier holder has worked the inbox since this one read it.
                None if !was_read => return Err(AttemptStop::Overtaken),
                Some(replayed) if replayed.record.turn.is_some() => return Err(AttemptStop::Overtaken),
                // A sender repeated a dead letter whose tools ran. Only its replay goes on with it.
                Some(repeated) if dead.is_some() => {
                    self.fleet_store.inbox().remove(&repeated).await?;
                    self.removed = Some(repeated.record);
                    return Err(AttemptStop::Overtaken);
                }
                None | Some(_) => {}
            }
        }
        self.store(turn).await
    }

    /// Marks the next call as begun. The call may start once this returns.
    pub(super) async fn begin_call(&mut self) -> Result<(), AttemptStop> {
        let mut turn = self.turn().ok_or(AttemptStop::Overtaken)?.clone();
        turn.begun = turn.begun.max(Some(self.entries.len() as u64));
        self.store(turn).await
    }

    /// Adds an entry. One that an earlier holder stored at its position comes first. Without a journal it stores nothing.
    pub(super) async fn add(&mut self, mut entry: Entry) -> Result<(), AttemptStop> {
        if let Some(Turn { id, .. }) = self.turn() {
            let seat = self.seat.handle();
            let position = self.entries.len();
            loop {
                let add = || async { self.fleet_store.inbox().add_entry(seat, id, position, &entry).await };
                match self.until_answered(add).await {
                    Ok(earlier) => {
                        entry = earlier.unwrap_or(entry);
                        break;
                    }
                    Err(_) if entry.shorten() => {}
                    Err(error) => {
                        return Err(AttemptStop::Refused(format!("the model's answer is too large: {error}")));
                    }
                }
            }
        }
        self.entries.push(entry);
        self.waits.clear(self.seat.handle());
        Ok(())
    }

    /// Ends the journal, after its deliveries have left the inbox. This holder has stored the outcomes of `concluded`.
    pub async fn close(&mut self, concluded: usize) -> Result<(), AttemptStop> {
        let Some(Turn { id, deliveries, .. }) = self.turn().cloned() else { return Ok(()) };
        if concluded < deliveries.len() {
            // An interrupted attempt may have made dead letters of the others.
            let needs = |(dead, waiting): &DeadLetterTurn| {
                dead.iter().chain(waiting.iter().flat_map(|waiting| &waiting.record.turn)).any(|turn| turn.id == id)
            };
            if self.places(&deliveries).await?.iter().any(needs) {
                return self.park().await;
            }
        }
        // The head goes first: a new holder that took the journal needs the entries.
        self.write(|head| {
            head.set_turn(&id, None);
            head.set_ended(&id, true);
        })
        .await?;
        self.attach(None);
        let seat = self.seat.handle();
        // One purge with a wildcard would be cheaper, but a member cannot count what that has removed from its files.
        let remove = || async { self.fleet_store.inbox().remove_entries(seat, &id).await };
        self.until_answered(remove).await?;
        if let Some(head) = &mut self.head.known.lock().head {
            head.record.set_ended(&id, false);
        }
        Ok(())
    }

    /// Ends the journal and keeps its entries, for a replay of its dead letters.
    pub(crate) async fn park(&mut self) -> Result<(), AttemptStop> {
        if let Some(turn) = self.turn() {
            self.write(|head| head.set_turn(&turn.id, None)).await?;
        }
        self.attach(None);
        Ok(())
    }

    async fn store(&mut self, turn: Turn) -> Result<(), AttemptStop> {
        self.attach(Some(turn.clone()));
        self.write(|head| head.set_turn(&turn.id.clone(), Some(turn))).await
    }

    /// Where these deliveries are. A replay stores the delivery before it deletes the dead letter, so this order sees one.
    async fn places(&self, ids: &[String]) -> Result<Vec<DeadLetterTurn>, Error> {
        let fleet_store = self.fleet_store;
        let seat = self.seat.handle();
        let place = ids.iter().map(|id| async move {
            let dead = fleet_store.inbox().dead_letter(seat, id).await?;
            Ok((dead.and_then(|dead| dead.record.turn), fleet_store.inbox().delivery(seat, id).await?))
        });
        try_join_all(place).await
    }

    /// Repeats a write until the store has answered, so that no paid answer and no result is lost. The fence cuts it off.
    pub(super) async fn until_answered<T, F: Future<Output = Result<T, Error>>>(
        &self,
        write: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut retry = Backoff::default();
        loop {
            match failover::wait_for_successor(self.env, write()).await {
                Err(Error::Unknown(unknown)) => {
                    tracing::warn!(seat = self.seat.handle(), error = %unknown, "turn_not_recorded");
                    self.waits.set(self.seat.handle(), Reason::Store, &unknown.to_string());
                }
                answered => return answered,
            }
            retry.wait(self.env).await;
        }
    }
}

impl Drop for TurnJournal<'_> {
    fn drop(&mut self) {
        self.attach(None);
    }
}
