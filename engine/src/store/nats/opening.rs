//! Opens a bucket on NATS: finds or creates its stream, checks its settings, and waits until it takes writes.
//!
//! Uses the checks of `store/opening.rs`. Tests: `tests/src/cases/opening.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::jetstream as api;
use coordproto::jetstream::ages::change_age;
use coordproto::jetstream::lasting::{LastingRefusal, NO_JETSTREAM, NOT_CLUSTERED};
use coordproto::jetstream::requests::StreamConfig;
use coordproto::slot::{EPOCHS, Slot};

use super::loss::LossWatch;
use super::{NatsBucket, NatsStore, STREAM_NOT_FOUND, age_of, stream_of, subject_of_epochs};
use crate::backoff::Backoff;
use crate::broadcast::{Broadcast, domain_token};
use crate::bursts::Bursts;
use crate::env::Instant;
use crate::jetstream::{self, Jetstream};
use crate::store::opening::{self, check_stream};
use crate::store::{BucketNotes, BucketSpec, OpenError, Store};

/// How long opening a bucket may take. A new cluster must first elect leaders.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// A key that is never written: no name escapes to it.
const PROBE_KEY: &str = "=probe";

impl NatsStore {
    fn domain(&self) -> Option<&str> {
        self.domain.get()?.as_deref()
    }

    fn may_create(&self, spec: &BucketSpec) -> bool {
        self.foreign_prefix.as_ref().is_none_or(|start| !spec.name.starts_with(&**start))
    }

    /// Opens a bucket as it is, without a write and without checking its settings. `None` if there is no such bucket.
    pub(crate) async fn open_existing(&self, name: &str) -> Result<Option<NatsBucket>, Unknown> {
        let Some(info) = self.jetstream.info(&stream_of(name), None, self.jetstream.deadline()).await? else {
            return Ok(None);
        };
        let config = info.config().map_err(|garbage| Unknown::settled("open", name, garbage.into()))?;
        self.bucket(name, &config, &info).map(Some)
    }

    fn bucket(&self, name: &str, config: &StreamConfig, info: &api::StreamInfo) -> Result<NatsBucket, Unknown> {
        let domain = info.domain().map_err(|garbage| Unknown::settled("open", name, garbage.into()))?;
        self.domain.get_or_init(|| domain);
        let mut notes = BucketNotes::new(self.jetstream.env());
        notes.distance = self.jetstream.distance().clone();
        notes.set_records(info.messages);
        notes.set_ages(info.ages(), info.last_seq);
        Ok(NatsBucket {
            jetstream: self.jetstream.clone(),
            name: name.into(),
            stream: stream_of(name).into(),
            prefix: format!("$KV.{name}.").into(),
            process_prefix: format!("_CREWLET.{name}.{}", domain_token(self.domain())).into(),
            age: age_of(config),
            replicas: u8::try_from(config.replicas).unwrap_or(u8::MAX),
            keeps_one_revision: config.max_msgs_per_subject == 1,
            reads_by_sequence: config.max_msgs_per_subject == 1 && config.allow_direct,
            notes: Arc::new(notes),
            is_checking_rollback: Arc::default(),
            size: Arc::default(),
            loss: Arc::new(LossWatch::new(self.jetstream.losses())),
        })
    }

    /// Creates a bucket's stream if it does not exist, and waits until writes from this connection reach it. Returns the
    /// stream's configuration and description.
    async fn open_or_create_stream(&self, spec: &BucketSpec) -> Result<(StreamConfig, api::StreamInfo), OpenError> {
        let jetstream = &self.jetstream;
        let env = self.jetstream.env();
        let stream = stream_of(&spec.name);
        let until = env.now() + OPEN_TIMEOUT;
        let retry_wait_max = Duration::from_millis(if self.may_create(spec) { 320 } else { 3000 });
        let mut retry = Backoff::new(retry_wait_max / 32, retry_wait_max);
        let mut refused = None;
        loop {
            // A refusal or a missing reply is not final: the next read of the stream decides.
            let unknown = match jetstream.info(&stream, None, jetstream.deadline().min(until)).await {
                Ok(Some(info)) => {
                    match self.check_writes_reach_leader(&spec.name, jetstream.deadline().min(until)).await {
                        Ok(()) => {
                            let found = info.config().map(|config| (config, info));
                            return found
                                .map_err(|garbage| Unknown::settled("open", &*spec.name, garbage.into()).into());
                        }
                        Err(unknown) => Some(unknown),
                    }
                }
                Ok(None) | Err(Unknown { cause: Cause::Unavailable { err_code: NO_JETSTREAM, .. }, .. }) => {
                    // A refusal is final only if the stream is still missing. The broker also refuses when another node has just
                    // created this same stream as the last one that the account allows.
                    if let Some(refusal) = &refused {
                        return Err(self.refused_bucket(&spec.name, refusal));
                    }
                    match self.create_stream(spec, until).await {
                        Ok(refusal) => {
                            refused = refusal;
                            None
                        }
                        Err(unknown) => Some(unknown),
                    }
                }
                Err(unknown) => Some(unknown),
            };
            if let Some(unknown) = unknown {
                if env.now() >= until {
                    return Err(unknown.during("open", &*spec.name).into());
                }
                tracing::debug!(target: "engine::store::nats", bucket = spec.name, %unknown, "bucket_open_retried");
            }
            retry.wait(env).await;
        }
    }

