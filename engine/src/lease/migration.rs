//! Brings a store to the current lease protocol, and closes it for the processes of earlier releases.
//!
//! It runs when a process finds no base in `epochs`, so also in a new store. The bases are written last, and every step
//! can be repeated. So any number of processes may run it at once, and the next one finishes it after a crash.
//!
//! Uses the connection, because only NATS has older data. Steps: "The upgrade" in `docs/internals/leases.md`. Tests:
//! `engine/node/tests/node/stored`, `engine/node/tests/node/upgrade`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::jetstream::requests::StorageType;
use coordproto::key::{Key, KeyClass, KeyPrefix, Resource, escaped};
use coordproto::listing::PageCursor;
use coordproto::record::budget::without_batches;
use coordproto::record::hints::{HintRecord, is_transient};
use coordproto::record::lease::PROTOCOL;
use coordproto::record::token_base::{self, BaseRecord};
use coordproto::slot::{BUDGETS, DUTIES, EPOCHS, LEASES, Slot};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::Deserialize;

use super::{LeaseBuckets, LeaseConfig, LeasesInner};
use crate::broadcast::Broadcast;
use crate::jetstream::Jetstream;
use crate::store::listing::LIST_TIMEOUT;
use crate::store::nats::{NatsStore, stream_of, subject_of_epochs};
use crate::store::{
    Bucket, BucketSpec, ExpectedRevision, OpenError, PutAnswer, ReadConsistency, Store, WriteContent, bulk,
};

/// How often a process looks for older processes while it waits for them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often it logs for which one.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How many records are created at once.
const WRITES_AT_ONCE: usize = 64;

/// A user without a right gets no reply, so an error names the request's subject after these words.
const NEEDS_RIGHT: &str = "upgrade, which needs to publish to";

