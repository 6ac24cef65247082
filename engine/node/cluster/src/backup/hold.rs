//! The right of one attempt to change the store: it holds the marker, and writes only shortly after it has renewed that.
//!
//! So an attempt whose marker is older than [`IDLE`] has no write under way, and another may take over. Uses
//! [`engine::store::bulk`]. Tests: `engine/node/tests/node/backup/unfinished.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use coordproto::record::config::pointer_key;
use coordproto::slot::{CHANNELS, CONFIG, EPOCHS, OBJECTS, Slot};
use crewlet_state::mail::channels;
use engine::env::Instant;
use engine::failover;
use engine::lease::{CHECK_LIFETIME, raise_bases};
use engine::store::{Bucket, ExpectedRevision, PutAnswer, WriteContent, bulk};
use nodeproto::backup::marker::{self, Marker, Phase};
use nodeproto::backup::records;

use super::{Buckets, Error, bucket};

/// An attempt renews an older marker before it writes.
const RENEW_AFTER: Duration = Duration::from_secs(1);

/// How long after a renewal it may send a write. That write ends within its deadline of 5 s.
const WRITES_WITHIN: Duration = Duration::from_secs(4);

/// How old the marker of an attempt must be before another one takes over.
const IDLE: Duration = Duration::from_secs(10);

/// How many records are sent together. Renewals of leases share their connection.
const TOGETHER: usize = 128;

/// The marker as it is stored.
pub(super) struct Found {
    pub(super) marker: Option<Marker>,
    pub(super) version: Option<KeyVersion>,
}

impl Found {
    pub(super) async fn read<B: Bucket>(buckets: &Buckets<B>) -> Result<Found, Unknown> {
        Found::of(bucket(buckets, &OBJECTS).get(&marker::key()).await?)
    }

    pub(super) fn of(version: Option<KeyVersion>) -> Result<Found, Unknown> {
        let marker = version.as_ref().and_then(|version| version.value.as_deref()).map(Marker::decode).transpose();
        Ok(Found { marker: marker.map_err(|cause| Unknown::settled("read", marker::KEY, cause))?, version })
    }

    pub(super) fn revision(&self) -> u64 {
        self.version.as_ref().map_or(0, |version| version.revision)
    }

    pub(super) fn unfinished(&self) -> Option<&Marker> {
        self.marker.as_ref().filter(|marker| marker.is_unfinished())
    }

    /// Fails while another attempt than `run` may still write.
    pub(super) async fn check_idle<B: Bucket>(&self, buckets: &Buckets<B>, run: u64) -> Result<(), Error> {
        if let Some(version) = &self.version
            && self.unfinished().is_some_and(|marker| marker.run != run)
            // A broker's clock that was set back gives a negative age.
            && version.written.duration_until(bucket(buckets, &OBJECTS).clock().await?).unsigned_abs() < IDLE
        {
            return Err(Error::Running);
        }
        Ok(())
    }
}

/// An attempt and its marker.
pub(super) struct Hold<'a, B> {
    pub(super) buckets: &'a Buckets<B>,
    pub(super) marker: Marker,
    revision: u64,
    /// When the last renewal was sent.
    renewed: Option<Instant>,
}

