//! The writers. At first they write every key once. Then each writer rewrites one key, which always stays live. Now and then it
//! removes or recreates another key instead, one that comes and goes.
//!
//! Writes need no revision, so no write waits for a read. A removal expects the revision that it removes. If an abandoned removal
//! is applied late, it therefore cannot delete a newer value.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Error;
use engine::env::Instant;
use engine::store::{Bucket, ExpectedRevision, PutAnswer, WriteContent};
use futures_util::future::ready;
use futures_util::stream::{self, StreamExt};
use tokio::sync::Mutex;

use super::{Account, BACK_OFF};
use crate::harness::run::Run;
use crate::support::rate::Rate;

/// The size of a value: that of a lease with its status.
static VALUE: [u8; 200] = [b'v'; 200];

/// In each series of this many writes, the last two remove and recreate the additional key. The key is absent only briefly, since
/// a removed key costs some strategies a read.
const COMING_AND_GOING: u64 = 100;

/// Concurrent writes while writing the keys for the first time.
const LOADED_AT_ONCE: usize = 256;

/// Timeout for each key in that phase.
const LOAD_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Pen<B> {
    pub(super) run: Arc<Run>,
    pub(super) account: Arc<Account>,
    pub(super) bucket: B,
}

impl<B: Bucket> Pen<B> {
    /// Writes every key for the first time and retries unknown writes. Returns `false` when the run is over or a timeout passes.
    pub(super) async fn load(&self) -> bool {
        let run = &self.run;
        let one = async |number: usize| {
            let until = run.env.now() + LOAD_PATIENCE;
            while !matches!(self.store("create", number, run.env.now()).await, Ok(Some(_))) {
                let next = run.env.now() + BACK_OFF;
                if next > until || run.before(next).await {
                    return false;
                }
            }
            true
        };
        let all = stream::iter(0..self.account.keys.len()).map(one).buffer_unordered(LOADED_AT_ONCE);
        all.all(|loaded| ready(loaded && !run.is_over())).await
    }

    /// Writes a value unconditionally; returns its revision.
    async fn store(&self, op: &str, number: usize, due: Instant) -> Result<Option<u64>, Error> {
        let stored =
            self.put(op, number, WriteContent::Value(Bytes::from_static(&VALUE)), ExpectedRevision::Any, due).await?;
        if let Some(revision) = stored {
            self.account.stored(number, revision);
        }
        Ok(stored)
    }

    /// Removes the value at this revision.
    async fn remove(&self, number: usize, revision: u64, due: Instant) -> Result<(), Error> {
        self.account.removing(number);
        if let Some(revision) =
            self.put("remove", number, WriteContent::Removal, ExpectedRevision::At(revision), due).await?
        {
            self.account.removed(number, revision);
        }
        Ok(())
    }

    /// Returns the revision of the write, or `None` after a conflict.
    async fn put(
        &self,
        op: &str,
        key: usize,
        write: WriteContent,
        over: ExpectedRevision,
        due: Instant,
    ) -> Result<Option<u64>, Error> {
        let put = self.bucket.put(&self.account.keys[key], write, over);
        Ok(match self.run.ask(op, due, |put| matches!(put, PutAnswer::Stored(_)), put).await? {
            PutAnswer::Stored(revision) => Some(revision),
            PutAnswer::Conflict(_) => None,
        })
    }
}

pub(super) struct Writer<B> {
    pen: Pen<B>,
    key: usize,
    /// The number of the additional key that comes and goes, if it has one.
    extra: Option<usize>,
    /// The revision of the additional key; `None` when it is absent or unknown. Locked during a write.
    there: Mutex<Option<u64>>,
}

impl<B: Bucket> Writer<B> {
    /// A writer of these keys. It starts by creating the additional key.
    pub(super) fn new(pen: Pen<B>, key: usize, extra: Option<usize>) -> Writer<B> {
        Writer { pen, key, extra, there: Mutex::new(None) }
    }

    /// Writes again after each answer, until the run is over.
    pub(super) async fn tight(self) {
        let run = &self.pen.run;
        for number in 0.. {
            let answered = self.write(number, run.env.now()).await.is_ok();
            let pause = if answered { Duration::ZERO } else { BACK_OFF };
            if run.before(run.env.now() + pause).await {
                return;
            }
        }
    }

    /// Makes every `lanes`-th write of a schedule, beginning with `lane`. The schedule starts at `first` and has this total
    /// `rate`. Writes do not wait for earlier answers.
    pub(super) async fn paced(self, rate: Rate, first: Instant, lane: u64, lanes: u64) {
        let due = |number: u64| first + rate.offset(number * lanes + lane);
        self.pen.run.open_loop("write", due, |number, due| self.write(number, due)).await;
    }

    async fn write(&self, number: u64, due: Instant) -> Result<(), Error> {
        let pen = &self.pen;
        let left = COMING_AND_GOING - 1 - number % COMING_AND_GOING;
        // Skips the additional key while a write to it is in flight.
        if let Some(extra) = self.extra.filter(|_| left < 2)
            && let Ok(mut there) = self.there.try_lock()
        {
            match (left, there.take()) {
                (1, Some(revision)) => return pen.remove(extra, revision, due).await,
                (0, None) => {
                    *there = pen.store("create", extra, due).await?;
                    return Ok(());
                }
                (_, unchanged) => *there = unchanged,
            }
        }
        pen.store("write", self.key, due).await.map(drop)
    }
}
