//! Leases on etcd: a lease for each seat, and a key that ends with it. Also its plain records. The run starts its own members.
//!
//! A renewal needs no quorum write. Every read is linearizable. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::io;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, GetOptions, GetResponse, KeyValue, KvClient, LeaseKeepAliveStream, LeaseKeeper,
    PutOptions, Txn, TxnOp,
};
use futures_util::future::join_all;
use rustix::process::Signal;
use tempfile::TempDir;
use testbed::free_port;
use testbed::network::ANY;
use tokio::process::{Child, Command};

use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use super::records::Records;
use crate::harness::run::Run;
use crate::harness::target::Unavailable;

/// Timeout for the cluster's start.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// The prefixes of the keys.
const SEATS: &str = "seat/";
const RECORDS: &str = "record/";

pub(super) fn unavailable(error: impl std::fmt::Display) -> Unavailable {
    Unavailable::Client(format!("etcd: {error}"))
}

/// The members. Dropping this kills them and removes their data.
pub(super) struct Cluster {
    members: Vec<Child>,
    endpoints: Vec<String>,
    _data: TempDir,
}

impl Cluster {
    /// Starts the members and waits until they answer a linearizable read. `None` when etcd is not in PATH.
    pub(super) async fn start(run: &Run, members: usize) -> Result<Option<Cluster>, Unavailable> {
        let data = tempfile::Builder::new().prefix("loadgen-etcd-").tempdir().map_err(unavailable)?;
        let addresses = (0..members).map(|_| member_urls(run)).collect::<io::Result<(Vec<_>, Vec<_>, Vec<_>)>>();
        let (clients, peers, dialled) = addresses.map_err(unavailable)?;
        let all: Vec<String> = dialled.iter().enumerate().map(|(n, url)| format!("e{n}={url}")).collect();
        let start = |n: usize| {
            let mut command = Command::new("etcd");
            // etcd also reads settings from the environment, and one of them turns syncing off.
            for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_")) {
                command.env_remove(name);
            }
            command.arg("--name").arg(format!("e{n}")).arg("--data-dir").arg(data.path().join(format!("e{n}")));
            command.args(["--listen-client-urls", &clients[n], "--advertise-client-urls", &clients[n]]);
            command.args(["--listen-peer-urls", &peers[n], "--initial-advertise-peer-urls", &dialled[n]]);
            command.args(["--initial-cluster", &all.join(","), "--log-level", "error"]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()
        };
        let members = match (0..members).map(start).collect::<io::Result<_>>() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            members => members.map_err(unavailable)?,
        };
        let cluster = Cluster { members, endpoints: clients, _data: data };
        let env = &run.env;
        let by = run.env.now() + READY_WITHIN;
        loop {
            let answer = async { cluster.client(0).await?.get("ready", None).await };
            match env.within(by, Box::pin(answer)).await {
                Ok(Ok(_)) => return Ok(Some(cluster)),
                Ok(Err(_)) => env.sleep(env.jitter(Duration::from_millis(100))).await,
                Err(_) => return Err(unavailable(format_args!("no answer within {READY_WITHIN:?} of its start"))),
            }
        }
    }

    pub(super) async fn version(&self) -> Result<String, Unavailable> {
        let status = async { self.client(0).await?.status().await };
        Ok(status.await.map_err(unavailable)?.version().to_owned())
    }

    /// The number of the member that leads.
    pub(super) async fn leader(&self) -> Result<usize, Failed> {
        for member in 0..self.members.len() {
            let status = self.client(member).await.map_err(failed)?.status().await.map_err(failed)?;
            if status.header().is_some_and(|header| header.member_id() == status.leader()) {
                return Ok(member);
            }
        }
        Err("etcd has no leader".to_owned())
    }

    /// Sends a member a signal.
    pub(super) fn signal(&self, member: usize, signal: Signal) -> Result<(), Failed> {
        let pid = self.members[member].id().ok_or("the member has ended")?;
        testbed::process::signal(pid, signal).map_err(failed)
    }

    /// The members' names and process ids.
    pub(super) fn processes(&self) -> impl Iterator<Item = (String, Option<u32>)> {
        self.members.iter().enumerate().map(|(n, member)| (format!("etcd{n}"), member.id()))
    }

    /// The connection of a node.
    pub(super) async fn client(&self, node: usize) -> Result<Client, etcd_client::Error> {
        Client::connect([&self.endpoints[node % self.endpoints.len()]], None).await
    }
}

/// Where a member listens for clients and for other members, and where those dial it.
fn member_urls(run: &Run) -> io::Result<(String, String, String)> {
    let [client, peer] = [free_port()?, free_port()?].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let dialled = run.network.get().map_or(Ok(peer), |network| network.relay(ANY, "etcd", peer))?;
    Ok([client, peer, dialled].map(|address| format!("http://{address}")).into())
}

/// The client for keys. A range of many records is larger than its default limit.
pub(super) fn keys(client: &Client) -> KvClient {
    client.kv_client().max_decoding_message_size(usize::MAX)
}

