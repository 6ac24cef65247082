//! Remembers what the next claim of a lease will find, so that it needs no read.
//!
//! Without an entry, a claim expects no record. A wrong expectation is harmless, because the claim is a compare-and-set.
//! Entries come from this process's releases and refusals, from the messages of others, and from the read before a burst.
//!
//! Uses batched reads of any replica. Tests: `tests/src/cases/lease_claim.rs` and `lease_many.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coordproto::answer::{Error, Unknown};
use coordproto::key::{Key, Resource};
use coordproto::lease::{KnownVersion, LeaseRequest, ends_by_age};
use coordproto::listing::KeyVersion;
use coordproto::slot::DUTY_TTL_MAX;
use foldhash::HashMap;
use futures_util::future::try_join_all;
use parking_lot::Mutex;

use super::{Leases, LeasesInner};
use crate::env::Instant;
use crate::priority::Priority;
use crate::store::{BatchRead, Bucket, Store};

/// For how many leases a process keeps an entry. At the limit it forgets them all.
const ENTRIES_MAX: usize = 50_000;

/// A batched read takes two requests, which is worth it from this many unknown records on.
const READ_AHEAD_MIN: usize = 4;

/// What a claim expects to find.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExpectedRecord {
    NoRecord,
    /// A version that it may replace.
    Free(KnownVersion),
    /// A record that it has to read.
    SomeRecord,
}

#[derive(Clone, Copy)]
struct Expectation {
    expected: ExpectedRecord,
    learnt_at: Instant,
}

pub(super) struct ExpectedRecords {
    by_name: Mutex<HashMap<Arc<str>, Expectation>>,
    /// Whether a claim has met a record without expecting it, since the last burst began.
    has_met_record: AtomicBool,
}

impl Default for ExpectedRecords {
    fn default() -> ExpectedRecords {
        ExpectedRecords { by_name: Mutex::default(), has_met_record: AtomicBool::new(true) }
    }
}

impl ExpectedRecords {
    /// Makes the next burst read its unknown records first.
    pub(super) fn note_unexpected_record(&self) {
        self.has_met_record.store(true, Ordering::Relaxed);
    }
}

impl<S: Store> Leases<S> {
    /// Lets the next claim of a lease replace this released version without a read.
    pub fn expect_release(&self, resource: &Resource, release: KnownVersion) {
        self.inner.expect(resource, ExpectedRecord::Free(release));
    }

    /// Lets the next claim of a lease read its record first, unless a release is known.
    pub(crate) fn expect_record(&self, resource: &Resource) {
        if self.known_release(resource).is_none() {
            self.inner.expect(resource, ExpectedRecord::SomeRecord);
        }
    }

    /// The last release of a lease that this process knows.
    pub(crate) fn known_release(&self, resource: &Resource) -> Option<KnownVersion> {
        match self.inner.expected(resource) {
            ExpectedRecord::Free(release) => Some(release),
            ExpectedRecord::NoRecord | ExpectedRecord::SomeRecord => None,
        }
    }

