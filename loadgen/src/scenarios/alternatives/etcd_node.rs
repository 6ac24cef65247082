//! Leases on etcd at its fastest: one lease for each node, and the keys of its seats end with it.
//!
//! A claim is one transaction, and one keep-alive renews all seats of a node. The design `etcd_batch` puts the claims of
//! a burst into one transaction. Uses [`super::etcd`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::sync::Arc;

use etcd_client::{Client, Compare, CompareOp, GetResponse, KvClient, Txn, TxnOp};
use futures_util::future::join_all;
use tokio::sync::Mutex;

use super::etcd::{self, Cluster, KeptAlive, unavailable};
use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use crate::harness::target::Unavailable;

/// The most operations that etcd accepts in one transaction, by default.
const OPERATIONS_MAX: usize = 128;

/// How the claims of a burst are sent.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Transactions {
    ForEachSeat,
    ForManySeats,
}

impl Transactions {
    /// The prefix of the keys.
    fn prefix(self) -> &'static str {
        match self {
            Transactions::ForEachSeat => "attached/",
            Transactions::ForManySeats => "batched/",
        }
    }
}

/// The TTL of a node's lease, in seconds. It must outlast the turns of all other designs, and its length costs nothing.
const TTL: i64 = 24 * 60 * 60;

/// etcd, with one connection and one lease for each node.
#[derive(Clone)]
pub(super) struct EtcdNode {
    nodes: Arc<[Node]>,
    transactions: Transactions,
}

struct Node {
    client: Client,
    keys: KvClient,
    lease: i64,
    kept: Mutex<KeptAlive>,
}

/// The key of a seat, with the revision of its claim.
pub(super) struct Attached {
    key: String,
    revision: i64,
}

impl EtcdNode {
    /// Connects every node, and grants its lease.
    pub(super) async fn open(
        cluster: &Cluster,
        nodes: usize,
        transactions: Transactions,
    ) -> Result<EtcdNode, Unavailable> {
        let mut all = Vec::new();
        for node in 0..nodes {
            let mut client = cluster.client(node).await.map_err(unavailable)?;
            let lease = client.lease_grant(TTL, None).await.map_err(unavailable)?.id();
            all.push(Node { keys: etcd::keys(&client), client, lease, kept: Mutex::new(KeptAlive::new(lease)) });
        }
        Ok(EtcdNode { nodes: all.into(), transactions })
    }

    fn key(&self, seat: &str) -> String {
        format!("{}{seat}", self.transactions.prefix())
    }

    async fn claim_apart(&self, node: usize, seats: &[String]) -> Vec<Claimed<Attached>> {
        join_all(seats.iter().map(|seat| self.claim(node, seat))).await
    }

    /// Creates all keys in one transaction, whose revision is the token of each. If one key exists, that creates none,
    /// and each seat gets its answer from a transaction of its own.
    async fn claim_together(&self, node: usize, seats: &[String]) -> Vec<Claimed<Attached>> {
        let Node { keys, lease, .. } = &self.nodes[node];
        let names: Vec<String> = seats.iter().map(|seat| self.key(seat)).collect();
        match etcd::create(keys.clone(), &names, node, *lease).await {
            Ok(Some(revision)) => {
                names.into_iter().map(|key| Ok(Some((Attached { key, revision }, revision.cast_unsigned())))).collect()
            }
            Ok(None) => self.claim_apart(node, seats).await,
            Err(error) => seats.iter().map(|_| Err(error.clone())).collect(),
        }
    }
}

impl Leases for EtcdNode {
    type Lease = Attached;
    type Listing = (GetResponse, &'static str);

    const RENEWS_APART: bool = false;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<Attached> {
        let Node { keys, lease, .. } = &self.nodes[node];
        let key = self.key(seat);
        let revision = etcd::create(keys.clone(), std::slice::from_ref(&key), node, *lease).await?;
        Ok(revision.map(|revision| (Attached { key, revision }, revision.cast_unsigned())))
    }

    async fn claim_all(&self, node: usize, seats: &[String]) -> Vec<Claimed<Attached>> {
        if self.transactions == Transactions::ForEachSeat {
            return self.claim_apart(node, seats).await;
        }
        let parts = seats.chunks(OPERATIONS_MAX).map(|part| self.claim_together(node, part));
        join_all(parts).await.into_iter().flatten().collect()
    }

    async fn renew(&self, node: usize, leases: &mut [Attached], _cheapest: bool) -> Vec<Answer> {
        let Node { client, kept, .. } = &self.nodes[node];
        let answer = kept.lock().await.renew(client).await;
        vec![answer; leases.len()]
    }

    /// Deletes the key if it is still the one of this claim.
    async fn release(&self, node: usize, Attached { key, revision }: Attached) -> Answer {
        let own = Compare::create_revision(key.as_str(), CompareOp::Equal, revision);
        let delete = Txn::new().when([own]).and_then([TxnOp::delete(key, None)]);
        Ok(self.nodes[node].keys.clone().txn(delete).await.map_err(failed)?.succeeded())
    }

    async fn list(&self) -> Result<Self::Listing, Failed> {
        let prefix = self.transactions.prefix();
        Ok((etcd::range(self.nodes[0].keys.clone(), prefix).await?, prefix))
    }

    fn holdings((listing, prefix): Self::Listing) -> Vec<Holding> {
        etcd::holdings(&listing, prefix)
    }
}
