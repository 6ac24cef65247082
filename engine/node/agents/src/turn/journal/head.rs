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
    requests: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct KnownHead {
    /// With the changes that are not stored yet. `None` until it is read.
    pub(super) head: Option<Box<Row<Head>>>,
    /// How often the store has shown another head. What a journal decided before that no longer holds.
    pub(super) reads: u64,
    /// The number of the last change, and of the last one that is stored.
    changes: u64,
    stored: u64,
    /// The turns that an earlier holder wrote last, by id.
    pub(super) inherited: BTreeSet<String>,
    /// The turns that have a running attempt.
    pub(super) attached: Vec<String>,
}

impl KnownHead {
    pub(super) fn turns(&self) -> impl Iterator<Item = &Turn> {
        self.head.iter().flat_map(|head| &head.record.turns)
    }

    /// Drops the changes that are not stored.
    fn learn(&mut self, head: Option<Row<Head>>, token: u64) {
        let others = head.iter().filter(|head| head.record.token != token);
        self.inherited = others.flat_map(|head| &head.record.turns).map(|turn| turn.id.clone()).collect();
        self.head = head.map(Box::new);
        self.reads += 1;
    }

    /// The head for a journal that began after this many reads.
    fn current(&mut self, reads: u64, token: u64) -> Result<&mut Row<Head>, AttemptStop> {
        match &mut self.head {
            Some(head) if head.record.token > token => Err(AttemptStop::Fenced),
            Some(head) if reads == self.reads => Ok(head),
            Some(_) | None => Err(AttemptStop::Overtaken),
        }
    }
}

impl TurnJournal<'_> {
    /// Reads the head unless this holder knows it, and removes the entries that a dead process left.
    pub async fn read(&mut self) -> Result<(), AttemptStop> {
        let SharedHead { known, requests } = self.head;
        let seat = self.seat.handle();
        let _alone = requests.lock().await;
        if known.lock().head.is_none() {
            let mut head = self.fleet_store.inbox().journal(seat).await?;
            for ended in head.record.ended.clone() {
                self.fleet_store.inbox().remove_entries(seat, &ended).await?;
                head.record.set_ended(&ended, false);
            }
            known.lock().learn(Some(head), self.seat.token());
        }
        self.reads = known.lock().reads;
        Ok(())
    }

    /// Stores a change of the head under this holder's token.
    pub(super) async fn write(&self, change: impl FnOnce(&mut Head)) -> Result<(), AttemptStop> {
        let SharedHead { known, requests } = self.head;
        let token = self.seat.token();
        let own = {
            let mut known = known.lock();
            let head = &mut known.current(self.reads, token)?.record;
            head.token = token;
            change(head);
            known.changes += 1;
            known.changes
        };
        let _alone = requests.lock().await;
        let (Row { record: head, revision }, last) = {
            let mut known = known.lock();
            let is_stored = known.stored >= own;
            let last = known.changes;
            match known.current(self.reads, token)? {
                _ if is_stored => return Ok(()),
                head => (head.clone(), last),
            }
        };
        let set = || async { self.fleet_store.inbox().set_journal(&head, revision).await };
        let stands = self.until_answered(set).await.inspect_err(|_| known.lock().learn(None, token))?;
        let mut known = known.lock();
        let revision = stands.revision;
        // After an unknown, the head that came first may be this very write.
        if stands.record != head {
            known.learn(Some(stands), token);
        }
        known.current(self.reads, token)?.revision = revision;
        known.stored = last;
        Ok(())
    }
}
