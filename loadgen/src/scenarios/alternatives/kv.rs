//! Leases on the key-value store of `async_nats`, as its documentation shows. The bucket's age ends a lease.
//!
//! Its reads may come from a replica that is behind. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::time::Duration;

use async_nats::jetstream;
use async_nats::jetstream::kv::{Config, CreateErrorKind, Store, UpdateError, UpdateErrorKind};
use async_nats::jetstream::stream::StorageType;
use engine::broker::Access;
use engine::store::BucketSpec;
use futures_util::future::join_all;
use futures_util::stream::TryStreamExt;

use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use crate::harness::target::Unavailable;

/// Concurrent reads of a listing.
const READS_AT_ONCE: usize = 100;

/// The store, with one connection for each node.
#[derive(Clone)]
pub(super) struct Kv(Vec<Store>);

/// A seat, with the revision that its holder knows.
pub(super) struct Held {
    seat: String,
    revision: u64,
}

impl Kv {
    /// Connects every node and creates the bucket.
    pub(super) async fn open(
        access: &Access,
        nodes: usize,
        BucketSpec { name: bucket, replicas, .. }: BucketSpec,
        max_age: Duration,
    ) -> Result<Kv, Unavailable> {
        let num_replicas = usize::from(replicas);
        let storage = StorageType::File;
        let config = Config { bucket, history: 1, max_age, num_replicas, storage, ..Config::default() };
        let mut stores = Vec::new();
        for _ in 0..nodes {
            let client = access.connect_options().await?.connect(access.urls()).await;
            let context = jetstream::new(client.map_err(unavailable)?);
            let store = context.create_or_update_key_value(config.clone()).await;
            stores.push(store.map_err(unavailable)?);
        }
        Ok(Kv(stores))
    }
}

fn unavailable(error: impl std::fmt::Display) -> Unavailable {
    Unavailable::Client(format!("kv: {error}"))
}

/// Whether a write found the revision that it expected.
fn matched<T>(written: Result<T, UpdateError>) -> Result<Option<T>, Failed> {
    match written {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == UpdateErrorKind::WrongLastRevision => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

impl Leases for Kv {
    type Lease = Held;
    type Listing = Vec<Holding>;

    const RENEWS_APART: bool = true;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<Held> {
        match self.0[node].create(seat, node.to_string().into()).await {
            Ok(revision) => Ok(Some((Held { seat: seat.to_owned(), revision }, revision))),
            Err(error) if error.kind() == CreateErrorKind::AlreadyExists => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    /// The usual way reads the revision first. The cheapest way uses the revision of the last write.
    async fn renew(&self, node: usize, leases: &mut [Held], cheapest: bool) -> Vec<Answer> {
        let store = &self.0[node];
        let owner = node.to_string();
        let renew = async |held: &mut Held| {
            if !cheapest {
                let entry = store.entry(&held.seat).await.map_err(failed)?;
                let Some(entry) = entry.filter(|entry| entry.value == owner) else { return Ok(false) };
                held.revision = entry.revision;
            }
            let written = matched(store.update(&held.seat, owner.clone().into(), held.revision).await)?;
            held.revision = written.unwrap_or(held.revision);
            Ok(written.is_some())
        };
        join_all(leases.iter_mut().map(renew)).await
    }

    async fn release(&self, node: usize, held: Held) -> Answer {
        let deleted = self.0[node].delete_expect_revision(&held.seat, Some(held.revision)).await;
        Ok(matched(deleted)?.is_some())
    }

    async fn list(&self) -> Result<Vec<Holding>, Failed> {
        let store = &self.0[0];
        let keys = store.keys().await.map_err(failed)?.map_err(failed);
        let read = keys.map_ok(async |key| {
            let node = store.get(&key).await.map_err(failed)?;
            Ok(node.map(|node| (key, String::from_utf8_lossy(&node).into_owned())))
        });
        read.try_buffer_unordered(READS_AT_ONCE).try_filter_map(async |key| Ok(key)).try_collect().await
    }

    fn holdings(listing: Vec<Holding>) -> Vec<Holding> {
        listing
    }
}