impl<'a, B: Bucket> Hold<'a, B> {
    /// An attempt that will write `marker` over the one that it has read.
    pub(super) fn over(buckets: &'a Buckets<B>, found: &Found, marker: Marker) -> Hold<'a, B> {
        Hold { buckets, marker, revision: found.revision(), renewed: None }
    }

    /// The attempt `run`, in a later step.
    pub(super) async fn resume(buckets: &'a Buckets<B>, run: u64) -> Result<Hold<'a, B>, Error> {
        let found = Found::read(buckets).await?;
        match &found.marker {
            Some(marker) if marker.run == run && marker.phase != Phase::Preparing => {
                Ok(Hold::over(buckets, &found, marker.clone()))
            }
            Some(marker) if marker.run != run => Err(Error::Superseded),
            Some(_) | None => Err(Error::Invalid(format!("the restore {run} has not begun"))),
        }
    }

    /// Stores the marker.
    pub(super) async fn save(&mut self) -> Result<(), Error> {
        let env = bucket(self.buckets, &OBJECTS).env();
        let sent = env.now();
        self.marker.write = env.random() >> 11;
        self.write(Some(self.marker.encode())).await?;
        self.renewed = Some(sent);
        Ok(())
    }

    /// Ends an attempt that has changed nothing, and puts back the marker of an earlier restore.
    pub(super) async fn give_up(mut self, earlier: Option<&Marker>) -> Result<(), Error> {
        self.write(earlier.filter(|marker| !marker.is_unfinished()).map(Marker::encode)).await
    }

    async fn write(&mut self, value: Option<Bytes>) -> Result<(), Error> {
        let objects = bucket(self.buckets, &OBJECTS);
        let write = value.clone().map_or(WriteContent::Removal, WriteContent::Value);
        self.revision = match objects.put(&marker::key(), write, ExpectedRevision::At(self.revision)).await? {
            PutAnswer::Stored(revision) => revision,
            PutAnswer::Conflict(Some(version)) if version.value == value => version.revision,
            PutAnswer::Conflict(other) => {
                return Err(match Found::of(other)?.marker {
                    // A repeated request of this attempt came between.
                    Some(other) if other.run == self.marker.run => {
                        Unknown::settled("write", marker::KEY, Cause::Contended { rounds: 1 }).into()
                    }
                    _ if self.marker.phase == Phase::Preparing => Error::Running,
                    _ => Error::Superseded,
                });
            }
        };
        Ok(())
    }

    /// Renews the marker if that is due. Returns until when writes may be sent.
    pub(super) async fn renew(&mut self) -> Result<Instant, Error> {
        let now = bucket(self.buckets, &OBJECTS).env().now();
        if let Some(renewed) = self.renewed.filter(|renewed| now < *renewed + RENEW_AFTER) {
            return Ok(renewed + WRITES_WITHIN);
        }
        self.save().await?;
        Ok(now + WRITES_WITHIN)
    }

    /// Writes records in their order.
    pub(super) async fn put(&mut self, slot: &Slot, mut records: &[(Key, WriteContent)]) -> Result<(), Error> {
        while let Some(together) = records.chunks(TOGETHER).next() {
            let until = self.renew().await?;
            records = &records[bulk::fill_front(bucket(self.buckets, slot), together, until).await?..];
        }
        Ok(())
    }

    /// Writes copied records as they must be under new revisions. The marker keeps the activation pointer for the end.
    pub(super) async fn restore(&mut self, slot: &Slot, copied: Vec<(Key, Option<Bytes>)>) -> Result<(), Error> {
        let mut writes = Vec::with_capacity(copied.len());
        for (key, value) in copied {
            if slot.name == CONFIG.name && key == pointer_key() {
                let text = value.map(|value| String::from_utf8(value.to_vec())).transpose();
                self.marker.pointer = text.map_err(|_| Error::Invalid("the pointer is not text".to_owned()))?;
            } else {
                let value = value.map(|value| match self.marker.taken_at {
                    Some(taken_at) if slot.name == CHANNELS.name => channels::restored(&key, value, taken_at),
                    _ => records::restored(slot, value),
                });
                writes.push((key, value.map_or(WriteContent::Removal, WriteContent::Value)));
            }
        }
        self.put(slot, &writes).await
    }

    /// Empties `config` and lifts its sequence above the floor, and raises the bases of the fencing tokens to it.
    pub(super) async fn lift(&mut self) -> Result<(), Error> {
        let until = self.renew().await?;
        let config = bucket(self.buckets, &CONFIG);
        bulk::empty(config, self.marker.floor, until).await?;
        // A key that was written beside the lift takes no conditional write until the leader changes.
        config.step_down().await?;
        failover::wait(config.env(), async { config.stream_state(config.deadline()).await }).await?;
        let epochs = bucket(self.buckets, &EPOCHS);
        raise_bases(epochs, self.marker.floor).await?;
        // After that, no process grants a token under an earlier base.
        epochs.env().sleep(CHECK_LIFETIME).await;
        Ok(())
    }

    /// Writes the activation pointer, and lets the nodes serve.
    pub(super) async fn finish(&mut self) -> Result<(), Error> {
        if let Some(pointer) = self.marker.pointer.clone() {
            self.put(&CONFIG, &[(pointer_key(), WriteContent::Value(pointer.into()))]).await?;
        }
        self.marker.phase = Phase::Finished;
        self.save().await?;
        tracing::info!(floor = self.marker.floor, "restore_finished");
        Ok(())
    }
}
