//! Reads a bucket in pages, in the order of its sequence. Backups, unfinished records, old records and pages of names all do.
//!
//! Any replica may serve a page, so an empty page does not prove the end of the bucket. And a key that is rewritten during the
//! reading leaves a hole in the sequence, while its new record may lie beyond the last page. So the reader writes a barrier at
//! the end, and reads on until it has passed that. It has every key once it gets there without a hole.
//!
//! Uses [`Bucket::page_after`]. Proof: "Reading by sequence" in `docs/internals/listings.md`. Tests: those of
//! [`bulk`](crate::store::bulk) and [`unfinished`](super::unfinished).

use coordproto::answer::{Cause, Unknown};
use coordproto::key::Key;
use coordproto::listing::{KeyVersion, PageCursor, StreamHead, StreamOrigin, StreamTail};

use super::LIST_TIMEOUT;
use crate::env::Instant;
use crate::store::{Bucket, KeyScan, back_off};

/// The most records of one request.
pub(in crate::store) const PAGE_RECORDS: usize = 1000;

/// How many records a reading may have beyond four times the bucket. With more, the writers are faster than the reader.
const OVERRUN_RECORDS_MAX: u64 = 1_000_000;

/// The requests of a reader by sequence: pages, barriers, and the waits for a replica to pass a barrier.
pub(super) struct PageRequests<'a, B> {
    bucket: &'a B,
    /// The operation's name in errors.
    op: &'static str,
    /// When the wait for the last barrier fails. `None` before the first barrier.
    catch_up_by: Option<Instant>,
    /// The step of the back-off for the next wait.
    backoff_step: u32,
}

impl<'a, B: Bucket> PageRequests<'a, B> {
    pub(super) fn new(bucket: &'a B, op: &'static str, first_backoff_step: u32) -> Self {
        PageRequests { bucket, op, catch_up_by: None, backoff_step: first_backoff_step }
    }

    pub(super) fn page_after(&self, after: u64) -> impl Future<Output = Result<StreamTail, Unknown>> + Send {
        self.bucket.page_after(after, PAGE_RECORDS, self.bucket.deadline())
    }

    /// Writes a barrier, and returns its revision. The replicas get one request's deadline to pass it.
    pub(super) async fn write_barrier(&mut self) -> Result<u64, Unknown> {
        let barrier = self.bucket.barrier(self.bucket.deadline()).await?;
        self.catch_up_by = Some(self.bucket.deadline());
        Ok(barrier.revision)
    }

    pub(super) fn has_written_barrier(&self) -> bool {
        self.catch_up_by.is_some()
    }

    /// Waits after a replica's records ended at sequence `answered`, although `known` exists. Fails when the time is over.
    pub(super) async fn wait_for_replica(&mut self, answered: u64, known: u64) -> Result<(), Unknown> {
        let env = self.bucket.env();
        if self.catch_up_by.is_some_and(|by| env.now() >= by) {
            return Err(self.unknown(Cause::Stale { answered, known }));
        }
        back_off(env, self.backoff_step, 0).await;
        self.backoff_step += 1;
        Ok(())
    }

    fn unknown(&self, cause: Cause) -> Unknown {
        Unknown::settled(self.op, self.bucket.name(), cause)
    }
}

/// The result of [`next_page`].
pub(in crate::store) struct RecordPage {
    /// In the order of revisions, removal markers included.
    pub(in crate::store) entries: Vec<(Key, KeyVersion)>,
    /// Whether this page completes the reading. A further page then has what has changed since.
    pub(in crate::store) is_last: bool,
}

/// Reads the page at `cursor`, and moves the cursor behind it. After an error, the cursor must not be used again.
pub(in crate::store) async fn next_page<B: Bucket>(bucket: &B, cursor: &mut PageCursor) -> Result<RecordPage, Unknown> {
    let mut requests = PageRequests::new(bucket, "copy", 0);
    if cursor.after == 0 {
        cursor.counted = bucket.stream_state(bucket.deadline()).await?.records;
    }
    if cursor.read > cursor.counted.saturating_mul(4).saturating_add(OVERRUN_RECORDS_MAX) {
        return Err(requests.unknown(Cause::Garbage("records that change faster than they are copied".into())));
    }
    let mut entries = Vec::new();
    let mut barrier = None;
    // Whether a sequence was missing since the barrier.
    let mut has_hole = false;
    loop {
        let tail = requests.page_after(cursor.after).await?;
        let after_before = cursor.after;
        let has_more = tail.pending > 0;
        has_hole |= take_records(cursor, tail, &mut entries);
        if has_more {
            if cursor.after == after_before {
                return Err(requests.unknown(Cause::Garbage("a page of records of another writer's format".into())));
            }
            return Ok(RecordPage { entries, is_last: false });
        }
        match barrier {
            Some(barrier) if cursor.after >= barrier => break,
            Some(barrier) => requests.wait_for_replica(cursor.after, barrier).await?,
            None => {
                // The replacement of every record that the reading has missed so far is below this barrier.
                barrier = Some(requests.write_barrier().await?);
                has_hole = false;
            }
        }
    }
    if has_hole {
        Box::pin(follow_to_barrier(bucket, cursor, &mut entries)).await?;
    }
    // Each of the leader's records was read, or was written since, or is the barrier. If it has more, a replica lacked some.
    let leader = bucket.stream_state(bucket.deadline()).await?;
    let written_since = leader.last_seq.saturating_sub(cursor.after);
    if cursor.read.saturating_add(written_since + 1) < leader.records {
        let why = format!("a replica with {} records, while the leader has {}", cursor.read + 1, leader.records);
        return Err(requests.unknown(Cause::Garbage(why.into())));
    }
    Ok(RecordPage { entries, is_last: true })
}