/// A live lease of an earlier release.
struct OlderLease {
    lease: String,
    owner: String,
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) async fn migrate<S: Store<Bucket = B>>(&self, store: &S, config: &LeaseConfig) -> Result<(), OpenError> {
        self.await_older_processes().await?;
        if let Some(jetstream) = store.connection() {
            set_subject(jetstream, self.epochs.name(), subject_of_epochs(self.epochs.name())).await?;
            close_groups_and_move_budgets(jetstream, store, config).await?;
            self.replace_counters(jetstream).await?;
        }
        // An older counter never passed the sequence of its bucket, and none can be written any more.
        let floor = self.epochs.barrier(self.epochs.deadline()).await?.revision;
        for slot in token_base::SLOTS {
            let key = token_base::key(slot);
            let record = WriteContent::Value(BaseRecord::above(floor).encode());
            // An operator's removal has left a marker.
            if let PutAnswer::Conflict(Some(found)) =
                self.epochs.put(&key, record.clone(), ExpectedRevision::At(0)).await?
                && found.value.is_none()
            {
                let _created_by_one = self.epochs.put(&key, record, ExpectedRevision::At(found.revision)).await?;
            }
        }
        Ok(())
    }

    /// Waits for the leases of stopped processes to end. After that time, their owner still runs.
    async fn await_older_processes(&self) -> Result<(), OpenError> {
        // After an election, a presence can last a second TTL.
        let until = self.env.now() + self.lease_ttl * 2 + POLL_INTERVAL;
        let mut log_at = self.env.now();
        while let Some(OlderLease { lease, owner }) = self.find_older_lease().await? {
            if self.env.now() >= until {
                return Err(OpenError::OlderProcess { lease, owner });
            }
            if self.env.now() >= log_at {
                tracing::warn!(lease, owner, "upgrade_waits_for_older_process");
                log_at = self.env.now() + LOG_INTERVAL;
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// A live seat of an older protocol, or its presence that is not draining.
    async fn find_older_lease(&self) -> Result<Option<OlderLease>, Unknown> {
        if self.leases.stream_state(self.leases.deadline()).await?.records == 0 {
            return Ok(None);
        }
        for class in [KeyClass::node(), KeyClass::seat()] {
            for listed in self.list_live(&class, &ReadConsistency::Leader).await? {
                let Some(record) = listed.found.record.filter(|record| record.protocol < PROTOCOL) else { continue };
                let is_draining =
                    class == KeyClass::node() && record.meta.as_ref().is_some_and(|meta| meta["draining"] == true);
                if let Some(owner) = record.owner.filter(|_| !is_draining) {
                    return Ok(Some(OlderLease { lease: record.resource, owner }));
                }
            }
        }
        Ok(None)
    }

    /// Turns the hints in the seats' counters into records, and purges every counter.
    async fn replace_counters(&self, jetstream: &Jetstream) -> Result<(), Error> {
        #[derive(Deserialize)]
        struct OlderCounter {
            preferred: String,
        }
        let epochs = &self.epochs;
        if epochs.stream_state(epochs.deadline()).await?.records == 0 {
            return Ok(());
        }
        let by = self.env.now() + LIST_TIMEOUT;
        let counters = epochs.list(&KeyClass::seat().filter(), &ReadConsistency::Leader, by).await?;
        let mut seats_by_node = BTreeMap::<String, Vec<Resource>>::new();
        for (key, version) in counters.entries {
            if let Ok(seat) = Resource::from_key(&key)
                && let Some(Ok(OlderCounter { preferred })) = version.value.as_deref().map(serde_json::from_slice)
                && !is_transient(&preferred)
            {
                seats_by_node.entry(preferred).or_default().push(seat);
            }
        }
        let mut hints = Vec::new();
        for (node, seats) in seats_by_node {
            // No process can have a name that is too long for a key.
            let Ok(key) = HintRecord::key(&node) else { continue };
            hints.push((key, HintRecord::of(seats.iter().map(|seat| &seat.name()["seat:".len()..])).encode()));
        }
        create_missing(epochs, hints).await?;
        let counters = format!("{}.>", subject_of_epochs(epochs.name()));
        // A member's check for lost records can account only for a purge that names a sequence.
        let through = epochs.barrier(epochs.deadline()).await?.revision;
        let stream = stream_of(epochs.name());
        let purged = jetstream.purge(&stream, &counters, Some(through), self.env.now() + LIST_TIMEOUT).await;
        purged.map_err(|unknown| unknown.during(NEEDS_RIGHT, format!("$JS.API.STREAM.PURGE.{stream}")))?;
        Ok(())
    }
}

/// Makes a stream take only this subject. Its records stay readable. A missing stream stays missing.
async fn set_subject(jetstream: &Jetstream, bucket: &str, subject: String) -> Result<(), Unknown> {
    let stream = stream_of(bucket);
    let Some(info) = jetstream.info(&stream, None, jetstream.deadline()).await? else { return Ok(()) };
    let mut config = info.config().map_err(|garbage| Unknown::settled("upgrade", bucket, garbage.into()))?;
    if config.subjects != [subject.as_str()] {
        config.subjects = vec![subject];
        let updated = jetstream.update_stream(&config, jetstream.deadline()).await;
        updated.map_err(|unknown| unknown.during(NEEDS_RIGHT, format!("$JS.API.STREAM.UPDATE.{stream}")))?;
        tracing::info!(bucket, "bucket_closed_for_older_releases");
    }
    Ok(())
}

/// The longest name of a group in an older release.
const OLDER_NAME_BYTES_MAX: usize = 64;

/// The name of an older release's bucket for a `kind` such as `group`.
fn older_bucket_name(prefix: &str, kind: &str, name: &str, slot: &Slot) -> String {
    format!("{prefix}-{kind}-{name}_{}", slot.name)
}

/// The names of the groups or the budgets that have a bucket of this slot.
fn names_of<'a>(streams: &'a [String], prefix: &str, kind: &str, slot: &Slot) -> Vec<&'a str> {
    let start = stream_of(&format!("{prefix}-{kind}-"));
    let end = format!("_{}", slot.name);
    streams.iter().filter_map(|stream| stream.strip_prefix(&start)?.strip_suffix(&end)).collect()
}