    /// Requests the creation of a stream. Returns the broker's refusal, if a retry cannot change it.
    async fn create_stream(&self, spec: &BucketSpec, until: Instant) -> Result<Option<LastingRefusal>, Unknown> {
        if !self.may_create(spec) {
            return Err(Unknown::settled("open", &*spec.name, STREAM_NOT_FOUND));
        }
        let timeout = |_| Unknown::settled("create stream", &*spec.name, Cause::Timeout);
        let permit = self.jetstream.env().within(until, self.creations.acquire()).await.map_err(timeout)?;
        let _permit = permit.expect("the semaphore is never closed");
        let age = spec.age.unwrap_or_default();
        let mut config = StreamConfig::bucket(&spec.name, age, self.storage, usize::from(spec.replicas));
        if spec.name.strip_suffix(EPOCHS.name).is_some_and(|prefix| prefix.ends_with('_')) {
            config.subjects = vec![subject_of_epochs(&spec.name)];
        }
        config.max_bytes = self.max_bytes(&spec.name).unwrap_or(config.max_bytes);
        let refusal = self.jetstream.create_unless_refused(&config, self.jetstream.deadline().min(until)).await?;
        if self.accepts_lone_server && refusal.as_ref().is_some_and(|refusal| refusal.err_code == NOT_CLUSTERED) {
            config.replicas = 1;
            return self.jetstream.create_unless_refused(&config, self.jetstream.deadline().min(until)).await;
        }
        Ok(refusal)
    }

    /// Whether the server of an existing stream is outside a cluster. A lone leaf node names a cluster in its greeting and in
    /// its descriptions, so only its refusal of more replicas shows that. A cluster changes nothing, because the stream exists.
    async fn is_lone_server(&self, existing: &StreamConfig, replicas: u8) -> Result<bool, Unknown> {
        let replicated = StreamConfig { replicas: usize::from(replicas), ..existing.clone() };
        let refusal = self.jetstream.create_unless_refused(&replicated, self.jetstream.deadline()).await?;
        Ok(refusal.is_some_and(|refusal| refusal.err_code == NOT_CLUSTERED))
    }

    /// Checks that a write from this connection reaches the leader. After a stream's creation, other members may not yet know
    /// its subjects. This write expects a revision of a key that has none, so the leader refuses it.
    async fn check_writes_reach_leader(&self, bucket: &str, by: Instant) -> Result<(), Unknown> {
        let subject = format!("$KV.{bucket}.{PROBE_KEY}");
        match self.jetstream.put(&subject, jetstream::PublishOptions::at(1), Bytes::new(), by).await {
            Ok(_refused) => Ok(()),
            Err(Error::Unknown(unknown)) => Err(unknown),
            // The headers alone exceed the broker's limit, as they would for every write.
            Err(Error::BadArgument(error)) => {
                Err(Unknown::settled("open", bucket, Cause::TooLarge(error.to_string().into())))
            }
        }
    }
}

impl Store for NatsStore {
    type Bucket = NatsBucket;

    fn broadcast(&self) -> Broadcast {
        Broadcast::nats(self.jetstream.clone(), self.domain())
    }

    fn bursts(&self) -> Bursts {
        self.jetstream.bursts().clone()
    }

    fn connection(&self) -> Option<&Jetstream> {
        Some(&self.jetstream)
    }

    async fn open_or_create(&self, slot: &Slot, spec: &BucketSpec) -> Result<NatsBucket, OpenError> {
        // A process that creates no bucket has no settings that could differ.
        if self.may_create(spec) { opening::open_or_create(self, slot, spec).await } else { self.open(spec).await }
    }

    async fn open(&self, spec: &BucketSpec) -> Result<NatsBucket, OpenError> {
        spec.check()?;
        let (mut config, info) = self.open_or_create_stream(spec).await?;
        check_stream(&spec.name, &config, self.storage)?;
        self.raise_size(&spec.name, &mut config).await?;
        let has_too_few_replicas = config.replicas < usize::from(spec.replicas);
        let is_lone =
            has_too_few_replicas && self.accepts_lone_server && self.is_lone_server(&config, spec.replicas).await?;
        let spec = &BucketSpec { replicas: if is_lone { 1 } else { spec.replicas }, ..spec.clone() };
        if let Some(raised) = spec.check_existing(config.replicas, age_of(&config))? {
            tracing::info!(target: "engine::store::nats", bucket = spec.name, from = ?config.max_age, to = ?raised, "bucket_age_raised");
            change_age(&mut config, raised, info.ts);
            let by = self.jetstream.deadline();
            self.jetstream
                .update_stream(&config, by)
                .await
                .map_err(|unknown| unknown.during("raise age", &*spec.name))?;
            (config, _) = self.open_or_create_stream(spec).await?;
        }
        Ok(self.bucket(&spec.name, &config, &info)?)
    }
}
