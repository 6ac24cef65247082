//! The storage interface below every slot: a bucket of keys with one revision each.
//!
//! A backend implements only the broker's own requests, in [`Store`] and [`Bucket`]. Any member of a cluster may answer those, and
//! a deposed leader may answer wrongly. The other modules build trustworthy operations from them, the same for every backend.
//!
//! | job | modules |
//! | --- | --- |
//! | backends | [`nats`], [`memory`], and [`any`] for either |
//! | decorators of a backend | [`counting`], and `faulty` for tests |
//! | change one record | [`create`], [`replace`], [`modify`], [`remove`], with `settle.rs` for a write in doubt |
//! | read one record | `newest.rs`, which rejects stale replies |
//! | read many records | [`listing`] |
//! | follow changes | [`watch`], and [`follow`], which reopens a watch |
//! | maintain a whole bucket | [`bulk`], [`sweep`] |
//! | encrypt values | [`sealing`] |
//!
//! Uses [`crate::jetstream`]. Tests: in this file, and `tests/tests/contract.rs`.

pub mod any;
pub mod bulk;
pub mod counting;
pub mod create;
#[cfg(feature = "simulation")]
pub mod faulty;
pub mod follow;
mod lineage;
pub mod listing;
pub mod memory;
pub mod modify;
pub mod nats;
mod newest;
mod notes;
mod opening;
pub mod operation;
pub mod outcome;
pub mod remove;
pub mod replace;
#[cfg(test)]
mod scripted;
pub mod sealing;
mod settle;
mod slot_bucket;
pub mod sweep;
pub mod watch;

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error, Unknown};
use coordproto::attempt::AttemptTrail;
pub use coordproto::jetstream::WriteRefusal;
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, KeyVersion, StreamHead, StreamState, StreamTail};
use coordproto::record::token_base::TermState;
use coordproto::slot::Slot;
use futures_util::future::Either;
use futures_util::stream::{self, BoxStream, StreamExt};
use jiff::Timestamp;

use crate::broadcast::Broadcast;
use crate::bursts::Bursts;
use crate::env::{Env, Instant};
use crate::failover;
use crate::jetstream::Jetstream;
pub use crate::jetstream::{IncomingRequest, ScanValues};
pub use listing::full_scan::FullScanPolicy;
pub(crate) use modify::CONFLICTS_MAX;
pub use notes::BucketNotes;
pub use opening::{BucketSpec, NAME_BYTES_MAX, OpenError};
pub(crate) use settle::{back_off, write_once, write_over};
pub use slot_bucket::SlotBucket;
pub use watch::BucketWatch;

/// The largest value in bytes on any broker. A broker's default message limit is 1 MiB, headers included.
pub const VALUE_BYTES_MAX: usize = (1 << 20) - 1024;

/// Room for headers on a broker with a lower limit. A write has some 100 bytes of them.
const HEADER_BYTES: usize = 256;

/// The largest value in bytes, for a broker that accepts messages of `max_payload` bytes, headers included.
fn value_bytes_max(max_payload: usize) -> usize {
    max_payload.saturating_sub(HEADER_BYTES).min(VALUE_BYTES_MAX)
}

/// The content of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteContent {
    /// A value.
    Value(Bytes),
    /// A removal marker. The key then reads as absent.
    Removal,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedRevision {
    /// None: the last write wins.
    Any,
    /// The key's newest revision, markers included, must be this one; 0 means that it has none.
    At(u64),
}

/// The definite answer to a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a write that met a conflict is not stored"]
pub enum PutAnswer {
    /// Stored under this revision.
    Stored(u64),
    /// A conflict: the key has this version, which may be a removal marker, or none. After a refusal by a deposed leader, the
    /// version can be this very write. If the record does not name its writer, use [`create`], [`replace`] or [`modify`].
    Conflict(Option<KeyVersion>),
}

/// The condition that a backend sends with a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteCondition {
    /// The revision that the write replaces, 0 for none.
    pub over: u64,
    /// The attempt id and its history, see [`coordproto::attempt`].
    pub attempt: Option<String>,
}

