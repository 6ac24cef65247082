//! The lock service of etcd. Each client has one lease for the whole turn, as in a session of etcd's own client.
//!
//! Uses [`Cluster`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use etcd_client::{Client, LockOptions};

use super::{Lock, MEMBERS, TTL};
use crate::harness::run::Run;
use crate::scenarios::alternatives::etcd::Cluster;
use crate::scenarios::alternatives::nodes::{Answer, Claimed, Failed, failed};

pub(super) struct Members {
    /// A connection to each member, with its lease.
    sessions: Vec<(Client, i64)>,
    _cluster: Cluster,
}

impl Members {
    pub(super) async fn start(run: &Run) -> Result<Members, Failed> {
        let cluster = Cluster::start(run, MEMBERS).await.map_err(failed)?.ok_or("etcd is not in PATH")?;
        let mut sessions = Vec::new();
        for member in 0..MEMBERS {
            let client = cluster.client(member).await.map_err(failed)?;
            let lease = client.lease_client().grant(TTL.as_secs().cast_signed(), None).await.map_err(failed)?;
            sessions.push((client, lease.id()));
        }
        Ok(Members { sessions, _cluster: cluster })
    }
}

impl Lock for Members {
    /// The holder's key.
    type Proof = Vec<u8>;

    async fn acquire(&self, member: usize) -> Claimed<Vec<u8>> {
        let (client, lease) = &self.sessions[member];
        let options = LockOptions::new().with_lease(*lease);
        let held = client.lock_client().lock("handover", Some(options)).await.map_err(failed)?;
        let revision = held.header().ok_or("the answer has no header")?.revision();
        Ok(Some((held.key().to_vec(), revision.cast_unsigned())))
    }

    /// etcd does not say whether the key was there.
    async fn release(&self, member: usize, key: Vec<u8>) -> Answer {
        self.sessions[member].0.lock_client().unlock(key).await.map(|_| true).map_err(failed)
    }
}
