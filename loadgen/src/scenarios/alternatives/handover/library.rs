//! A lock through `wait_for`, with a handle of the library at each broker.
//!
//! Tests: `loadgen/tests/scenarios/peers.rs`.

use engine::broker::Access;
use engine::{Coordination, Lease};

use super::{Lock, TTL};
use crate::scenarios::alternatives::nodes::{Answer, Claimed, Failed, failed};

pub(super) struct Programs(Vec<Coordination>);

impl Programs {
    pub(super) async fn connect(cluster: &Access) -> Result<Programs, Failed> {
        let mut programs = Vec::new();
        for url in cluster.exposed().split(',') {
            programs.push(engine::connect(url).await.map_err(failed)?);
        }
        Ok(Programs(programs))
    }
}

impl Lock for Programs {
    type Proof = Lease;

    async fn acquire(&self, member: usize) -> Claimed<Lease> {
        let lease = self.0[member].wait_for("lock:handover", TTL).await.map_err(failed)?;
        let token = lease.token();
        Ok(Some((lease, token)))
    }

    async fn release(&self, _member: usize, lease: Lease) -> Answer {
        lease.release().await.map_err(failed)
    }
}
