//! A lock through `wait_for`, with a handle of the library at the broker of each node.
//!
//! Uses `http` for the cluster. Tests: `loadgen/tests/scenarios/peers.rs`.

use engine::{Coordination, Lease};

use super::http::Nodes;
use super::{Lock, MEMBERS, TTL};
use crate::scenarios::alternatives::nodes::{Answer, Claimed, Failed, failed};

pub(super) struct Programs(Vec<Coordination>);

impl Programs {
    pub(super) async fn connect(nodes: &Nodes) -> Result<Programs, Failed> {
        let mut programs = Vec::new();
        for member in 0..MEMBERS {
            programs.push(engine::connect_to(nodes.broker_access(member)?).leases_only().await.map_err(failed)?);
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
