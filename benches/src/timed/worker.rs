//! Runs the operations that the gate names on standard input, and replies with their time on standard output.
//!
//! The gate also drives the worker of a base commit, so the lines of [`main`] keep their meaning. Tests: in this file.

use std::collections::HashMap;
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use coordproto::jetstream::requests::StorageType;
use coordproto::key::{KeyClass, Resource};
use coordproto::lease::LeaseRequest;
use coordproto::slot::{LEASES, RetentionSettings};
use coordproto::window::{Windows, Zone};
use engine::broker::{Access, Tls};
use engine::env::Env;
use engine::jetstream::{ConnectionOptions, Jetstream};
use engine::lease::{LeaseClaim, LeaseConfig, Leases, ReleaseAnswer, RenewAnswer, Tenure};
use engine::slots::budgets::{Budgets, Caps};
use engine::store::nats::{NatsBucket, NatsStore};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};
use engine::{slots, tasks};
use jiff::Timestamp;

use super::program::Program;

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Longer than any run, so no lease needs a renewal.
const TTL: Duration = Duration::from_secs(24 * 60 * 60);

const OWNER: &str = "n007:9f86d081884c7d65";

/// How many claims fill a fleet at once.
const CLAIMS_AT_ONCE: usize = 500;

/// How many seats change between two listings of `list-again`.
const CHANGED: usize = 10;

/// Serves the gate until standard input ends. The first line is `URL PREFIX REPLICAS`.
///
/// Every other line is `STEP OPERATION SEATS TIMES`. The step `prepare` does the work that the gate must not measure, and `run`
/// does the rest. `SEATS` selects the fleet with that many held seats. The line `plant COMPUTE SLEEP` has no reply, and adds that
/// many nanoseconds of work and of waiting to each later operation.
///
/// # Errors
/// An invalid line, or an operation that fails or has a wrong result.
pub fn main() -> Outcome {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(Box::pin(async {
        let mut worker = Worker::connect(&next_line().await?).await?;
        loop {
            let line = next_line().await?;
            if line.is_empty() {
                return Ok(());
            }
            match line.strip_prefix("plant ") {
                Some(times) => worker.planted = Planted::parse(times)?,
                None => println!("{}", worker.obey(&line).await?.as_nanos()),
            }
        }
    }))
}

/// Reads outside the runtime, so that the connection stays served.
async fn next_line() -> std::io::Result<String> {
    tasks::blocking(|| std::io::stdin().lines().next().unwrap_or_else(|| Ok(String::new()))).await
}

struct Worker {
    site: Site,
    store: NatsStore,
    fleets: HashMap<usize, Fleet>,
    planted: Planted,
}

/// A loss in each operation, to test the gate.
#[derive(Default)]
struct Planted {
    compute: Duration,
    sleep: Duration,
}

impl Planted {
    fn parse(times: &str) -> Outcome<Planted> {
        let [compute, sleep] = words(times)?;
        Ok(Planted { compute: Duration::from_nanos(compute.parse()?), sleep: Duration::from_nanos(sleep.parse()?) })
    }

    async fn lose(&self, env: &Env) {
        if !self.compute.is_zero() {
            let until = env.now() + self.compute;
            while env.now() < until {
                std::hint::spin_loop();
            }
        }
        if !self.sleep.is_zero() {
            env.sleep(self.sleep).await;
        }
    }
}

/// Where a worker keeps its buckets.
#[derive(Clone)]
struct Site {
    env: Env,
    access: Access,
    config: LeaseConfig,
}

/// Buckets of their own, with a number of held seats.
struct Fleet {
    site: Site,
    leases: Leases<NatsStore>,
    held: Vec<Tenure>,
    /// How many seats were ever claimed.
    claimed: usize,
    bucket: NatsBucket,
    record: Resource,
    revision: u64,
    budgets: Option<(Budgets<NatsStore>, Windows)>,
    /// Connections that have never listed.
    readers: Vec<Leases<NatsStore>>,
    program: Option<Program>,
}

impl Site {
    async fn connect(&self) -> Outcome<NatsStore> {
        let options = self.access.connect_options().await?;
        let named = ConnectionOptions::named("bench");
        let jetstream = Box::pin(Jetstream::connect(self.env.clone(), self.access.urls(), options, named)).await?;
        Ok(NatsStore::new(jetstream, StorageType::File))
    }

    async fn leases(&self, store: &NatsStore) -> Outcome<Leases<NatsStore>> {
        Ok(Box::pin(Leases::open(self.env.clone(), store, &self.config)).await?)
    }
}

