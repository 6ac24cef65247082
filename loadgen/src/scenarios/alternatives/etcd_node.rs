//! Leases on etcd at its fastest: one lease for each node, and the keys of its seats end with it.
//!
//! A claim is one transaction, and one keep-alive renews all seats of a node. Uses [`super::etcd`].
//! Tests: `loadgen/tests/scenarios/peers.rs`.

use std::sync::Arc;

use etcd_client::{Client, Compare, CompareOp, GetResponse, KvClient, Txn, TxnOp};
use tokio::sync::Mutex;

use super::etcd::{self, Cluster, KeptAlive, unavailable};
use super::nodes::{Answer, Claimed, Failed, Holding, Leases, failed};
use crate::harness::target::Unavailable;

/// The prefix of the keys.
const SEATS: &str = "attached/";

/// The TTL of a node's lease, in seconds. It must outlast the turns of all other designs, and its length costs nothing.
const TTL: i64 = 24 * 60 * 60;

/// etcd, with one connection and one lease for each node.
#[derive(Clone)]
pub(super) struct EtcdNode(Arc<[Node]>);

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
    pub(super) async fn open(cluster: &Cluster, nodes: usize) -> Result<EtcdNode, Unavailable> {
        let mut all = Vec::new();
        for node in 0..nodes {
            let mut client = cluster.client(node).await.map_err(unavailable)?;
            let lease = client.lease_grant(TTL, None).await.map_err(unavailable)?.id();
            all.push(Node { keys: etcd::keys(&client), client, lease, kept: Mutex::new(KeptAlive::new(lease)) });
        }
        Ok(EtcdNode(all.into()))
    }
}

impl Leases for EtcdNode {
    type Lease = Attached;
    type Listing = GetResponse;

    const RENEWS_APART: bool = false;

    async fn claim(&self, node: usize, seat: &str) -> Claimed<Attached> {
        let Node { keys, lease, .. } = &self.0[node];
        let key = format!("{SEATS}{seat}");
        let revision = etcd::create(keys.clone(), &key, node, *lease).await?;
        Ok(revision.map(|revision| (Attached { key, revision }, revision.cast_unsigned())))
    }

    async fn renew(&self, node: usize, leases: &mut [Attached], _cheapest: bool) -> Vec<Answer> {
        let Node { client, kept, .. } = &self.0[node];
        let answer = kept.lock().await.renew(client).await;
        vec![answer; leases.len()]
    }

    /// Deletes the key if it is still the one of this claim.
    async fn release(&self, node: usize, Attached { key, revision }: Attached) -> Answer {
        let own = Compare::create_revision(key.as_str(), CompareOp::Equal, revision);
        let delete = Txn::new().when([own]).and_then([TxnOp::delete(key, None)]);
        Ok(self.0[node].keys.clone().txn(delete).await.map_err(failed)?.succeeded())
    }

    async fn list(&self) -> Result<GetResponse, Failed> {
        etcd::range(self.0[0].keys.clone(), SEATS).await
    }

    fn holdings(listing: GetResponse) -> Vec<Holding> {
        etcd::holdings(&listing, SEATS)
    }
}
