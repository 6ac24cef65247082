//! The engine's own leases and records. A claim gives a fencing token, and a quorum confirms a listing of seats, as in
//! `Coordination::list`.
//!
//! Uses [`engine::lease`] and [`engine::store`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::{Key, KeyClass, KeyFilter, Resource};
use coordproto::listing::KeyVersion;
use engine::lease::{self, LeaseClaim, LeaseRequest, LeaseView, ReleaseAnswer, RenewAnswer, Tenure};
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, Listing, PutAnswer, ReadConsistency, Store, WriteContent};

use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use super::records::Records;
use crate::harness::target::Unavailable;
use crate::scenarios::peers_args::SEAT_TTL_FACTOR;

/// The prefix of the plain records' keys.
const RECORDS: &str = "record.";

/// How long a listing of the plain records may take.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// The engine, with one connection for each node. With bound seats, each node also has its presence.
#[derive(Clone)]
pub(super) struct Engine(Vec<lease::Leases<NatsStore>>, Vec<Tenure>);

impl Engine {
    pub(super) async fn open(nodes: Vec<lease::Leases<NatsStore>>, is_bound: bool) -> Result<Engine, Failed> {
        let mut engine = Engine(nodes, Vec::new());
        for node in (0..engine.0.len()).filter(|_| is_bound) {
            let leases = &engine.0[node];
            leases.bind_seats(leases.lease_ttl() * SEAT_TTL_FACTOR).await.map_err(failed)?;
            match Box::pin(leases.claim(&engine.request(node, &format!("node:n{node}"))?)).await.map_err(failed)? {
                LeaseClaim::Held(presence) => engine.1.push(presence),
                LeaseClaim::Refused(refusal) => return Err(failed(refusal)),
            }
        }
        Ok(engine)
    }

    fn request(&self, node: usize, name: &str) -> Result<LeaseRequest, Failed> {
        Ok(LeaseRequest::new(Resource::parse(name).map_err(failed)?, format!("n{node}:0"), self.0[node].lease_ttl()))
    }

    async fn renew_all(&self, node: usize, leases: &[Tenure]) -> Vec<Answer> {
        let renewals = self.0[node].renew_all(leases).await.into_iter();
        renewals.map(|renewal| Ok(renewal.answer.map_err(failed)? == RenewAnswer::Extended)).collect()
    }
}

fn claimed(answer: Result<LeaseClaim, Error>) -> Claimed<Tenure> {
    match answer.map_err(failed)? {
        LeaseClaim::Held(lease) => {
            let token = lease.token();
            Ok(Some((lease, token)))
        }
        LeaseClaim::Refused(_) => Ok(None),
    }
}

impl Leases for Engine {
    type Lease = Tenure;
    type Listing = Vec<LeaseView>;

    const RENEWS_APART: bool = false;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<Tenure> {
        let leases = &self.0[node];
        let request = self.request(node, &format!("seat:{seat}"))?;
        let claim = match self.1.get(node) {
            Some(presence) => leases.claim_under(presence, &request).await,
            None => leases.claim(&request).await,
        };
        claimed(claim)
    }

    async fn claim_all(&self, node: usize, seats: &[String]) -> Vec<Claimed<Tenure>> {
        let leases = &self.0[node];
        let requests = seats.iter().map(|seat| self.request(node, &format!("seat:{seat}")));
        let requests = match requests.collect::<Result<Vec<_>, _>>() {
            Ok(requests) => requests,
            Err(error) => return vec![Err(error); seats.len()],
        };
        let claims = match self.1.get(node) {
            Some(presence) => leases.claim_all_under(presence, &requests).await,
            None => leases.claim_all(&requests).await,
        };
        claims.into_iter().map(claimed).collect()
    }

    /// Passes the last release of each seat on, as the reports and the offer of a placer do.
    async fn offer(&self, node: usize, seats: Vec<String>) {
        for seat in seats.iter().flat_map(|seat| Resource::parse(&format!("seat:{seat}"))) {
            let releases = self.0.iter().filter_map(|leases| leases.take_known_release(&seat));
            if let Some(last) = releases.max_by_key(|release| release.revision) {
                self.0[node].expect_release(&seat, last);
            }
        }
    }

    /// A node renews its bound seats in one of 20 heartbeats. So in the one that is measured, one of 20 nodes does.
    async fn renew(&self, node: usize, leases: &mut [Tenure], _cheapest: bool) -> Vec<Answer> {
        let Some(presence) = self.1.get(node..=node) else { return self.renew_all(node, leases).await };
        let answer = self.renew_all(node, presence).await.remove(0);
        let are_due =
            node.is_multiple_of(SEAT_TTL_FACTOR as usize) || leases.iter().any(|seat| seat.seat_ttl().is_none());
        if are_due && answer == Ok(true) { self.renew_all(node, leases).await } else { vec![answer; leases.len()] }
    }

    async fn release(&self, node: usize, lease: Tenure) -> Answer {
        Ok(self.0[node].release(&lease).await.map_err(failed)? == ReleaseAnswer::Released)
    }

    async fn list(&self) -> Result<Vec<LeaseView>, Failed> {
        self.0[0].list_by_quorum(&KeyClass::seat()).await.map_err(failed)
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
    store: NatsStore,
    reader: NatsBucket,
}

impl EngineRecords {
    pub(super) async fn open(
        spec: BucketSpec,
        writer: &NatsStore,
        store: &NatsStore,
    ) -> Result<EngineRecords, Unavailable> {
        let writer = writer.open(&spec).await?;
        let reader = store.open(&spec).await?;
        Ok(EngineRecords { spec, writer, store: store.clone(), reader })
    }
}

impl Records for EngineRecords {
    type Reader = NatsBucket;
    type Listing = Listing;

    const IS_ENGINE: bool = true;

    async fn write(&self, record: usize, value: Vec<u8>) -> Result<(), Failed> {
        let key = Key::parse(&format!("{RECORDS}{record}")).map_err(failed)?;
        match self.writer.put(&key, WriteContent::Value(value.into()), ExpectedRevision::Any).await.map_err(failed)? {
            PutAnswer::Stored(_) => Ok(()),
            PutAnswer::Conflict(_) => Err("a write without a condition had a conflict".to_owned()),
        }
    }

    async fn reader(&self, is_new: bool) -> Result<NatsBucket, Failed> {
        if is_new { self.store.open(&self.spec).await.map_err(failed) } else { Ok(self.reader.clone()) }
    }

    async fn list(reader: &NatsBucket) -> Result<Listing, Failed> {
        let class = KeyFilter::below(&Key::parse(RECORDS.trim_end_matches('.')).map_err(failed)?);
        Box::pin(reader.list(&class, &ReadConsistency::Leader, reader.env().now() + LIST_TIMEOUT)).await.map_err(failed)
    }

    fn entries(listing: &Listing) -> impl Iterator<Item = (&[u8], &[u8])> {
        listing.entries.iter().map(|(key, KeyVersion { value, .. })| {
            (key.as_str().trim_start_matches(RECORDS).as_bytes(), value.as_deref().unwrap_or_default())
        })
    }
}