/// A backend's reply to one copy of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendReply {
    /// Stored under this revision.
    Stored(u64),
    /// The member that replied refused it. Another may have stored it.
    Refused(WriteRefusal),
}

/// A key's newest version, with the attempts that wrote it and its predecessors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewestVersion {
    /// The version.
    pub version: KeyVersion,
    /// The attempts that it names. A writer in doubt looks for its own there.
    pub trail: AttemptTrail,
}

/// A listing: every key that was live throughout it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The live keys, sorted and without duplicates.
    pub entries: Vec<(Key, KeyVersion)>,
    /// The broker's clock at an instant during the call, also after an old barrier.
    pub clock: Timestamp,
    /// The stream's last sequence at an instant inside the listing. Every live key of that state is included.
    pub last_seq: u64,
}

/// What certifies a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The stream leader's reply. The listing begins at the request, with one exception. A leader that is cut off from its
    /// cluster still answers with old data for 10 to 20 s, and one that was frozen does so for milliseconds. The listing
    /// accepts such a reply, unless this connection knows a later state.
    Leader,
    /// A write that a quorum acknowledged. The listing begins when that write was *sent*, and contains nothing overwritten
    /// before it was stored. A caller that acts on a key's absence needs this. The listing may write another barrier.
    Quorum(Barrier),
}

/// A write that a quorum acknowledged, as the start of a listing. A listing with an old barrier begins at that old instant.
///
/// A lease's last successful renewal is one, see [`Leases::barrier`](crate::lease::Leases::barrier). Without a recent write,
/// use [`Bucket::barrier`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// The bucket that was written to.
    pub bucket: Box<str>,
    /// The key that was written. The bucket must still have it, at that revision or later.
    pub key: Key,
    /// The revision that was acknowledged.
    pub revision: u64,
    /// When the write was sent.
    pub sent: Instant,
}

/// The reply to a batched direct get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchRead {
    /// All requested records.
    Whole(ReplicaSnapshot),
    /// More than one reply carries. Request fewer keys.
    TooMuch,
}

/// One member's records under the requested keys and filters at one instant, removal markers included.
/// A missing key may be live: a member that catches up drops overwritten revisions before it has the new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSnapshot {
    /// Each key once.
    pub entries: Vec<(Key, KeyVersion)>,
    /// The member's last sequence; `None` when it holds none of the names, because that reply omits it.
    pub last_seq: Option<u64>,
}

/// One record that a scan delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedRecord {
    /// Its key; `None` for a barrier, and for a key of another writer's format.
    pub key: Option<Key>,
    /// The record's version.
    pub version: KeyVersion,
    /// How many records the broker expects to deliver after it. This can reach 0 too early while records are rewritten.
    pub pending: u64,
}

/// An ordered scan of the newest revision of every key that a filter selects, followed by new writes. One member serves it.
/// That member may be stale, and the scan cannot tell that it is complete.
pub trait KeyScan: Send + 'static {
    /// How many records there were to deliver at its start.
    fn to_deliver(&self) -> u64;

    /// The next record, in the order of revisions.
    ///
    /// # Errors
    /// Unknown at the deadline, after which the scan continues; or when deliveries may have been missed, after which it is
    /// over.
    fn next(&mut self, by: Instant) -> impl Future<Output = Result<ScannedRecord, Unknown>> + Send;

    /// Ends the scan, and waits until the broker has deleted its consumer. A dropped scan ends without that confirmation.
    ///
    /// # Errors
    /// Unknown without a confirmation. The broker then removes the consumer by itself.
    fn end(self, by: Instant) -> impl Future<Output = Result<(), Unknown>> + Send;
}

