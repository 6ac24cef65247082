//! The crash brake: which seats ended the processes that worked them, and how long those seats wait.
//!
//! Each process records the seats that it works. The next holder of a seat finds the record of a process that died, and counts
//! it. Only the holder of a seat's lease counts.
//!
//! Uses [`table`](engine::slots::table). Tests: `tests/src/cases/brakes.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::slot::CHANGES;
use engine::safe_default::SafeDefault;
use engine::slots::BucketSettings;
use engine::slots::table::{ChangeAnswer, Row, Table};
use engine::store::{OpenError, SlotBucket, Store, operation};
use futures_util::future::try_join;
use nodeproto::record::brake::{AtWork, Brake};

/// The brakes of a fleet's seats. Clones share the bucket.
#[derive(Clone)]
pub struct Brakes<S: Store> {
    at_work: Table<S, AtWork>,
    seats: Table<S, Brake>,
}

/// Everything that decides whether a seat may start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Crashes {
    /// What each process works, or worked when it ended.
    pub at_work: Vec<Row<AtWork>>,
    /// The seats that ended processes, or were cleared of it.
    pub brakes: Vec<Row<Brake>>,
}

/// Without an answer, every seat may start. Otherwise an outage of the store would stop them all.
impl SafeDefault for Crashes {
    fn safe_default(unknown: Unknown) -> Crashes {
        tracing::warn!(%unknown, "seat_brakes_unread");
        Crashes::default()
    }
}

impl Crashes {
    /// The brake of a seat, and its revision. 0 without a record.
    pub fn brake(&self, seat: &str) -> Row<Brake> {
        let found = self.brakes.iter().find(|row| row.record.seat == seat).cloned();
        found.unwrap_or_else(|| Row { record: Brake::none(seat), revision: 0 })
    }

    /// The records of other processes that name a seat and are later than its brake.
    pub fn unjudged<'a>(&'a self, own: &'a str, brake: &'a Row<Brake>) -> impl Iterator<Item = &'a AtWork> {
        let is_later = move |row: &&Row<AtWork>| row.revision > brake.revision && row.record.process != own;
        let works = move |work: &&AtWork| work.seats.contains(&brake.record.seat);
        self.at_work.iter().filter(is_later).map(|row| &row.record).filter(works)
    }
}

impl<S: Store> Brakes<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Brakes<S>, OpenError> {
        Ok(Brakes::on(settings.open_slot(store, &CHANGES).await?))
    }

    pub fn on(slot: SlotBucket<S::Bucket>) -> Brakes<S> {
        Brakes { at_work: Table::on(slot.clone()), seats: Table::on(slot) }
    }

    /// Records the seats that a process works, before it begins. Only that process calls this.
    ///
    /// # Errors
    /// Unknown.
    pub async fn begin(&self, at_work: &AtWork) -> Result<(), Error> {
        operation::write(self.seats.slot_bucket(), self.at_work.overwrite(at_work)).await
    }

    /// What every process works, and every brake.
    ///
    /// # Errors
    /// Unknown, also when one record cannot be read.
    pub async fn crashes(&self) -> Result<Crashes, Unknown> {
        operation::list(self.seats.slot_bucket(), async {
            let (at_work, brakes) = try_join(self.at_work.list(), self.seats.list()).await?;
            Ok(Crashes { at_work, brakes })
        })
        .await
    }

    /// The brake of a seat.
    ///
    /// # Errors
    /// An empty or too long handle, before anything is sent. Unknown.
    pub async fn get(&self, seat: &str) -> Result<Option<Row<Brake>>, Error> {
        self.seats.get(seat).await
    }

    /// Every brake, also those of seats that were cleared.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn list(&self) -> Result<Vec<Row<Brake>>, Unknown> {
        self.seats.list().await
    }

    /// Replaces the brake of this revision, 0 for none. The records of ended processes that are older do not count again.
    ///
    /// # Errors
    /// Unknown.
    pub async fn set(&self, brake: &Brake, revision: u64) -> Result<ChangeAnswer<Brake>, Error> {
        self.seats.upsert(brake, revision).await
    }
}