/// Follows the writes until it reaches a new barrier without a hole.
///
/// A busy key is rewritten several times between two pages, so further pages would have holes too. A consumer gets each
/// version when it is stored.
async fn follow_to_barrier<B: Bucket>(
    bucket: &B,
    cursor: &mut PageCursor,
    entries: &mut Vec<(Key, KeyVersion)>,
) -> Result<(), Unknown> {
    let mut scan = bucket.scan_after(cursor.after, bucket.env().now() + LIST_TIMEOUT).await?;
    let by = bucket.deadline();
    while bucket.env().now() < by {
        let barrier = bucket.barrier(by).await?.revision;
        let mut has_hole = false;
        while cursor.after < barrier {
            let delivery = scan.next(by).await?;
            has_hole |= take_record(cursor, delivery.key, delivery.version, entries);
        }
        if !has_hole {
            return Ok(());
        }
    }
    Err(Unknown::settled("copy", bucket.name(), Cause::Timeout))
}

/// Adds a replica's records to `entries`, and moves the cursor behind them. Returns whether a sequence was missing.
fn take_records(cursor: &mut PageCursor, tail: StreamTail, entries: &mut Vec<(Key, KeyVersion)>) -> bool {
    let mut has_hole = false;
    cursor.read = cursor.read.saturating_add(tail.others);
    for (key, version) in tail.entries {
        has_hole |= take_record(cursor, Some(key), version, entries);
    }
    has_hole
}

/// As [`take_records`], for one record. One without a key is only counted.
fn take_record(
    cursor: &mut PageCursor,
    key: Option<Key>,
    version: KeyVersion,
    entries: &mut Vec<(Key, KeyVersion)>,
) -> bool {
    let follows_hole = version.revision > cursor.after.saturating_add(1);
    cursor.after = cursor.after.max(version.revision);
    if key != Some(Key::barrier()) {
        cursor.read = cursor.read.saturating_add(1);
        if let Some(key) = key {
            entries.push((key, version));
        }
    }
    follows_hole
}

/// A [`PageCursor`] that a process keeps between readings, so that each one has only the changes since the last.
#[derive(Debug, Default)]
pub(super) struct KeptCursor {
    /// The stream to which the cursor's sequence belongs.
    pub(super) origin: StreamOrigin,
    pub(super) cursor: PageCursor,
    /// Whether the last reading reached its end.
    pub(super) is_complete: bool,
}

impl KeptCursor {
    /// Whether there is nothing to read up to the leader's `head`.
    pub(super) fn has_reached(&self, head: &StreamHead) -> bool {
        self.is_complete && self.cursor.after >= head.stream.last_seq
    }

    /// Begins the first reading in the store's fastest way. [`KeptCursor::read_to_end`] reads the rest, and checks the count.
    pub(super) async fn read_first_pages(
        &mut self,
        bucket: &impl Bucket,
        head: &StreamHead,
        mut take: impl FnMut(Key, KeyVersion) + Send,
    ) {
        self.cursor.counted = head.stream.records;
        let mut take_page = |page| {
            let mut entries = Vec::new();
            take_records(&mut self.cursor, page, &mut entries);
            for (key, version) in entries {
                take(key, version);
            }
        };
        bucket.first_pages(&mut take_page, bucket.env().now() + LIST_TIMEOUT).await;
    }

    /// Gives each later record to `take`, up to a new barrier. After an error or a cancellation, the next call continues.
    pub(super) async fn read_to_end(
        &mut self,
        bucket: &impl Bucket,
        head: &StreamHead,
        mut take: impl FnMut(Key, KeyVersion),
    ) -> Result<(), Unknown> {
        // A complete reading has seen all records, so the count starts from the leader's. An incomplete one keeps its own
        // count. Otherwise a replica that lacked records would pass the final check.
        if self.is_complete {
            self.is_complete = false;
            self.cursor.read = head.stream.records;
            self.cursor.counted = head.stream.records;
        }
        while !self.is_complete {
            let mut cursor = self.cursor.clone();
            let page = Box::pin(next_page(bucket, &mut cursor)).await?;
            for (key, version) in page.entries {
                take(key, version);
            }
            self.cursor = cursor;
            self.is_complete = page.is_last;
        }
        Ok(())
    }
}
