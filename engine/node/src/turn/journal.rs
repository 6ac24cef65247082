//! The journal of a seat's turn, as its holder reads and writes it. `docs/internals/delivery.md` has the protocol.
//!
//! Uses the slot `inbox`. Tests: `turn/tests/journal.rs` and `inbox/tests/journal.rs`.

use coordproto::answer::Error;
use coordproto::record::delivery::{Delivery, Waiting};
use coordproto::record::journal::{self, Entry, Head, Turn};
use coordproto::record::outcome::{End, Outcome};
use coordproto::wait::Reason;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::inbox::Letter;
use engine::slots::table::Row;
use futures_util::future::{try_join, try_join_all};
use jiff::Timestamp;

use super::Stop;
use crate::mail::channels::tool;
use crate::observe::waits::Waits;
use crate::plane::{Plane, on};
use crate::seats::Seat;

/// The turn of a delivery's dead letter, and its record in the inbox.
type Place = (Option<Turn>, Option<Letter<Waiting>>);

/// The journal of a held seat, during one attempt.
pub(crate) struct Journal<'a> {
    env: &'a Env,
    plane: &'a Plane,
    waits: &'a Waits,
    seat: &'a Seat,
    /// The head as this holder knows it, across attempts. `None` until it is read.
    head: &'a mut Option<Row<Head>>,
    entries: Vec<Entry>,
    /// The delivery that [`Journal::open`] removed, because it repeats a dead letter.
    pub(crate) removed: Option<Waiting>,
}