/// An open bucket. Backends and decorators implement a broker's operations. [`listing`] and [`watch`] build the certified
/// listing and the watch from them.
pub trait Bucket: Clone + Send + Sync + 'static {
    /// A scan of its records.
    type KeyScan: KeyScan;

    /// The bucket's name.
    fn name(&self) -> &str;

    /// The age in force: how long a record is kept after it was written.
    fn age(&self) -> Option<Duration>;

    /// The number of replicas when it was opened.
    fn replicas(&self) -> u8;

    /// The largest value that it accepts, in bytes: [`VALUE_BYTES_MAX`], or less if the broker's limit is lower.
    fn value_bytes_max(&self) -> usize;

    /// The clock and the randomness of this bucket.
    fn env(&self) -> &Env;

    /// The default deadline for a request that starts now.
    fn deadline(&self) -> Instant;

    /// A key's newest version, from a member that believes it is the stream's leader. A version older than `at_least` is stale,
    /// and this waits for another member.
    fn last(
        &self,
        key: &Key,
        at_least: u64,
        by: Instant,
    ) -> impl Future<Output = Result<Option<NewestVersion>, Unknown>> + Send;

    /// A key's newest revision, 0 for none, from a member that believes it is the leader. On NATS this is a probe, which
    /// costs less than [`Bucket::last`]. The reply is not checked against what this process has seen.
    fn revision(&self, key: &Key, by: Instant) -> impl Future<Output = Result<u64, Unknown>> + Send {
        async move { Ok(self.last(key, 0, by).await?.map_or(0, |last| last.version.revision)) }
    }

    /// Sends a write once.
    ///
    /// # Errors
    /// A value above [`Bucket::value_bytes_max`], before anything is sent; or unknown, which says whether the write may still
    /// be stored.
    fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> impl Future<Output = Result<SendReply, Error>> + Send;

    /// Purges a key up to a revision, without a marker. A later revision stays. Returns how many revisions were removed.
    fn purge(&self, key: &Key, through: u64) -> impl Future<Output = Result<u64, Unknown>> + Send;

    /// Purges what a filter selects, up to a revision. With [`KeyFilter::every`], the bucket's next revision is above `through`.
    ///
    /// # Errors
    /// [`Cause::NoResponders`] if the store cannot do it; otherwise unknown.
    fn purge_all(&self, _filter: &KeyFilter, _through: u64) -> impl Future<Output = Result<(), Unknown>> + Send {
        std::future::ready(Err(Unknown::settled("purge", self.name(), Cause::NoResponders)))
    }

    /// Raises the bucket's age to the seat TTL, and stores the lease TTL beside it. An age that is at least as long stays.
    ///
    /// # Errors
    /// [`Cause::NoResponders`] if the store cannot do it; otherwise unknown.
    fn raise_age(&self, _ages: BucketAges) -> impl Future<Output = Result<(), Unknown>> + Send {
        std::future::ready(Err(Unknown::settled("raise age", self.name(), Cause::NoResponders)))
    }

    /// The leader's index of a filter: one request, without values.
    ///
    /// # Errors
    /// Unknown without a leader, for more keys than [`coordproto::listing::KEYS_MAX`], or for a stale reply.
    fn index(&self, filter: &KeyFilter, by: Instant) -> impl Future<Output = Result<KeyIndex, Unknown>> + Send;

    /// As [`Bucket::index`], with further requests for more keys. It names every key that existed throughout the call.
    ///
    /// # Errors
    /// As [`Bucket::index`]. The limit is [`coordproto::listing::PAGED_KEYS_MAX`] if the store has pages.
    fn paged_index(&self, filter: &KeyFilter, by: Instant) -> impl Future<Output = Result<KeyIndex, Unknown>> + Send {
        self.index(filter, by)
    }

    /// Starts a scan of the keys that a filter selects.
    fn scan_keys(
        &self,
        filter: &KeyFilter,
        values: ScanValues,
        by: Instant,
    ) -> impl Future<Output = Result<Self::KeyScan, Unknown>> + Send;

    /// Starts a scan of all records after sequence `after`, with their values.
    fn scan_after(&self, after: u64, by: Instant) -> impl Future<Output = Result<Self::KeyScan, Unknown>> + Send;

    /// A batched direct get: one member's records under these keys and filters at one instant.
    /// One request, without a leader or a consumer. The member may be stale, and may lack live keys.
    fn read_batch(&self, names: &[&str], by: Instant) -> impl Future<Output = Result<BatchRead, Unknown>> + Send;

    /// A full scan: all records of one member, and the leader's state of the stream afterwards. It takes one request for every
    /// 4 MiB. The member may be stale; [`FullScan::whole`] checks the result.
    ///
    /// # Errors
    /// Unknown when it does not finish by the deadline.
    fn scan_all(&self, by: Instant) -> impl Future<Output = Result<FullScan, Unknown>> + Send;

    /// The stream's state from its leader, the broker's clock included: one request, without keys.
    ///
    /// # Errors
    /// As [`Bucket::index`].
    fn stream_state(&self, by: Instant) -> impl Future<Output = Result<StreamState, Unknown>> + Send;

    /// As [`Bucket::stream_state`], with the term of the leader that replied.
    ///
    /// # Errors
    /// As [`Bucket::index`].
    fn term(&self, by: Instant) -> impl Future<Output = Result<TermState, Unknown>> + Send;

    /// Asks the leader to step down. A bucket without elections does nothing.
    ///
    /// # Errors
    /// Unknown. The leader may have stepped down.
    fn step_down(&self) -> impl Future<Output = Result<(), Unknown>> + Send {
        async { Ok(()) }
    }

    /// Whether the bucket's settings allow [`Bucket::tail`], and so also [`Bucket::read_batch`].
    fn reads_by_sequence(&self) -> bool;

    /// As [`Bucket::stream_state`], with the first sequence, the size and the leader, which a reader by sequence needs. `None`,
    /// without a request, unless [`Bucket::reads_by_sequence`].
    ///
    /// # Errors
    /// As [`Bucket::index`].
    fn head(&self, _by: Instant) -> impl Future<Output = Result<Option<StreamHead>, Unknown>> + Send {
        std::future::ready(Ok(None))
    }

    /// Up to `most` records that `filter` selects after sequence `after`, from one member at one instant: one request. The
    /// member may be stale, and may lack live keys.
    ///
    /// # Errors
    /// [`Cause::NoResponders`] if the bucket cannot be read by sequence; otherwise unknown.
    fn tail(
        &self,
        filter: &KeyFilter,
        after: u64,
        most: usize,
        by: Instant,
    ) -> impl Future<Output = Result<StreamTail, Unknown>> + Send {
        let _unused = (filter, after, most, by);
        std::future::ready(Err(Unknown::settled("tail", self.name(), Cause::NoResponders)))
    }

    /// As [`Bucket::tail`] of all keys, but usually cheaper in a large bucket. A page may come from several members, and have
    /// a key twice. `most` is an estimate, and so is `pending` unless it is 0.
    ///
    /// # Errors
    /// As [`Bucket::tail`].
    fn page_after(
        &self,
        after: u64,
        most: usize,
        by: Instant,
    ) -> impl Future<Output = Result<StreamTail, Unknown>> + Send {
        async move { self.tail(&KeyFilter::every(), after, most, by).await }
    }

    /// As [`Bucket::tail`] of all keys, for a reader that needs the sequences up to `last`. The records may come from several
    /// members, and `pending` is an estimate.
    ///
    /// # Errors
    /// As [`Bucket::tail`].
    fn tail_through(
        &self,
        after: u64,
        _last: u64,
        most: usize,
        by: Instant,
    ) -> impl Future<Output = Result<StreamTail, Unknown>> + Send {
        async move { self.tail(&KeyFilter::every(), after, most, by).await }
    }

    /// Gives the bucket's first pages to `take`, where that is faster than [`Bucket::page_after`]. It may stop after any page, or
    /// give none. `pending` is an estimate, so the caller always continues with `page_after`.
    fn first_pages(&self, take: &mut (dyn FnMut(StreamTail) + Send), by: Instant) -> impl Future<Output = ()> + Send {
        let _unused = (take, by);
        std::future::ready(())
    }

    /// Sends a message to the process that [serves](Bucket::serve) `name`, and returns its reply. Nothing stores the message.
    ///
    /// # Errors
    /// [`Cause::NoResponders`] if no process serves that name, also where the store carries no messages; otherwise unknown.
    fn ask(&self, name: &str, message: Bytes, by: Instant) -> impl Future<Output = Result<Bytes, Unknown>> + Send {
        let _unused = (message, by);
        std::future::ready(Err(Unknown::settled("ask", name, Cause::NoResponders)))
    }

    /// The messages to `name`, for as long as the stream is kept.
    ///
    /// # Errors
    /// Unknown without a connection.
    fn serve(&self, _name: &str) -> impl Future<Output = Result<BoxStream<'static, IncomingRequest>, Unknown>> + Send {
        std::future::ready(Ok(stream::pending().boxed()))
    }

    /// Whether the store may have lost this revision when it went back to an older copy.
    fn may_be_lost(&self, _revision: u64) -> bool {
        false
    }

    /// What this process remembers about the bucket. All clones share it.
    fn notes(&self) -> &BucketNotes;

    /// A key's newest version: a value, a removal marker, or `None`. It comes from the stream's leader, and is never older than
    /// a version that this process has seen, unless the store has lost that one.
    fn read(&self, key: &Key, by: Instant) -> impl Future<Output = Result<Option<KeyVersion>, Unknown>> + Send {
        async move { Ok(self.find(key, by).await?.map(|last| last.version)) }
    }

    /// As [`Bucket::read`], for a key that is usually absent. An absent key costs less, and a present one a second request.
    fn read_rare(&self, key: &Key, by: Instant) -> impl Future<Output = Result<Option<KeyVersion>, Unknown>> + Send {
        async move {
            // A probe is not checked against what this process has seen, and does not follow a barrier.
            if self.notes().revision(key) == 0 && !failover::needs_quorum() {
                match self.revision(key, by).await {
                    Ok(0) => return Ok(None),
                    Err(unknown) if !failover::should_retry(self.env(), &unknown) => return Err(unknown),
                    Ok(_) | Err(_) => {}
                }
            }
            self.read(key, by).await
        }
    }

    /// As [`Bucket::read`], with the data that a change needs, see [`modify::FirstRequest::Found`].
    fn find(&self, key: &Key, by: Instant) -> impl Future<Output = Result<Option<NewestVersion>, Unknown>> + Send {
        if failover::needs_quorum() && self.replicas() > 1 {
            Either::Left(Box::pin(newest::read_newest_by_quorum(self, key, by)))
        } else {
            Either::Right(newest::read_newest(self, key, 0, by))
        }
    }

    /// Writes a key under a condition.
    ///
    /// # Errors
    /// A value above [`Bucket::value_bytes_max`], before anything is sent; or unknown, which says whether the write may still
    /// be stored.
    fn put(
        &self,
        key: &Key,
        write: WriteContent,
        expect: ExpectedRevision,
    ) -> impl Future<Output = Result<PutAnswer, Error>> + Send {
        settle::put(self, key, write, expect)
    }

    /// The broker's clock, from [`Bucket::stream_state`] with the default deadline.
    fn clock(&self) -> impl Future<Output = Result<Timestamp, Unknown>> + Send {
        async { Ok(self.stream_state(self.deadline()).await?.clock) }
    }

    /// [`Bucket::read`] with the default deadline.
    fn get(&self, key: &Key) -> impl Future<Output = Result<Option<KeyVersion>, Unknown>> + Send {
        self.read(key, self.deadline())
    }

    /// Every key live throughout the listing, or unknown. [`ReadConsistency::Leader`] has an exception: a cut-off leader, for
    /// up to 20 s. `by` is the deadline of the whole listing. Dropping the future leaves no consumer behind.
    ///
    /// Repeated listings of a class that rarely changes come from a mirror, which all clones of the bucket share. [`listing`]
    /// describes the strategies.
    fn list(
        &self,
        filter: &KeyFilter,
        consistency: &ReadConsistency,
        by: Instant,
    ) -> impl Future<Output = Result<Listing, Unknown>> + Send {
        listing::list(self, filter, consistency, by)
    }

    /// The versions under `keys`, which `filter` selects, at an instant after the stream's sequence `seq`. Removal markers are
    /// included, and keys without a version are left out. Any up-to-date member replies, for a thousand keys at once.
    fn since(
        &self,
        filter: &KeyFilter,
        keys: &[Key],
        seq: u64,
        by: Instant,
    ) -> impl Future<Output = Result<Vec<(Key, KeyVersion)>, Unknown>> + Send {
        listing::batches::read_since(self, filter, keys, seq, by)
    }

    /// A listing certified by the leader, then the changes after it, from the same scan.
    fn watch(
        &self,
        filter: &KeyFilter,
        by: Instant,
    ) -> impl Future<Output = Result<BucketWatch<Self::KeyScan>, Unknown>> + Send {
        watch::watch(self, filter, by)
    }

    /// Writes a [`Barrier`], without any other effect.
    fn barrier(&self, by: Instant) -> impl Future<Output = Result<Barrier, Unknown>> + Send {
        listing::barrier::write(self, by)
    }
}