    /// The last release of a lease that this process knows, for one that passes it on and leaves the claim to another.
    pub fn take_known_release(&self, resource: &Resource) -> Option<KnownVersion> {
        match self.inner.take_expected(resource) {
            ExpectedRecord::Free(release) => Some(release),
            ExpectedRecord::NoRecord | ExpectedRecord::SomeRecord => None,
        }
    }
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) fn expect(&self, resource: &Resource, expected: ExpectedRecord) {
        let mut by_name = self.expectations.by_name.lock();
        if by_name.len() >= ENTRIES_MAX {
            by_name.clear();
        }
        by_name.insert(resource.shared_name(), Expectation { expected, learnt_at: self.env.now() });
    }

    fn expected(&self, resource: &Resource) -> ExpectedRecord {
        let entry = self.expectations.by_name.lock().get(resource.name()).copied();
        self.unless_expired(resource, entry)
    }

    /// Removes the entry, because the caller's claim outdates it.
    pub(super) fn take_expected(&self, resource: &Resource) -> ExpectedRecord {
        let entry = self.expectations.by_name.lock().remove(resource.name());
        self.unless_expired(resource, entry)
    }

    fn unless_expired(&self, resource: &Resource, entry: Option<Expectation>) -> ExpectedRecord {
        let Some(Expectation { expected, learnt_at }) = entry else { return ExpectedRecord::NoRecord };
        let age = if self.ends_by_age(resource.class()) { self.age() } else { DUTY_TTL_MAX };
        if self.env.now().since(learnt_at) < age { expected } else { ExpectedRecord::NoRecord }
    }

    /// Reads the unknown records of a burst together, unless the last burst has met none.
    pub(super) async fn read_ahead(&self, burst: &[LeaseRequest]) {
        if burst.len() < READ_AHEAD_MIN {
            return;
        }
        let expects_records = self.expectations.has_met_record.swap(false, Ordering::Relaxed);
        let is_unknown = |resource: &&Resource| match self.expected(resource) {
            ExpectedRecord::NoRecord => expects_records,
            ExpectedRecord::Free(release) => release.base != self.base(resource).last_known(),
            ExpectedRecord::SomeRecord => true,
        };
        let unknown = burst.iter().map(|terms| &terms.resource).filter(is_unknown);
        let (seats, duties): (Vec<_>, Vec<_>) = unknown.partition(|resource| ends_by_age(resource.class()));
        for resources in [seats, duties] {
            if resources.len() >= READ_AHEAD_MIN
                && let Err(error) = Box::pin(Priority::Claim.run(self.read_expected(&resources))).await
            {
                // The claims then read for themselves.
                tracing::debug!(%error, "claimed_seats_unread");
            }
        }
    }

    /// Reads records of one bucket from any replica, and notes what their claims will find.
    ///
    /// A record may be stale. If it wrongly looks free, the claim conflicts. If it wrongly looks held, nothing would
    /// correct the refusal, so the claim reads such a record again.
    async fn read_expected(&self, resources: &[&Resource]) -> Result<(), Error> {
        let first = resources[0];
        let bucket = self.bucket(first);
        if !bucket.reads_by_sequence() {
            return Ok(());
        }
        let base = self.base(first).current().await?;
        // The claims need the check, so it runs beside this read.
        self.base(first).refresh_check();
        let mut versions = read_versions(bucket, resources).await?;
        let mut clock = None;
        if !versions.is_empty() {
            self.expectations.note_unexpected_record();
            clock = Some(self.clock_of(first.class()).await?);
        }
        // Together, so that the seats of one presence share its check.
        let judged = resources.iter().map(|resource| {
            let version = versions.remove(resource.key());
            async move {
                let Some(found) = self.evaluate_record(resource, version, clock).await? else {
                    self.take_expected(resource);
                    return Ok(());
                };
                let is_free = !found.live || self.presence_has_ended(&found).await?;
                let expected = match found.token() {
                    Some(token) if is_free => {
                        ExpectedRecord::Free(KnownVersion { revision: found.revision, token, base })
                    }
                    Some(_) | None => ExpectedRecord::SomeRecord,
                };
                self.expect(resource, expected);
                Ok(())
            }
        });
        try_join_all(Vec::from_iter(judged)).await.map(drop)
    }
}

/// The versions of these resources on one replica. Empty if they do not fit into one reply.
async fn read_versions<B: Bucket>(bucket: &B, resources: &[&Resource]) -> Result<HashMap<Key, KeyVersion>, Unknown> {
    let names: Vec<&str> = resources.iter().map(|resource| resource.key().as_str()).collect();
    Ok(match bucket.read_batch(&names, bucket.deadline()).await? {
        BatchRead::Whole(batch) => batch.entries.into_iter().collect(),
        BatchRead::TooMuch => HashMap::default(),
    })
}
