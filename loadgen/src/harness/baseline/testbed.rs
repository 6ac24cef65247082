//! A stream of its own for raw requests, and the connections to every broker.
//!
//! Uses [`super::workers`]. Tests: at the end of this file, and `loadgen/tests/scenarios/baseline.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::BadArgument;
use coordproto::key::Key;
use engine::broker::{Access, Auth};
use engine::env::Env;
use engine::store::nats::NatsStore;
use engine::store::{Bucket, ExpectedRevision, Store, WriteContent};
use engine::tasks::{self, Task};
use futures_util::future::try_join_all;

use super::client::{BaselineError, RawClient, User};
use super::workers::{Answers, Worker};
use super::{Load, Request, Single};
use crate::harness::run::Run;
use crate::harness::target::Unavailable;
use crate::measure::histogram::Samples;
use crate::measure::recorder::Op;

/// Timeout for connections, and for the last replies of a load.
const PATIENCE: Duration = Duration::from_secs(5);

/// More time for each key that the scans or indexes in flight must still deliver at the end of a load.
const PER_KEY: Duration = Duration::from_micros(500);

/// The value of every key.
pub(super) const VALUE: &[u8] = &[b'v'; 200];

/// The stream for the raw requests of a run.
pub(crate) struct Testbed {
    env: Env,
    addresses: Vec<String>,
    user: Option<User>,
    bucket: String,
    keys: usize,
}

/// The results of a load.
pub(crate) struct Measured {
    /// Every request is in here.
    pub(crate) latency: Samples,
    pub(crate) took: Duration,
}

impl Testbed {
    /// Creates the stream and writes the keys for scans.
    ///
    /// # Errors
    /// A bad argument when the brokers need TLS or a credentials file, which a raw client does not support.
    pub(crate) async fn open(
        run: &Run,
        access: &Access,
        store: &NatsStore,
        keys: usize,
    ) -> Result<Testbed, Unavailable> {
        const AT_ONCE: usize = 256;
        let (addresses, user) = reachable(access)?;
        let bucket = run.bucket(super::BUCKET);
        let filled = store.open(&bucket).await?;
        let names: Vec<Key> = (0..keys).map(|key| Key::parse(&format!("scanned.{key}"))).collect::<Result<_, _>>()?;
        for names in names.chunks(AT_ONCE) {
            let write = |name| filled.put(name, WriteContent::Value(Bytes::from_static(VALUE)), ExpectedRevision::Any);
            let written = try_join_all(names.iter().map(write)).await;
            written.map_err(|error| BaselineError::Unexpected(error.to_string()))?;
        }
        Ok(Testbed { env: run.env.clone(), addresses, user, bucket: bucket.name, keys })
    }

    /// Repeats a load for `length`.
    ///
    /// # Errors
    /// The first failure or wrong answer. There are no partial results.
    pub(crate) async fn measure(&self, load: &Load, length: Duration) -> Result<Measured, BaselineError> {
        self.record(load, length, None).await
    }

    /// Repeats a load for `length`, and also records each answer as an operation of the run.
    pub(crate) async fn record(
        &self,
        load: &Load,
        length: Duration,
        op: Option<&Op>,
    ) -> Result<Measured, BaselineError> {
        let mut workers = self.timely(PATIENCE, self.workers(load.connections)).await?;
        workers.iter_mut().for_each(|worker| worker.answers.op = op.cloned());
        // Every load has subjects of its own, which begin without a revision.
        let prefix = format!("$KV.{}.l{:016x}", self.bucket, self.env.random());
        let company = |number: usize| format!("{prefix}.company{number}");
        let class = format!("$KV.{}.scanned", self.bucket);
        let began = self.env.now();
        workers.iter_mut().for_each(|worker| worker.until = began + length);
        let each = load.in_flight / load.connections;
        let running = workers.into_iter().enumerate().map(|(number, worker)| match load.request {
            Request::Cas => tasks::spawn(worker.compare_and_sets(format!("{prefix}.{number}"), each, load.bursts)),
            Request::KeyScan => tasks::spawn(worker.scans(format!("{class}.>"), self.keys as u64)),
            Request::TwoWrites => tasks::spawn(worker.charges(company(0), format!("{prefix}.{number}"))),
            Request::TwoWritesApart => tasks::spawn(worker.charges(company(number), format!("{prefix}.{number}"))),
            Request::Single(single) => {
                // The connections begin at different keys.
                let keys = (0..self.keys).cycle().skip(number * each);
                tasks::spawn(worker.reads(single, class.clone(), keys, each))
            }
        });
        let running: Vec<Task<Result<Samples, BaselineError>>> = running.collect();
        let all = try_join_all(running.into_iter().map(Task::join));
        let mut latency = Samples::default();
        let lists = matches!(load.request, Request::KeyScan | Request::Single(Single::Index));
        let pending = if lists { PER_KEY.mul_f64((self.keys * load.in_flight) as f64) } else { Duration::ZERO };
        self.timely(length + PATIENCE + pending, all).await?.iter().for_each(|part| latency.add(part));
        let took = self.env.now().since(began);
        if matches!(load.request, Request::TwoWrites | Request::TwoWritesApart) {
            let worker = self.workers(1).await?.remove(0);
            let companies = (0..load.connections).map(company).collect();
            let counted = self.timely(PATIENCE, worker.count(companies)).await?;
            let charges = latency.count();
            if counted != charges {
                return Err(BaselineError::Unexpected(format!("{counted} charges instead of {charges}")));
            }
        }
        Ok(Measured { latency, took })
    }

