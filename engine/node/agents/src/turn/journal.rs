//! The journal of one turn, as its holder reads and writes it. `docs/internals/delivery.md` has the protocol.
//!
//! A turn gets a journal before its first tool call, so that a later attempt resumes it and repeats no call. The seat's
//! *head* lists the open turns. Each answer of the model and each result of a tool is an *entry*.
//!
//! Uses the slot `inbox`. Tests: `turn/tests/journal.rs` and `turn/tests/fences.rs`.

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

/// What the store has of one delivery.
struct DeliveryRecords {
    /// The turn that its dead letter keeps for a replay.
    dead_letter_turn: Option<Turn>,
    waiting: Option<Row<Waiting>>,
}

impl DeliveryRecords {
    /// Whether a replay of this delivery needs the entries of this turn.
    fn needs_turn(&self, turn_id: &str) -> bool {
        let replayed_turn = self.waiting.as_ref().and_then(|waiting| waiting.record.turn.as_ref());
        self.dead_letter_turn.iter().chain(replayed_turn).any(|turn| turn.id == turn_id)
    }
}

/// The journal of a conversation, during one attempt.
pub struct TurnJournal<'a> {
    env: &'a Env,
    fleet_store: &'a FleetStore,
    waits: &'a Waits,
    seat: &'a Seat,
    head: &'a SharedHead,
    /// The generation of the head when the holder read the deliveries.
    head_generation: u64,
    turn: Option<Turn>,
    entries: Vec<Entry>,
    /// The delivery that [`TurnJournal::open`] removed, because it repeats a dead letter.
    pub removed_repeat: Option<Waiting>,
}