/// A coordination store, which opens buckets.
pub trait Store: Clone + Send + Sync + 'static {
    /// Its buckets.
    type Bucket: Bucket;

    /// Opens a bucket as it exists, or creates it.
    ///
    /// # Errors
    /// A specification that no broker accepts, fewer replicas than requested, or unknown.
    fn open(&self, spec: &BucketSpec) -> impl Future<Output = Result<Self::Bucket, OpenError>> + Send;

    /// Opens the bucket of `slot`, and logs how its settings differ from the requested ones. A store may return a bucket that
    /// it has already opened, see [`Buckets`](crate::slots::buckets::Buckets).
    ///
    /// # Errors
    /// As [`Store::open`], or a bucket whose records would never end.
    fn open_or_create(
        &self,
        slot: &Slot,
        spec: &BucketSpec,
    ) -> impl Future<Output = Result<Self::Bucket, OpenError>> + Send {
        opening::open_or_create(self, slot, spec)
    }

    /// As [`Store::open_or_create`], with the counts of the slot's operations.
    ///
    /// # Errors
    /// As [`Store::open_or_create`].
    fn open_slot(
        &self,
        slot: &'static Slot,
        spec: &BucketSpec,
    ) -> impl Future<Output = Result<SlotBucket<Self::Bucket>, OpenError>> + Send {
        async move { Ok(SlotBucket::of_opened(slot, self.open_or_create(slot, spec).await?)) }
    }

    /// Messages to every process that uses this store.
    fn broadcast(&self) -> Broadcast {
        Broadcast::memory()
    }

    /// Gathers the requests of this process that no caller waits for.
    fn bursts(&self) -> Bursts {
        Bursts::none()
    }

    /// The connection to the broker, for [metrics](crate::metrics). `None` for a store without one.
    fn connection(&self) -> Option<&Jetstream> {
        None
    }
}

/// Checks a value's size, by the same rule on every backend. Call it before the first of several writes.
///
/// # Errors
/// A value above [`Bucket::value_bytes_max`], with its record and its size.
pub fn check_value<B: Bucket>(bucket: &B, key: &Key, write: &WriteContent) -> Result<(), BadArgument> {
    match write {
        WriteContent::Value(value) => check_size(bucket, key, value.len()),
        WriteContent::Removal => Ok(()),
    }
}

/// The same check for a value of `bytes` bytes, which need not exist yet.
///
/// # Errors
/// As [`check_value`].
pub fn check_size<B: Bucket>(bucket: &B, key: &Key, bytes: usize) -> Result<(), BadArgument> {
    let limit = bucket.value_bytes_max();
    if bytes <= limit {
        return Ok(());
    }
    let given = format!("{bytes} bytes for {key} in {}", bucket.name());
    Err(BadArgument::new("value", given, format!("at most {limit} bytes")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_leaves_room_for_its_headers() {
        for (max_payload, most) in
            [(1 << 20, VALUE_BYTES_MAX), (8 << 20, VALUE_BYTES_MAX), (1 << 16, 65_280), (256, 0), (0, 0)]
        {
            assert_eq!(value_bytes_max(max_payload), most);
        }
    }
}