async fn close_groups_and_move_budgets<S: Store>(
    jetstream: &Jetstream,
    store: &S,
    config: &LeaseConfig,
) -> Result<(), OpenError> {
    let prefix = &config.prefix;
    let streams = jetstream.stream_names(jetstream.deadline()).await?;
    for group in names_of(&streams, prefix, "group", &EPOCHS) {
        let bucket = older_bucket_name(prefix, "group", group, &EPOCHS);
        set_subject(jetstream, &bucket, subject_of_epochs(&bucket)).await?;
    }
    for budget in names_of(&streams, prefix, "budget", &BUDGETS) {
        // A budget has no leases, so these buckets are those of a fleet with such a prefix.
        let is_fleet = streams.contains(&stream_of(&older_bucket_name(prefix, "budget", budget, &LEASES)));
        let Ok(below) = KeyPrefix::budget(budget) else { continue };
        if !is_fleet {
            let spec = BucketSpec::of(&BUDGETS, prefix, config.lease_ttl, config.replicas);
            let budgets = store.open_or_create(&BUDGETS, &spec).await?;
            move_budget(jetstream, &older_bucket_name(prefix, "budget", budget, &BUDGETS), &budgets, &below).await?;
        }
    }
    Ok(())
}

/// Closes a budget's own bucket, and copies its records. The bucket stays, because an older process would create it again.
async fn move_budget<B: Bucket>(
    jetstream: &Jetstream,
    name: &str,
    budgets: &B,
    below: &KeyPrefix,
) -> Result<(), Error> {
    set_subject(jetstream, name, format!("$KV.{name}.{}", Key::barrier())).await?;
    let Some(old) = NatsStore::new(jetstream.clone(), StorageType::File).open_existing(name).await? else {
        return Err(Unknown::settled("upgrade", name, Cause::NoResponders).into());
    };
    // Every charge that the stream has accepted is stored before this write.
    old.barrier(old.deadline()).await?;
    let mut newest = BTreeMap::new();
    let mut next = Some(PageCursor::default());
    while let Some(cursor) = next {
        let (entries, following) = bulk::page(&old, cursor).await?;
        next = following;
        newest.extend(entries.into_iter().map(|(key, version)| (below.key(&key), version.value)));
    }
    let moved = newest.into_iter().filter_map(|(key, value)| Some((key, without_batches(value?))));
    create_missing(budgets, moved.collect()).await?;
    tracing::info!(bucket = name, "budget_moved");
    Ok(())
}

/// Stores the records whose keys have none. Another process has stored the others, and may have changed them since.
async fn create_missing<B: Bucket>(bucket: &B, records: Vec<(Key, Bytes)>) -> Result<(), Error> {
    let create = |(key, value)| async move {
        bucket.put(&key, WriteContent::Value(value), ExpectedRevision::At(0)).await.map(drop)
    };
    stream::iter(records).map(Ok).try_for_each_concurrent(WRITES_AT_ONCE, create).await
}

/// Deletes the buckets in which an earlier release kept a group's leases. While one of those is live, it returns its owner.
///
/// The group's closed `epochs` stays, because an older process would create it again.
pub(crate) async fn retire_older_group(
    jetstream: &Jetstream,
    prefix: &str,
    group: &str,
) -> Result<Option<String>, Unknown> {
    // Earlier releases refused other names, and no bucket can have them.
    if group.len() > OLDER_NAME_BYTES_MAX || escaped(group) != group {
        return Ok(None);
    }
    let store = NatsStore::new(jetstream.clone(), StorageType::File);
    let bucket_of = |slot| older_bucket_name(prefix, "group", group, slot);
    let Some(leases) = store.open_existing(&bucket_of(&LEASES)).await? else { return Ok(None) };
    let epochs = bucket_of(&EPOCHS);
    // No group has a base, so these buckets are those of a fleet with such a prefix.
    if let Some(epochs) = store.open_existing(&epochs).await?
        && epochs.get(&token_base::key(&LEASES)).await?.is_some()
    {
        return Ok(None);
    }
    set_subject(jetstream, &epochs, subject_of_epochs(&epochs)).await?;
    let ttl = super::lease_ttl_of(&leases).unwrap_or_default();
    let buckets = LeaseBuckets { duties: leases.clone(), epochs: leases.clone(), leases };
    if let Some(older) = LeasesInner::new(buckets, ttl, Broadcast::memory()).find_older_lease().await? {
        return Ok(Some(older.owner));
    }
    // `leases` goes last, because only it makes the next process look.
    for bucket in [bucket_of(&DUTIES), bucket_of(&LEASES)] {
        // The group needs no deletion, and its user may lack that right.
        if let Err(unknown) = store.delete(&bucket).await {
            tracing::warn!(bucket, %unknown, "older_bucket_not_deleted");
            break;
        }
    }
    Ok(None)
}
