//! Listings of plain records: repeated while few of them change, for the first time, and after all have changed.
//!
//! One connection writes and another lists. Each listing must have every record once, with its last acknowledged value.
//! Tests: at the end of this file, and `loadgen/tests/scenarios/peers.rs`.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};

use super::nodes::{Failed, unknown};
use crate::harness::run::Run;
use crate::measure::recorder::Outcome;

/// The size of a value, as in a raw scan.
const VALUE_BYTES: usize = 200;

/// How many records change between two listings of `list_resting`.
const CHANGES: usize = 10;

/// The fewest listings in a turn.
const LISTINGS: usize = 5;

/// Concurrent writes.
const WRITES_AT_ONCE: usize = 256;

/// The wait after all records were written. A raw scan also finds the brokers at rest.
const REST: Duration = Duration::from_millis(250);

/// A class of records, named by their numbers.
pub(super) trait Records {
    type Reader;
    type Listing;

    /// Whether a wrong listing fails the run.
    const IS_ENGINE: bool;

    fn write(&self, record: usize, value: Vec<u8>) -> impl Future<Output = Result<(), Failed>>;

    /// The reader that has listed before, or a new one that knows nothing of the records.
    fn reader(&self, is_new: bool) -> impl Future<Output = Result<Self::Reader, Failed>>;

    fn list(reader: &Self::Reader) -> impl Future<Output = Result<Self::Listing, Failed>>;

    /// The name and the value of each listed record.
    fn entries(listing: &Self::Listing) -> impl Iterator<Item = (&[u8], &[u8])>;
}

/// The records of one design, and their known values.
pub(super) struct Class<R> {
    run: Arc<Run>,
    design: R,
    /// How often each record was written. `None` after an unknown write, which may be stored at any time.
    versions: Vec<Option<u64>>,
}

/// What is wrong in a listing, in numbers of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Wrong {
    missing: u64,
    /// Listed twice, or never written.
    extra: u64,
    old: u64,
}

impl<R: Records> Class<R> {
    /// Writes the records, and lists them twice: a repeated listing is neither the first nor the second.
    pub(super) async fn fill(run: &Arc<Run>, design: R, records: usize) -> Result<Class<R>, Failed> {
        let mut class = Class { run: run.clone(), design, versions: vec![Some(0); records] };
        class.change(0..records).await;
        for _ in 0..2 {
            R::list(&class.design.reader(false).await?).await?;
        }
        Ok(class)
    }

    /// Writes the next value of these records.
    async fn change(&mut self, records: impl IntoIterator<Item = usize>) {
        let Class { design, versions, .. } = &*self;
        let write = async |record: usize| {
            let next = versions[record].map_or(0, |version| version + 1);
            match design.write(record, value(record, next)).await {
                Ok(()) => (record, versions[record].map(|_| next)),
                Err(failed) => {
                    unknown(failed);
                    (record, None)
                }
            }
        };
        let written: Vec<_> = stream::iter(records).map(write).buffer_unordered(WRITES_AT_ONCE).collect().await;
        for (record, version) in written {
            self.versions[record] = version;
        }
    }

    /// Repeats the listing of a turn for `length`, and returns how many seconds each correct one took.
    pub(super) async fn list(&mut self, turn: &'static str, length: Duration) -> Vec<f64> {
        let run = self.run.clone();
        let all = self.versions.len();
        let until = run.env.now() + length;
        let mut listings = 0;
        let mut took = Vec::new();
        while listings < LISTINGS || run.env.now() < until {
            listings += 1;
            if turn.starts_with("list_resting/") {
                let first = run.env.below(all as u64) as usize;
                let changes = CHANGES.min(all);
                self.change((0..changes).map(|change| (first + change * (all / changes)) % all)).await;
            } else if turn.starts_with("list_changed/") {
                self.change(0..all).await;
                run.env.sleep(REST).await;
            }
            let reader = self.design.reader(turn.starts_with("list_first/")).await;
            let sent = run.env.now();
            let listed = match &reader {
                Ok(reader) => R::list(reader).await,
                Err(failed) => Err(failed.clone()),
            };
            let done = run.env.now();
            let outcome = listed.map_or_else(unknown, |listed| self.judge(&listed));
            run.recorder.op(turn).arrival(sent).start(sent).finish(outcome, done, 0);
            took.extend((outcome == Outcome::Ok).then(|| done.since(sent).as_secs_f64()));
        }
        took
    }

    fn judge(&self, listing: &R::Listing) -> Outcome {
        let wrong = check(&self.versions, R::entries(listing));
        if R::IS_ENGINE {
            let mut found = self.run.found.lock();
            found.listing_short += u64::from(wrong.missing > 0);
            found.listing_double += u64::from(wrong.extra > 0);
            found.listing_old += u64::from(wrong.old > 0);
        }
        match wrong {
            Wrong { missing: 0, extra: 0, old: 0 } => Outcome::Ok,
            Wrong { missing: 0, .. } => Outcome::Error,
            _ => Outcome::Refused,
        }
    }
}

fn value(record: usize, version: u64) -> Vec<u8> {
    let mut value = format!("{record} {version} ").into_bytes();
    value.resize(VALUE_BYTES, b'v');
    value
}

fn check<'a>(versions: &[Option<u64>], entries: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Wrong {
    let mut wrong = Wrong::default();
    let mut listed = vec![false; versions.len()];
    for (name, found) in entries {
        let record = std::str::from_utf8(name).ok().and_then(|name| name.parse::<usize>().ok());
        let Some(record) = record.filter(|record| listed.get(*record) == Some(&false)) else {
            wrong.extra += 1;
            continue;
        };
        listed[record] = true;
        wrong.old += u64::from(versions[record].is_some_and(|version| value(record, version) != found));
    }
    wrong.missing = versions.iter().zip(listed).filter(|(version, listed)| version.is_some() && !listed).count() as u64;
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_must_have_every_record_once_with_its_last_value() {
        let wrong = |listed: &[(usize, u64)]| {
            let entry = |(record, version): &(usize, u64)| (record.to_string(), value(*record, *version));
            let entries: Vec<_> = listed.iter().map(entry).collect();
            let entries = entries.iter().map(|(name, value)| (name.as_bytes(), value.as_slice()));
            let Wrong { missing, extra, old } = check(&[Some(1), Some(2), None], entries);
            [missing, extra, old]
        };
        assert_eq!(wrong(&[(1, 2), (0, 1)]), [0, 0, 0]);
        assert_eq!(wrong(&[(0, 1), (1, 2), (2, 7)]), [0, 0, 0], "an unknown write may have been stored");
        assert_eq!(wrong(&[(0, 1)]), [1, 0, 0]);
        assert_eq!(wrong(&[(0, 1), (1, 2), (1, 2), (3, 1)]), [0, 2, 0]);
        assert_eq!(wrong(&[(0, 1), (1, 1)]), [0, 0, 1]);
    }
}
