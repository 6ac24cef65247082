//! Deletes the fencing counters of the presences of client nodes that have left. All their other records expire.
//!
//! Only one process ever has such an id, and it remembers its last token. So no token is given twice, even if it returns.
//! Uses the bucket `epochs`. Tests: in this file.

use coordproto::key::{Class, Resource};
use coordproto::presence::is_transient;
use coordproto::slot::EPOCHS;
use engine::Coordination;
use engine::slots::buckets::Buckets;
use engine::store::replace::purge_revision;
use engine::store::{Bucket, ReadConsistency, Store};

use crate::plane::bucket_of;

/// A younger counter may belong to a node that announces itself just now.
const KEPT: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);

pub(super) async fn forget<S: Store>(fleet: &Coordination<Buckets<S>>) -> Result<(), engine::Error> {
    let epochs = bucket_of(fleet, &EPOCHS);
    let counters = epochs.list(&Class::node().filter(), &ReadConsistency::Leader, epochs.deadline()).await?;
    let live = fleet.names("node").await?;
    for (key, version) in counters.entries {
        if let Ok(presence) = Resource::from_key(&key)
            && presence.name().strip_prefix("node:").is_some_and(is_transient)
            && !live.contains(presence.name())
            && version.written.duration_until(counters.clock) >= KEPT
        {
            purge_revision(epochs, &key, version.revision).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use coordproto::presence::transient_id;
    use engine::coordination::{Acquire, Options};
    use engine::env::Env;
    use engine::store::memory::Memory;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_departed_client_node_loses_its_counter_and_its_tokens_go_on() {
        let env = Env::seeded(1);
        let (memory, mut nodes, mut leases) = (Memory::new(env.clone()), Vec::new(), Vec::new());
        let announce = async |node: &Coordination<_>| match node.announce(serde_json::json!({})).await.unwrap() {
            Acquire::Held(lease) => lease,
            Acquire::Refused(by) => panic!("{by}"),
        };
        for id in [transient_id("live", 1), "client.named".to_owned(), transient_id("gone.example", 2)] {
            let options = Options {
                node: Some(id),
                prefix: "t".into(),
                replicas: 1,
                lease_ttl: std::time::Duration::from_secs(45),
            };
            leases
                .push(announce(nodes.push_mut(Coordination::open(env.clone(), &memory, options).await.unwrap())).await);
        }
        leases.truncate(1);
        let epochs = bucket_of(&nodes[0], &EPOCHS);
        for left in [3, 2] {
            env.sleep(KEPT.unsigned_abs() * 2 / 3).await;
            forget(&nodes[0]).await.unwrap();
            let counters = epochs.list(&Class::node().filter(), &ReadConsistency::Leader, epochs.deadline()).await;
            assert_eq!(counters.unwrap().entries.len(), left);
        }
        assert_eq!(announce(&nodes[2]).await.token(), 2);
    }
}