impl<'a> TurnJournal<'a> {
    pub fn new(
        env: &'a Env,
        fleet_store: &'a FleetStore,
        waits: &'a Waits,
        seat: &'a Seat,
        head: &'a SharedHead,
    ) -> TurnJournal<'a> {
        let head_generation = head.known.lock().generation;
        TurnJournal {
            env,
            fleet_store,
            waits,
            seat,
            head,
            head_generation,
            turn: None,
            entries: Vec::new(),
            removed_repeat: None,
        }
    }

    /// The journal of another conversation from the same read of the inbox.
    pub fn sibling(&self) -> TurnJournal<'a> {
        TurnJournal { turn: None, entries: Vec::new(), removed_repeat: None, ..*self }
    }

    /// The turn that has not ended.
    pub fn turn(&self) -> Option<&Turn> {
        self.turn.as_ref()
    }

    /// Takes the open turn that has one of these deliveries, if the head was read.
    pub fn find<'d>(&mut self, deliveries: impl IntoIterator<Item = &'d Delivery>) {
        let known = self.head.known.lock();
        let head = known.head.as_ref().filter(|_| known.generation == self.head_generation);
        let turn = deliveries.into_iter().find_map(|delivery| head?.record.turn_with(&delivery.id)).cloned();
        drop(known);
        self.attach(turn);
    }

    /// Makes `turn` this journal's own, so that it does not count as [unattended](TurnJournal::unattended).
    fn attach(&mut self, turn: Option<Turn>) {
        let attached = &mut self.head.known.lock().attached;
        if let Some(earlier) = self.turn()
            && let Some(index) = attached.iter().position(|id| *id == earlier.id)
        {
            attached.swap_remove(index);
        }
        if let Some(turn) = &turn {
            attached.push(turn.id.clone());
        }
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
    pub fn knows_head(&self) -> bool {
        let known = self.head.known.lock();
        known.head.is_some() && known.generation == self.head_generation
    }

    /// Stops a holder that has seen the token of a later one.
    pub fn ensure_held(&self) -> Result<(), AttemptStop> {
        let is_lost = self.head.known.lock().head.as_ref().is_some_and(|head| head.record.token > self.seat.token());
        if is_lost { Err(AttemptStop::Fenced) } else { Ok(()) }
    }

    /// Resumes a turn: reads its entries, and writes this holder's token, so that later writes of an earlier holder
    /// conflict.
    pub async fn resume(&mut self, mut turn: Turn) -> Result<(), AttemptStop> {
        self.entries = self.fleet_store.inbox().entries(self.seat.handle(), &turn.id).await?;
        if !self.knows_head() {
            return Err(AttemptStop::Overtaken);
        }
        let is_inherited = self.head.known.lock().inherited.remove(&turn.id);
        if !is_inherited && self.turn() == Some(&turn) {
            // This holder wrote the turn last, so the head already has its token.
            return Ok(());
        }
        turn.take_over(&self.entries);
        self.store_turn(turn).await
    }

    /// The open turns without a running attempt.
    pub fn unattended(&self) -> Vec<Turn> {
        let known = self.head.known.lock();
        known.turns().filter(|turn| !known.attached.contains(&turn.id)).cloned().collect()
    }

    /// Ends each of these turns whose deliveries have all left the inbox: its node died then, or an operator dropped them.
    pub(crate) async fn close_abandoned(&self, turns: Vec<Turn>) -> Result<(), AttemptStop> {
        for turn in turns {
            if self.waiting_deliveries(&turn).await?.is_empty() && self.unattended().contains(&turn) {
                let mut abandoned = self.sibling();
                abandoned.attach(Some(turn));
                abandoned.close(0).await?;
            }
        }
        Ok(())
    }

    /// The deliveries of a turn that still wait.
    pub(crate) async fn waiting_deliveries(&self, turn: &Turn) -> Result<Vec<Row<Waiting>>, Error> {
        let fleet_store = self.fleet_store;
        let seat = self.seat.handle();
        let requests = turn.deliveries.iter().map(|id| confirm_absence(move || fleet_store.inbox().delivery(seat, id)));
        Ok(try_join_all(requests).await?.into_iter().flatten().collect())
    }

    /// Opens the journal before a turn's first call. It is the last check that no other attempt has run these
    /// deliveries.
    pub(super) async fn open(&mut self, deliveries: &[Delivery]) -> Result<(), AttemptStop> {
        let turn = Turn::of(self.env.random(), self.seat.handle(), deliveries);
        let knew_head = self.knows_head();
        if !knew_head {
            self.read_head().await?;
            self.find(deliveries);
            if self.turn.is_some() {
                // An earlier holder has opened a journal for them.
                return Err(AttemptStop::Overtaken);
            }
            self.close_abandoned(self.unattended()).await?;
        }
        let seat = self.seat.handle();
        let ids = Vec::from_iter(turn.deliveries.iter().map(String::as_str));
        // The read before the turn may have failed open, or a deposed leader may have answered it.
        let read_ledger = || async { self.fleet_store.ledger().worked_by_quorum(seat, &ids).await };
        let (worked, records) =
            self.until_answered(|| try_join(read_ledger(), self.read_records(&turn.deliveries))).await?;
        for (id, DeliveryRecords { dead_letter_turn, waiting }) in ids.iter().zip(records) {
            // A drop does not stop a running turn.
            let is_repeat = worked
                .records()
                .get(*id)
                .is_some_and(|record| waiting.is_some() || record.detail != End::Dropped.name());
            if is_repeat {
                return Err(AttemptStop::Overtaken);
            }
            match waiting {
                // An earlier holder has worked the inbox since this one read it.
                None if !knew_head => return Err(AttemptStop::Overtaken),
                // An operator has replayed it meanwhile, with the journal of its earlier turn.
                Some(replayed) if replayed.record.turn.is_some() => return Err(AttemptStop::Overtaken),
                // A sender repeated a dead letter whose tools ran. Only its replay goes on with it.
                Some(repeated) if dead_letter_turn.is_some() => {
                    self.fleet_store.inbox().remove(&repeated).await?;
                    self.removed_repeat = Some(repeated.record);
                    return Err(AttemptStop::Overtaken);
                }
                None | Some(_) => {}
            }
        }
        self.store_turn(turn).await
    }

    /// Marks the next call as begun. The call may start once this returns.
    pub(super) async fn begin_call(&mut self) -> Result<(), AttemptStop> {
        let mut turn = self.turn().ok_or(AttemptStop::Overtaken)?.clone();
        turn.begun = turn.begun.max(Some(self.entries.len() as u64));
        self.store_turn(turn).await
    }

    /// Adds an entry. If an earlier holder stored one at its position, that one counts instead.
    ///
    /// Until the journal is opened, entries stay in memory.
    pub(super) async fn add(&mut self, mut entry: Entry) -> Result<(), AttemptStop> {
        if let Some(Turn { id, .. }) = self.turn() {
            let seat = self.seat.handle();
            let position = self.entries.len();
            loop {
                let add = || self.fleet_store.inbox().add_entry(seat, id, position, &entry);
                match self.until_answered(add).await {
                    Ok(earlier) => {
                        entry = earlier.unwrap_or(entry);
                        break;
                    }
                    // `until_answered` returns no unknown, so the store has refused the entry's size.
                    Err(error) => {
                        if !entry.shorten() {
                            return Err(AttemptStop::Refused(format!("the model's answer is too large: {error}")));
                        }
                    }
                }
            }
        }
        self.entries.push(entry);
        self.waits.clear(self.seat.handle());
        Ok(())
    }

    /// Ends the journal, after its deliveries have left the inbox. This holder has stored `concluded` of their
    /// outcomes.
    pub async fn close(&mut self, concluded: usize) -> Result<(), AttemptStop> {
        let Some(Turn { id, deliveries, .. }) = self.turn().cloned() else { return Ok(()) };
        if concluded < deliveries.len() {
            // An interrupted attempt may have made dead letters of the others.
            if self.read_records(&deliveries).await?.iter().any(|records| records.needs_turn(&id)) {
                return self.park().await;
            }
        }
        // The head goes first: a new holder that took the journal needs the entries. It lists the turn as ended, so
        // that the next holder removes the entries if this one dies.
        self.write_head(|head| {
            head.set_turn(&id, None);
            head.set_ended(&id, true);
        })
        .await?;
        self.attach(None);
        let seat = self.seat.handle();
        // One purge with a wildcard would be cheaper, but a member cannot count what that has removed from its files.
        let remove = || self.fleet_store.inbox().remove_entries(seat, &id);
        self.until_answered(remove).await?;
        // The next write of the head stores this.
        if let Some(head) = &mut self.head.known.lock().head {
            head.record.set_ended(&id, false);
        }
        Ok(())
    }

    /// Ends the journal and keeps its entries, for a replay of its dead letters.
    pub(crate) async fn park(&mut self) -> Result<(), AttemptStop> {
        if let Some(turn) = self.turn() {
            self.write_head(|head| head.set_turn(&turn.id, None)).await?;
        }
        self.attach(None);
        Ok(())
    }

    async fn store_turn(&mut self, turn: Turn) -> Result<(), AttemptStop> {
        self.attach(Some(turn.clone()));
        self.write_head(|head| head.set_turn(&turn.id.clone(), Some(turn))).await
    }

    async fn read_records(&self, ids: &[String]) -> Result<Vec<DeliveryRecords>, Error> {
        let fleet_store = self.fleet_store;
        let seat = self.seat.handle();
        let requests = ids.iter().map(|id| async move {
            // A replay stores the delivery before it deletes the dead letter, so this order sees one of them.
            let dead_letter_turn = fleet_store.inbox().dead_letter(seat, id).await?.and_then(|dead| dead.record.turn);
            let waiting = fleet_store.inbox().delivery(seat, id).await?;
            Ok(DeliveryRecords { dead_letter_turn, waiting })
        });
        try_join_all(requests).await
    }

    /// Repeats a request until the store has answered, so that no paid answer and no result is lost. The loss of the
    /// seat cuts it off.
    pub(super) async fn until_answered<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut backoff = Backoff::default();
        loop {
            match failover::wait_for_successor(self.env, request()).await {
                Err(Error::Unknown(unknown)) => {
                    tracing::warn!(seat = self.seat.handle(), error = %unknown, "turn_not_recorded");
                    self.waits.set(self.seat.handle(), Reason::Store, &unknown.to_string());
                }
                answered => return answered,
            }
            backoff.wait(self.env).await;
        }
    }
}

impl Drop for TurnJournal<'_> {
    fn drop(&mut self) {
        self.attach(None);
    }
}
