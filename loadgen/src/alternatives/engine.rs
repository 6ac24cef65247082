//! The engine's own leases and records. A claim gives a fencing token, and the leader certifies a listing.
//!
//! Uses [`engine::lease`] and [`engine::store`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::time::Duration;

use coordproto::key::{Class, Filter, Key, Resource};
use coordproto::listing::Version;
use engine::lease::{self, Claim, Lease, LeaseRequest, LeaseView, Release, Renew};
use engine::store::nats::{Nats, NatsBucket};
use engine::store::{Bucket, BucketSpec, Expect, Listing, Put, ReadConsistency, Store, Write};

use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use super::records::Records;
use crate::target::Unavailable;

/// The prefix of the plain records' keys.
const RECORDS: &str = "record.";

/// How long a listing of the plain records may take.
const LIST_WITHIN: Duration = Duration::from_secs(30);

/// The engine, with one connection for each node.
#[derive(Clone)]
pub(super) struct Engine(pub(super) Vec<lease::Leases<Nats>>);

impl Leases for Engine {
    type Lease = Lease;
    type Listing = Vec<LeaseView>;

    const RENEWS_APART: bool = false;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<Lease> {
        let leases = &self.0[node];
        let resource = Resource::parse(&format!("seat:{seat}")).map_err(failed)?;
        let request = LeaseRequest::new(resource, format!("n{node}:0"), leases.lease_ttl());
        match leases.claim(&request).await.map_err(failed)? {
            Claim::Held(lease) => {
                let token = lease.epoch();
                Ok(Some((lease, token)))
            }
            Claim::Refused(_) => Ok(None),
        }
    }

    async fn renew(&self, node: usize, leases: &mut [Lease], _cheapest: bool) -> Vec<Answer> {
        let renewals = self.0[node].renew_all(leases).await.into_iter();
        renewals.map(|renewal| Ok(renewal.answer.map_err(failed)? == Renew::Extended)).collect()
    }

    async fn release(&self, node: usize, lease: Lease) -> Answer {
        Ok(self.0[node].release(&lease).await.map_err(failed)? == Release::Released)
    }

    async fn list(&self) -> Result<Vec<LeaseView>, Failed> {
        self.0[0].list(&Class::seat(), &ReadConsistency::Leader).await.map_err(failed)
    }

    fn holdings(listing: Vec<LeaseView>) -> Vec<Holding> {
        let holding = |view: LeaseView| {
            let node = view.owner.trim_start_matches('n').trim_end_matches(":0");
            (view.resource.name().trim_start_matches("seat:").to_owned(), node.to_owned())
        };
        listing.into_iter().map(holding).collect()
    }
}

/// A bucket whose records do not expire.
pub(super) struct EngineRecords {
    spec: BucketSpec,
    writer: NatsBucket,
    /// The readers' connection.
    store: Nats,
    reader: NatsBucket,
}

impl EngineRecords {
    pub(super) async fn open(spec: BucketSpec, writer: &Nats, store: &Nats) -> Result<EngineRecords, Unavailable> {
        let (writer, reader) = (writer.open(&spec).await?, store.open(&spec).await?);
        Ok(EngineRecords { spec, writer, store: store.clone(), reader })
    }
}

impl Records for EngineRecords {
    type Reader = NatsBucket;
    type Listing = Listing;

    const IS_ENGINE: bool = true;

    async fn write(&self, record: usize, value: Vec<u8>) -> Result<(), Failed> {
        let key = Key::parse(&format!("{RECORDS}{record}")).map_err(failed)?;
        match self.writer.put(&key, Write::Value(value.into()), Expect::Any).await.map_err(failed)? {
            Put::Stored(_) => Ok(()),
            Put::Conflict(_) => Err("a write without a condition had a conflict".to_owned()),
        }
    }

    async fn reader(&self, is_new: bool) -> Result<NatsBucket, Failed> {
        if is_new { self.store.open(&self.spec).await.map_err(failed) } else { Ok(self.reader.clone()) }
    }

    async fn list(reader: &NatsBucket) -> Result<Listing, Failed> {
        let class = Filter::below(&Key::parse(RECORDS.trim_end_matches('.')).map_err(failed)?);
        Box::pin(reader.list(&class, &ReadConsistency::Leader, reader.env().now() + LIST_WITHIN)).await.map_err(failed)
    }

    fn entries(listing: &Listing) -> impl Iterator<Item = (&[u8], &[u8])> {
        listing.entries.iter().map(|(key, Version { value, .. })| {
            (key.as_str().trim_start_matches(RECORDS).as_bytes(), value.as_deref().unwrap_or_default())
        })
    }
}