/// Creates the keys of seats with a lease, in one transaction. Returns its revision, or `None` if one of them exists.
pub(super) async fn create(
    mut keys: KvClient,
    names: &[String],
    node: usize,
    lease: i64,
) -> Result<Option<i64>, Failed> {
    let free = Vec::from_iter(names.iter().map(|key| Compare::create_revision(key.as_str(), CompareOp::Equal, 0)));
    let put = |key: &String| TxnOp::put(key.as_str(), node.to_string(), Some(PutOptions::new().with_lease(lease)));
    let created =
        keys.txn(Txn::new().when(free).and_then(Vec::from_iter(names.iter().map(put)))).await.map_err(failed)?;
    let revision = created.header().ok_or("the answer has no header")?.revision();
    Ok(created.succeeded().then_some(revision))
}

/// All keys with a prefix, in one linearizable read.
pub(super) async fn range(mut keys: KvClient, prefix: &str) -> Result<GetResponse, Failed> {
    keys.get(prefix, Some(GetOptions::new().with_prefix())).await.map_err(failed)
}

pub(super) fn holdings(listing: &GetResponse, prefix: &str) -> Vec<Holding> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    listing.kvs().iter().map(|found| (text(name(found, prefix)), text(found.value()))).collect()
}

fn name<'a>(found: &'a KeyValue, prefix: &str) -> &'a [u8] {
    found.key().strip_prefix(prefix.as_bytes()).unwrap_or_default()
}

/// etcd, with one connection for each node.
#[derive(Clone)]
pub(super) struct Etcd {
    clients: Vec<Client>,
    /// In seconds.
    ttl: i64,
}

impl Etcd {
    pub(super) async fn open(cluster: &Cluster, nodes: usize, ttl: Duration) -> Result<Etcd, Unavailable> {
        let mut clients = Vec::new();
        for node in 0..nodes {
            clients.push(cluster.client(node).await.map_err(unavailable)?);
        }
        Ok(Etcd { clients, ttl: ttl.as_millis().div_ceil(1000) as i64 })
    }
}

/// A lease of etcd.
pub(super) struct KeptAlive {
    id: i64,
    /// The keep-alive stream, opened by the first renewal.
    keeper: Option<Box<(LeaseKeeper, LeaseKeepAliveStream)>>,
}

impl KeptAlive {
    pub(super) fn new(id: i64) -> KeptAlive {
        KeptAlive { id, keeper: None }
    }

    pub(super) async fn renew(&mut self, client: &Client) -> Answer {
        let Some(mut opened) = self.keeper.take() else {
            // Opening the stream already renews the lease.
            self.keeper = Some(Box::new(client.lease_client().keep_alive(self.id).await.map_err(failed)?));
            return Ok(true);
        };
        let (keeper, answers) = &mut *opened;
        keeper.keep_alive().await.map_err(failed)?;
        let answer = answers.message().await.map_err(failed)?.ok_or("the stream of answers ended")?;
        // A failed stream is dropped, and the next renewal opens a new one.
        self.keeper = Some(opened);
        Ok(answer.ttl() > 0)
    }
}

impl Leases for Etcd {
    type Lease = KeptAlive;
    type Listing = GetResponse;

    const RENEWS_APART: bool = true;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<KeptAlive> {
        let client = &self.clients[node];
        let id = client.lease_client().grant(self.ttl, None).await.map_err(failed)?.id();
        let revision = create(client.kv_client(), &[format!("{SEATS}{seat}")], node, id).await?;
        Ok(revision.map(|revision| (KeptAlive::new(id), revision.cast_unsigned())))
    }

    async fn renew(&self, node: usize, leases: &mut [KeptAlive], _cheapest: bool) -> Vec<Answer> {
        join_all(leases.iter_mut().map(|lease| lease.renew(&self.clients[node]))).await
    }

    /// Deletes the key together with its lease.
    async fn release(&self, node: usize, lease: KeptAlive) -> Answer {
        self.clients[node].lease_client().revoke(lease.id).await.map_err(failed)?;
        Ok(true)
    }

    async fn list(&self) -> Result<GetResponse, Failed> {
        range(keys(&self.clients[0]), SEATS).await
    }

    fn holdings(listing: GetResponse) -> Vec<Holding> {
        holdings(&listing, SEATS)
    }
}

/// Keys without a lease.
pub(super) struct EtcdRecords {
    writer: KvClient,
    reader: KvClient,
}

impl EtcdRecords {
    pub(super) async fn open(cluster: &Cluster) -> Result<EtcdRecords, Unavailable> {
        let reader = keys(&cluster.client(0).await.map_err(unavailable)?);
        Ok(EtcdRecords { writer: keys(&cluster.client(1).await.map_err(unavailable)?), reader })
    }
}

impl Records for EtcdRecords {
    type Reader = KvClient;
    type Listing = GetResponse;

    const IS_ENGINE: bool = false;

    async fn write(&self, record: usize, value: Vec<u8>) -> Result<(), Failed> {
        self.writer.clone().put(format!("{RECORDS}{record}"), value, None).await.map(drop).map_err(failed)
    }

    /// A client of etcd keeps nothing between two ranges.
    async fn reader(&self, _is_new: bool) -> Result<KvClient, Failed> {
        Ok(self.reader.clone())
    }

    async fn list(reader: &KvClient) -> Result<GetResponse, Failed> {
        range(reader.clone(), RECORDS).await
    }

    fn entries(listing: &GetResponse) -> impl Iterator<Item = (&[u8], &[u8])> {
        listing.kvs().iter().map(|found| (name(found, RECORDS), found.value()))
    }
}
