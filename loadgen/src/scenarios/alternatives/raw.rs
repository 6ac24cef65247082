//! The floor for claims: the engine's one write as a raw request, in buckets of their own.
//!
//! The engine creates those buckets, and its listing checks the claims. Uses [`RawSeats`].
//! Tests: `loadgen/tests/scenarios/peers.rs`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ::engine::lease::{self, LeaseConfig, LeaseView};
use ::engine::store::nats::NatsStore;
use ::engine::store::{Bucket, BucketSpec, Store};
use coordproto::record::token_base::{self, BaseRecord};
use coordproto::slot::{EPOCHS, LEASES};
use tokio::sync::Mutex;

use super::engine::Engine;
use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use crate::harness::baseline::seats::{RawSeat, RawSeats};
use crate::harness::run::Run;
use crate::harness::target::{Target, Unavailable};

/// The run's names for these buckets.
pub(super) const BUCKETS: [&str; 3] = ["raw_leases", "raw_duties", "raw_epochs"];

/// One raw connection for each node. It serves one call at a time.
#[derive(Clone)]
pub(super) struct Raw(Arc<Shared>);

struct Shared {
    nodes: Vec<Mutex<RawSeats>>,
    /// The seats that were released, by name. Their next claims expect these revisions.
    released: parking_lot::Mutex<HashMap<String, RawSeat>>,
    reader: Engine,
}

impl Raw {
    pub(super) async fn open(
        run: &Run,
        target: &Target,
        store: &NatsStore,
        nodes: usize,
        lease_ttl: Duration,
    ) -> Result<Raw, Unavailable> {
        let prefix = run.bucket("raw").name;
        let config = LeaseConfig { prefix, lease_ttl, replicas: run.replicas };
        let leases = lease::Leases::open(run.env.clone(), store, &config).await?;
        let ttl = leases.lease_ttl();
        let epochs = store.open(&BucketSpec::of(&EPOCHS, &config.prefix, ttl, run.replicas)).await?;
        let base = read_base(&epochs).await.map_err(Unavailable::Client)?;
        let mut connections = Vec::new();
        for node in 0..nodes {
            connections
                .push(Mutex::new(RawSeats::connect(&run.env, &target.access, &config.prefix, node, ttl, base).await?));
        }
        let reader = Engine::open(vec![leases], false).await.map_err(Unavailable::Client)?;
        Ok(Raw(Arc::new(Shared { nodes: connections, released: Default::default(), reader })))
    }
}

/// The base of the seats' tokens, which the engine has just opened.
async fn read_base(epochs: &impl Bucket) -> Result<u64, Failed> {
    let stored = epochs.get(&token_base::key(&LEASES)).await.map_err(failed)?;
    let value = stored.and_then(|version| version.value).ok_or("the engine has stored no base")?;
    Ok(BaseRecord::decode(&value).map_err(failed)?.base)
}

impl Leases for Raw {
    type Lease = RawSeat;
    type Listing = Vec<LeaseView>;

    const RENEWS_APART: bool = false;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<RawSeat> {
        self.claim_all(node, &[seat.to_owned()]).await.remove(0)
    }

    async fn claim_all(&self, node: usize, names: &[String]) -> Vec<Claimed<RawSeat>> {
        let mut seats: Vec<RawSeat> = {
            let mut released = self.0.released.lock();
            names.iter().map(|name| released.remove(name).unwrap_or_else(|| RawSeat::fresh(name))).collect()
        };
        let claimed = self.0.nodes[node].lock().await.claim(&mut seats).await.map_err(failed);
        let answer = |seat: RawSeat| {
            let token = seat.token;
            claimed.clone().map(|()| Some((seat, token)))
        };
        seats.into_iter().map(answer).collect()
    }

    async fn renew(&self, node: usize, seats: &mut [RawSeat], _cheapest: bool) -> Vec<Answer> {
        let renewed = self.0.nodes[node].lock().await.renew(seats).await;
        vec![renewed.map(|()| true).map_err(failed); seats.len()]
    }

    async fn release(&self, node: usize, seat: RawSeat) -> Answer {
        self.clear(node, vec![seat]).await.remove(0)
    }

    async fn clear(&self, node: usize, mut seats: Vec<RawSeat>) -> Vec<Answer> {
        let released = self.0.nodes[node].lock().await.release(&mut seats).await;
        let answers = vec![released.map(|()| true).map_err(failed); seats.len()];
        self.0.released.lock().extend(seats.into_iter().map(|seat| (seat.name.clone(), seat)));
        answers
    }

    async fn list(&self) -> Result<Vec<LeaseView>, Failed> {
        self.0.reader.list().await
    }

    fn holdings(listing: Vec<LeaseView>) -> Vec<Holding> {
        Engine::holdings(listing)
    }
}