    async fn timely<T>(
        &self,
        within: Duration,
        work: impl Future<Output = Result<T, BaselineError>>,
    ) -> Result<T, BaselineError> {
        self.env.within(self.env.now() + within, work).await.map_err(|_| BaselineError::Timeout(within))?
    }

    /// Connects a worker to one of the brokers.
    async fn worker(&self, number: usize) -> Result<Worker, BaselineError> {
        let address = &self.addresses[number % self.addresses.len()];
        let client = RawClient::connect(address, self.user.as_ref(), self.env.random()).await?;
        let env = self.env.clone();
        let stream = format!("KV_{}", self.bucket);
        Ok(Worker { until: env.now(), env, client, stream, answers: Answers::default() })
    }

    /// Connects workers to the brokers in turn. A single worker connects to the stream's leader, which saves a hop.
    async fn workers(&self, count: usize) -> Result<Vec<Worker>, BaselineError> {
        let mut workers = try_join_all((0..count).map(|number| self.worker(number))).await?;
        if let [worker] = &mut workers[..] {
            worker.client.send(0, format_args!("$JS.API.STREAM.INFO.{}", worker.stream), "", b"");
            let leader = worker.client.reply(0, |message| Ok(leader(message.payload))).await?;
            for number in 1..self.addresses.len() {
                if leader.as_ref().is_none_or(|leader| *leader == worker.client.server) {
                    break;
                }
                *worker = self.worker(number).await?;
            }
        }
        Ok(workers)
    }
}

/// The leader's name in a stream's information; `None` without a cluster.
fn leader(info: &[u8]) -> Option<String> {
    let info: serde_json::Value = serde_json::from_slice(info).ok()?;
    Some(info["cluster"]["leader"].as_str()?.to_owned())
}

/// The brokers' addresses and the client's login.
pub(super) fn reachable(access: &Access) -> Result<(Vec<String>, Option<User>), BadArgument> {
    let refused = |rule: &str| BadArgument::new("baseline", access.urls().join(","), rule);
    let user = match access.auth() {
        Auth::Open => None,
        Auth::Password { user, password } => Some((user.clone(), password.clone())),
        Auth::Credentials(_) => return Err(refused("raw requests support no credentials file")),
    };
    let address = |url: &String| {
        let host = url.strip_prefix("nats://")?;
        // An IPv6 address contains colons itself, within brackets.
        let has_port = host.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
        Some(if has_port { host.to_owned() } else { format!("{host}:4222") })
    };
    let addresses = access.urls().iter().map(address).collect::<Option<_>>();
    Ok((addresses.ok_or_else(|| refused("raw requests support nats:// without TLS"))?, user))
}

#[cfg(test)]
mod tests {
    use engine::broker::Tls;

    use super::*;

    #[test]
    fn leader_is_known_only_in_a_cluster() {
        let info = br#"{"config":{"name":"x"},"cluster":{"name":"c","leader":"n3","replicas":[{"name":"n1"}]}}"#;
        assert_eq!((leader(info).as_deref(), leader(br#"{"config":{}}"#)), (Some("n3"), None));
    }

    #[test]
    fn brokers_with_tls_or_credentials_are_refused() {
        let access = |urls: &str| Access::external(urls, None, Tls::default()).unwrap();
        let (addresses, user) = reachable(&access("nats://me:it@a:1,nats://b")).unwrap();
        assert_eq!((&*addresses.join(" "), &*user.unwrap().0), ("a:1 b:4222", "me"));
        assert!(reachable(&access("tls://a:1")).unwrap_err().to_string().contains("TLS"));
        let with_file = Access::external("nats://a", Some("x.creds".into()), Tls::default()).unwrap();
        assert!(reachable(&with_file).unwrap_err().to_string().contains("credentials"));
    }
}
