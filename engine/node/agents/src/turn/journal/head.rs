//! The head that the journals of a held seat share. Changes that come during a write share the next one.
//!
//! `docs/internals/delivery.md` has the protocol. Tests: `turn/tests/fences.rs` and `turn/tests/lanes.rs`.

use std::collections::BTreeSet;

use engine::slots::table::Row;
use nodeproto::record::journal::{Head, Turn};
use parking_lot::Mutex;

use super::{AttemptStop, TurnJournal};

/// The head as one holder knows it, across attempts.
#[derive(Default)]
pub struct SharedHead {
    pub(super) known: Mutex<KnownHead>,
    /// Held during a request.
    request_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct KnownHead {
    /// With the changes that are not stored yet. `None` until it is read.
    pub(super) head: Option<Box<Row<Head>>>,
    /// Grows whenever the store shows another head. What a journal decided in an earlier generation no longer holds.
    pub(super) generation: u64,
    /// Changes are numbered, so that a journal can tell whether the write of another one included its change.
    last_change: u64,
    last_stored_change: u64,
    /// The turns that an earlier holder wrote last, by id.
    pub(super) inherited: BTreeSet<String>,
    /// The turns that have a running attempt.
    pub(super) attached: Vec<String>,
}

impl KnownHead {
    pub(super) fn turns(&self) -> impl Iterator<Item = &Turn> {
        self.head.iter().flat_map(|head| &head.record.turns)
    }

    /// Begins a generation with the store's head, and drops the changes that are not stored. `token` is this holder's.
    fn replace_head(&mut self, head: Option<Row<Head>>, token: u64) {
        let others = head.iter().filter(|head| head.record.token != token);
        self.inherited = others.flat_map(|head| &head.record.turns).map(|turn| turn.id.clone()).collect();
        self.head = head.map(Box::new);
        self.generation += 1;
    }

    /// The head, for a journal of this generation and a holder with this token.
    fn current(&mut self, generation: u64, token: u64) -> Result<&mut Row<Head>, AttemptStop> {
        match &mut self.head {
            Some(head) if head.record.token > token => Err(AttemptStop::Fenced),
            Some(head) if generation == self.generation => Ok(head),
            Some(_) | None => Err(AttemptStop::Overtaken),
        }
    }
}

impl TurnJournal<'_> {
    /// Reads the head unless this holder knows it, and removes the entries that a dead process left.
    pub async fn read_head(&mut self) -> Result<(), AttemptStop> {
        let SharedHead { known, request_lock } = self.head;
        let seat = self.seat.handle();
        let _one_request = request_lock.lock().await;
        if known.lock().head.is_none() {
            let mut head = self.fleet_store.inbox().journal(seat).await?;
            for ended in head.record.ended.clone() {
                self.fleet_store.inbox().remove_entries(seat, &ended).await?;
                head.record.set_ended(&ended, false);
            }
            known.lock().replace_head(Some(head), self.seat.token());
        }
        self.head_generation = known.lock().generation;
        Ok(())
    }

    /// Stores a change of the head under this holder's token.
    pub(super) async fn write_head(&self, change: impl FnOnce(&mut Head)) -> Result<(), AttemptStop> {
        let SharedHead { known, request_lock } = self.head;
        let token = self.seat.token();
        // The change is applied before the wait for the lock, so that the next write takes it along.
        let own_change = {
            let mut known = known.lock();
            let head = &mut known.current(self.head_generation, token)?.record;
            head.token = token;
            change(head);
            known.last_change += 1;
            known.last_change
        };
        let _one_request = request_lock.lock().await;
        let last_included_change;
        let Row { record: head, revision } = {
            let mut known = known.lock();
            let is_stored = known.last_stored_change >= own_change;
            last_included_change = known.last_change;
            let current = known.current(self.head_generation, token)?;
            if is_stored {
                return Ok(());
            }
            current.clone()
        };
        let write = || self.fleet_store.inbox().set_journal(&head, revision);
        // After an error, the head in memory has changes that the store lacks, so it must be read again.
        let in_store = self.until_answered(write).await.inspect_err(|_| known.lock().replace_head(None, token))?;
        let mut known = known.lock();
        let revision = in_store.revision;
        // After an unknown, the head that came first may be this very write. So only another content is a conflict.
        if in_store.record != head {
            known.replace_head(Some(in_store), token);
        }
        known.current(self.head_generation, token)?.revision = revision;
        known.last_stored_change = last_included_change;
        Ok(())
    }
}