impl<'a> Journal<'a> {
    pub(crate) fn new(
        env: &'a Env,
        plane: &'a Plane,
        waits: &'a Waits,
        seat: &'a Seat,
        head: &'a mut Option<Row<Head>>,
    ) -> Journal<'a> {
        Journal { env, plane, waits, seat, head, entries: Vec::new(), removed: None }
    }

    /// The turn that has not ended.
    pub(crate) fn turn(&self) -> Option<&Turn> {
        self.head.as_ref()?.record.turn.as_ref()
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The outcome of the turn if it ends now.
    pub(crate) fn outcome(&self, end: End, at: Timestamp) -> Outcome {
        let mut outcome = journal::outcome(self.turn(), &self.entries, end, at);
        outcome.follows = tool::follows(&self.entries);
        outcome
    }

    /// Since when the seat's deliveries wait for this reason.
    pub(super) fn waits_since(&self, reason: Reason) -> Option<Timestamp> {
        self.waits.of(self.seat.handle()).filter(|wait| wait.reason == reason).map(|wait| wait.since)
    }

    /// Whether the head was read.
    pub(crate) fn is_read(&self) -> bool {
        self.head.is_some()
    }

    /// Stops a holder that has seen the token of a later one.
    pub(crate) fn is_held(&self) -> Result<(), Stop> {
        let is_lost = self.head.as_ref().is_some_and(|head| head.record.token > self.seat.token());
        if is_lost { Err(Stop::Fenced) } else { Ok(()) }
    }

    /// Reads the head, and removes the entries that a dead process left.
    pub(crate) async fn read(&mut self) -> Result<(), Stop> {
        let seat = self.seat.handle();
        let head = on!(self.plane, store => store.inbox().journal(seat).await)?;
        if let Some(ended) = &head.record.ended {
            on!(self.plane, store => store.inbox().remove_entries(seat, ended).await)?;
        }
        *self.head = Some(head);
        Ok(())
    }

    /// Goes on with a turn: reads its entries, and writes this holder's token.
    pub(crate) async fn resume(&mut self, mut turn: Turn) -> Result<(), Stop> {
        self.entries = on!(self.plane, store => store.inbox().entries(self.seat.handle(), &turn.id).await)?;
        let is_own = self.head.as_ref().is_some_and(|head| head.record.token == self.seat.token());
        if is_own && self.turn() == Some(&turn) {
            return Ok(());
        }
        turn.take_over(&self.entries);
        self.write(Some(turn), None).await
    }

    /// Opens the journal before a turn's first call.
    pub(super) async fn open(&mut self, deliveries: &[Delivery]) -> Result<(), Stop> {
        let turn = Turn::of(self.env.random(), self.seat.handle(), deliveries);
        let was_read = self.is_read();
        if !was_read {
            self.read().await?;
            let earlier = self.turn().map(|turn| turn.deliveries.clone()).unwrap_or_default();
            if self.places(&earlier).await?.iter().any(|(_, waiting)| waiting.is_some()) {
                return Err(Stop::Overtaken);
            }
            self.close(0).await?;
        }
        let (seat, ids) = (self.seat.handle(), Vec::from_iter(turn.deliveries.iter().map(String::as_str)));
        // The read before the turn may have failed open, or a deposed leader may have answered it.
        let worked = || async { on!(self.plane, store => store.ledger().worked_by_quorum(seat, &ids).await) };
        let (worked, places) = self.until_answered(|| try_join(worked(), self.places(&turn.deliveries))).await?;
        for (id, (dead, waiting)) in ids.iter().zip(places) {
            // A drop does not stop a running turn.
            let is_repeat = worked
                .records()
                .get(*id)
                .is_some_and(|record| waiting.is_some() || record.detail != End::Dropped.name());
            match waiting {
                _ if is_repeat => return Err(Stop::Overtaken),
                // An earlier holder has worked the inbox since this one read it.
                None if !was_read => return Err(Stop::Overtaken),
                Some(replayed) if replayed.turn.is_some() => return Err(Stop::Overtaken),
                // A sender repeated a dead letter whose tools ran. Only its replay goes on with it.
                Some(repeated) if dead.is_some() => {
                    on!(self.plane, store => store.inbox().remove(&repeated.row).await)?;
                    self.removed = Some(repeated.row.record);
                    return Err(Stop::Overtaken);
                }
                None | Some(_) => {}
            }
        }
        self.write(Some(turn), None).await
    }

    /// Marks the next call as begun. The call may start once this returns.
    pub(super) async fn begin_call(&mut self) -> Result<(), Stop> {
        let mut turn = self.turn().ok_or(Stop::Overtaken)?.clone();
        turn.begun = turn.begun.max(Some(self.entries.len() as u64));
        self.write(Some(turn), None).await
    }

    /// Adds an entry. One that an earlier holder stored at its position comes first. Without a journal it stores nothing.
    pub(super) async fn add(&mut self, mut entry: Entry) -> Result<(), Stop> {
        if let Some(Turn { id, .. }) = self.turn() {
            let (seat, position) = (self.seat.handle(), self.entries.len());
            loop {
                let add =
                    || async { on!(self.plane, store => store.inbox().add_entry(seat, id, position, &entry).await) };
                match self.until_answered(add).await {
                    Ok(earlier) => {
                        entry = earlier.unwrap_or(entry);
                        break;
                    }
                    Err(_) if entry.shorten() => {}
                    Err(error) => return Err(Stop::Refused(format!("the model's answer is too large: {error}"))),
                }
            }
        }
        self.entries.push(entry);
        self.waits.clear(self.seat.handle());
        Ok(())
    }

    /// Ends the journal, after its deliveries have left the inbox. This holder has stored the outcomes of `concluded`.
    pub(crate) async fn close(&mut self, concluded: usize) -> Result<(), Stop> {
        let Some(Turn { id, deliveries, .. }) = self.turn().cloned() else { return Ok(()) };
        if concluded < deliveries.len() {
            // An interrupted attempt may have made dead letters of the others.
            let needs = |(dead, waiting): &Place| {
                dead.iter().chain(waiting.iter().flat_map(|waiting| &waiting.turn)).any(|turn| turn.id == id)
            };
            if self.places(&deliveries).await?.iter().any(needs) {
                return self.park().await;
            }
        }
        // The head goes first: a new holder that took the journal needs the entries.
        self.write(None, Some(id.clone())).await?;
        let (seat, closed) = (self.seat.handle(), self.head.as_ref().map_or(0, |head| head.revision));
        let remove =
            || async { on!(self.plane, store => store.inbox().remove_entries_before(seat, &id, closed).await) };
        Ok(self.until_answered(remove).await?)
    }

    /// Ends the journal and keeps its entries, for a replay of its dead letters.
    pub(crate) async fn park(&mut self) -> Result<(), Stop> {
        if self.turn().is_some() { self.write(None, None).await } else { Ok(()) }
    }

    /// Replaces the head that this holder knows.
    async fn write(&mut self, turn: Option<Turn>, ended: Option<String>) -> Result<(), Stop> {
        self.is_held()?;
        let known = self.head.as_ref().ok_or(Stop::Overtaken)?;
        let (mut head, revision) = (Head::new(self.seat.handle(), self.seat.token(), turn), known.revision);
        head.ended = ended;
        let set = || async { on!(self.plane, store => store.inbox().set_journal(&head, revision).await) };
        // After an unknown, the head that came first may be this very write.
        let stands = self.until_answered(set).await?;
        let result = match &stands.record {
            stands if *stands == head => Ok(()),
            stands if stands.token > head.token => Err(Stop::Fenced),
            _ => Err(Stop::Overtaken),
        };
        *self.head = Some(stands);
        result
    }

    /// Where these deliveries are. A replay stores the delivery before it deletes the dead letter, so this order sees one.
    async fn places(&self, ids: &[String]) -> Result<Vec<Place>, Error> {
        let (plane, seat) = (self.plane, self.seat.handle());
        let place = ids.iter().map(|id| async move {
            let dead = on!(plane, store => store.inbox().dead_letter(seat, id).await)?;
            Ok((dead.and_then(|dead| dead.turn), on!(plane, store => store.inbox().delivery(seat, id).await)?))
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
            match write().await {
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