impl Worker {
    async fn connect(line: &str) -> Outcome<Worker> {
        let [url, prefix, replicas] = words(line)?;
        let config = LeaseConfig { prefix: prefix.into(), lease_ttl: TTL, replicas: replicas.parse()? };
        let site = Site { env: Env::system(), access: Access::external(url, None, Tls::default())?, config };
        Ok(Worker { store: site.connect().await?, site, fleets: HashMap::new(), planted: Planted::default() })
    }

    async fn obey(&mut self, line: &str) -> Outcome<Duration> {
        let [step, operation, seats, times] = words(line)?;
        let seats: usize = seats.parse()?;
        let times: usize = times.parse()?;
        if !self.fleets.contains_key(&seats) {
            self.fleets.insert(seats, Box::pin(Fleet::open(self.site.clone(), &self.store, seats)).await?);
        }
        let fleet = self.fleets.get_mut(&seats).ok_or("the fleet is not open")?;
        let began = self.site.env.now();
        match step {
            "prepare" => Box::pin(fleet.prepare(&self.store, operation, times)).await?,
            "run" => {
                for turn in 0..times {
                    Box::pin(fleet.run(operation, turn)).await?;
                    self.planted.lose(&self.site.env).await;
                }
            }
            _ => return Err(format!("unknown step {step:?}").into()),
        }
        Ok(self.site.env.now().since(began))
    }
}

impl Fleet {
    async fn open(mut site: Site, store: &NatsStore, seats: usize) -> Outcome<Fleet> {
        site.config.prefix += &seats.to_string();
        let leases = site.leases(store).await?;
        let bucket = store.open(&BucketSpec::of(&LEASES, &site.config.prefix, TTL, site.config.replicas)).await?;
        let record = Resource::parse("other:record")?;
        let held = Vec::new();
        let readers = Vec::new();
        let mut fleet = Fleet {
            site,
            leases,
            held,
            claimed: 0,
            bucket,
            record,
            revision: 0,
            budgets: None,
            readers,
            program: None,
        };
        while fleet.held.len() < seats {
            let more = fleet.claim_fresh(CLAIMS_AT_ONCE.min(seats - fleet.held.len())).await?;
            fleet.held.extend(more);
        }
        // A fleet at rest has renewed records.
        for some in fleet.held.chunks(CLAIMS_AT_ONCE) {
            fleet.renew_all(some).await?;
        }
        Ok(fleet)
    }

    async fn prepare(&mut self, store: &NatsStore, operation: &str, times: usize) -> Outcome {
        match operation {
            "list-first" => {
                self.readers.clear();
                for _ in 0..times {
                    self.readers.push(self.site.leases(&self.site.connect().await?).await?);
                }
            }
            "list-again" => {
                self.held.rotate_left(CHANGED);
                self.renew_all(&self.held[..CHANGED]).await?;
            }
            "charge" if self.budgets.is_none() => {
                let prefix = self.site.config.prefix.clone();
                let replicas = self.site.config.replicas;
                let settings = slots::BucketSettings { prefix, replicas, retention: RetentionSettings::default() };
                let windows = Windows::at(instant()?, &Zone::parse("timezone", "Europe/Berlin")?)?;
                self.budgets = Some((Budgets::open(store, &settings).await?, windows));
            }
            "get" => self.put().await?,
            _ if Program::has(operation) => {
                let program = match &mut self.program {
                    Some(program) => program,
                    none => {
                        let prefix = format!("{}program", self.site.config.prefix);
                        none.insert(Box::pin(Program::connect(self.site.access.clone(), &prefix)).await?)
                    }
                };
                Box::pin(program.prepare(operation)).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn run(&mut self, operation: &str, turn: usize) -> Outcome {
        match operation {
            "claim-release" => {
                let lease = self.claim("seat:free").await?;
                same(self.leases.release(&lease).await?, ReleaseAnswer::Released)
            }
            "claim-fresh" => self.claim_fresh(1).await.map(drop),
            "claim-fresh-100" => self.claim_fresh(100).await.map(drop),
            "renew" => same(self.leases.renew(&self.held[0]).await?, RenewAnswer::Extended),
            "renew-all" => self.renew_all(&self.held).await,
            "list" | "list-again" => self.list(&self.leases, &ReadConsistency::Leader).await,
            "list-first" => self.list(self.readers.get(turn).ok_or("not prepared")?, &ReadConsistency::Leader).await,
            "list-quorum" => {
                same(self.leases.renew(&self.held[0]).await?, RenewAnswer::Extended)?;
                self.list(&self.leases, &ReadConsistency::Quorum(self.leases.barrier(&self.held[0]))).await
            }
            "charge" => {
                let (budgets, windows) = self.budgets.as_ref().ok_or("not prepared")?;
                // Without caps, every answer is an admission.
                let _admitted = budgets.charge("alpha", 1_234, windows, &Caps::default(), instant()?).await?;
                Ok(())
            }
            "put" => self.put().await,
            "get" => same(self.bucket.get(self.record.key()).await?.map(|found| found.revision), Some(self.revision)),
            _ if Program::has(operation) => Box::pin(self.program.as_mut().ok_or("not prepared")?.run(operation)).await,
            _ => Err(format!("unknown operation {operation:?}").into()),
        }
    }

    async fn claim(&self, seat: &str) -> Outcome<Tenure> {
        granted(self.leases.claim(&request(seat)?).await?)
    }

    async fn claim_fresh(&mut self, count: usize) -> Outcome<Vec<Tenure>> {
        let seats: Vec<String> = (self.claimed..self.claimed + count).map(|n| format!("seat:s{n:05}")).collect();
        self.claimed += count;
        if let [seat] = &seats[..] {
            return Ok(vec![self.claim(seat).await?]);
        }
        let requests: Vec<LeaseRequest> = seats.iter().map(|seat| request(seat)).collect::<Outcome<_>>()?;
        self.leases.claim_all(&requests).await.into_iter().map(|claim| granted(claim?)).collect()
    }

    async fn renew_all(&self, held: &[Tenure]) -> Outcome {
        self.leases
            .renew_all(held)
            .await
            .into_iter()
            .try_for_each(|renewal| same(renewal.answer?, RenewAnswer::Extended))
    }

    async fn list(&self, reader: &Leases<NatsStore>, certified: &ReadConsistency) -> Outcome {
        same(reader.list(&KeyClass::seat(), certified).await?.len(), self.held.len())
    }

    async fn put(&mut self) -> Outcome {
        let value = WriteContent::Value(Bytes::from_static(b"a value"));
        match self.bucket.put(self.record.key(), value, ExpectedRevision::At(self.revision)).await? {
            PutAnswer::Stored(revision) => self.revision = revision,
            // A member can refuse a write that the leader stores. This process is the only writer.
            PutAnswer::Conflict(Some(version)) if version.revision > self.revision => self.revision = version.revision,
            other => return Err(format!("not stored: {other:?}").into()),
        }
        Ok(())
    }
}

fn request(seat: &str) -> Outcome<LeaseRequest> {
    Ok(LeaseRequest::new(Resource::parse(seat)?, OWNER, TTL))
}

fn granted(claim: LeaseClaim) -> Outcome<Tenure> {
    match claim {
        LeaseClaim::Held(lease) => Ok(lease),
        other => Err(format!("a seat was not granted: {other:?}").into()),
    }
}

/// The instant of every charge.
fn instant() -> Outcome<Timestamp> {
    Ok(Timestamp::from_second(1_767_323_045)?)
}

fn words<const N: usize>(line: &str) -> Outcome<[&str; N]> {
    line.split(' ').collect::<Vec<_>>().try_into().map_err(|_| format!("expected a line of {N} words").into())
}

pub(super) fn same<T: PartialEq + std::fmt::Debug>(found: T, expected: T) -> Outcome {
    if found == expected { Ok(()) } else { Err(format!("found {found:?}, expected {expected:?}").into()) }
}

#[cfg(test)]
mod tests {
    mod brokers {
        use engine::broker::{ClusterOptions, EmbeddedCluster};

        use super::super::*;
        use crate::timed::rows::ROWS;

        #[tokio::test]
        async fn worker_runs_every_row_and_fails_on_a_wrong_listing() {
            let cluster = EmbeddedCluster::start(ClusterOptions::new(1), Env::seeded(1)).await.unwrap();
            let mut worker = Worker::connect(&format!("{} test 1", cluster.access().exposed())).await.unwrap();
            for row in ROWS {
                for step in ["prepare", "run"] {
                    let line = format!("{step} {} {} 2", row.operation, row.seats.min(200));
                    worker.obey(&line).await.unwrap_or_else(|error| panic!("{line}: {error}"));
                }
            }
            assert_eq!(worker.fleets[&0].claimed, 202, "each fresh claim takes a new seat");

            for times in ["30000000 0", "0 30000000"] {
                worker.planted = Planted::parse(times).unwrap();
                assert!(worker.obey("run get 0 2").await.unwrap() >= Duration::from_millis(60), "{times}");
            }

            worker.obey("run claim-fresh 100 1").await.unwrap();
            assert_eq!(worker.obey("run list 100 1").await.unwrap_err().to_string(), "found 101, expected 100");
            assert!(worker.obey("run nothing 100 1").await.is_err());
        }
    }
}
