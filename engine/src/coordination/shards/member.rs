//! One process in a group: its presence there, and the loop of its balancer.
//!
//! Uses the [`Balancer`]. Tests: `engine/tests/engine/shards.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::placement::{PlacementNode, SEATS};
use coordproto::record::hints::seat_hash;
use serde_json::Value;
use tokio::sync::watch;

use super::ShardNames;
use super::shard::ShardGrants;
use crate::coordination::balancer::{self, Balancer};
use crate::coordination::keeper::Lease;
use crate::coordination::{Acquire, Coordination};
use crate::lease::retire_older_group;
use crate::store::Store;
use crate::tasks;

/// The longest pause between two attempts to write the presence.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long the release of the presence may take. Without it, the presence ends after its TTL.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum GroupMembership {
    /// The process has had no presence yet.
    Joining,
    Joined,
    Left,
}

/// Holds this process's share until the sender of `names` is dropped, and then gives it back.
pub(super) async fn run<S: Store>(
    name: String,
    group: Coordination<S>,
    mut names: watch::Receiver<Arc<ShardNames>>,
    grants: ShardGrants,
) {
    let membership = watch::Sender::new(GroupMembership::Joining);
    let rotation = u64::from(seat_hash(&name));
    let presence = tasks::spawn(Box::pin(stay_present(name, group.clone(), membership.clone())));
    // A process without a presence may share its name with another, and would take that one's messages for its own.
    let has_joined = tokio::select! {
        () = reached(&membership, GroupMembership::Joined) => true,
        () = async { while names.changed().await.is_ok() {} } => false,
    };
    if has_joined {
        let about = PlacementNode { roles: [SEATS.to_owned()].into(), ..PlacementNode::default() };
        let options =
            balancer::BalancerOptions { about, recalls_per_sweep: usize::MAX, rotation, may_start_alone: true };
        let catalog = names.borrow_and_update().clone();
        let mut balancer = Balancer::new(group, options, Some(catalog), grants);
        balancer.set_withdrawn(false);
        loop {
            let ShardGrants { env, waiting, .. } = &balancer.workload;
            waiting.give_back_overdue(env.now());
            balancer.set_ready(waiting.is_program_asking());
            tokio::select! {
                _ = balancer.step() => {}
                changed = names.changed() => match changed {
                    Ok(()) => balancer.set_catalog(Some(names.borrow_and_update().clone())),
                    Err(_handle_is_dropped) => break,
                },
            }
        }
        balancer.leave();
        // The program no longer picks these up, and only their drop releases them.
        balancer.workload.waiting.clear();
        while !balancer.has_left() {
            balancer.step().await;
        }
    }
    // The presence ends last, because the placer frees the shards of a member without one.
    membership.send_replace(GroupMembership::Left);
    presence.join().await;
}

async fn reached(membership: &watch::Sender<GroupMembership>, least: GroupMembership) {
    let _the_sender_lives = membership.subscribe().wait_for(|now| *now >= least).await.map(drop);
}

/// Keeps the process in the group's list of members, until it has left.
async fn stay_present<S: Store>(name: String, group: Coordination<S>, membership: watch::Sender<GroupMembership>) {
    let env = group.env();
    tokio::select! {
        () = await_older_members(&name, &group) => {}
        () = reached(&membership, GroupMembership::Left) => return,
    }
    loop {
        let presence = tokio::select! {
            presence = announce(&group) => presence,
            () = reached(&membership, GroupMembership::Left) => return,
        };
        membership.send_if_modified(|now| {
            let is_first = *now == GroupMembership::Joining;
            if is_first {
                *now = GroupMembership::Joined;
            }
            is_first
        });
        tokio::select! {
            biased;
            () = reached(&membership, GroupMembership::Left) => {
                let _ends_after_its_ttl = env.within(env.now() + RELEASE_TIMEOUT, presence.release()).await;
                return;
            }
            () = presence.lost() => tracing::warn!(member = group.node(), "shard_membership_lost"),
        }
    }
}

/// Waits until no process of an earlier release holds a shard of the group. Those keep their leases in other buckets.
async fn await_older_members<S: Store>(name: &str, group: &Coordination<S>) {
    let Some(connection) = group.0.store.connection() else { return };
    let env = group.env();
    let mut warn_at = env.now();
    loop {
        match Box::pin(retire_older_group(connection, &group.0.settings.prefix, name)).await {
            Ok(None) => return,
            Ok(Some(owner)) if env.now() >= warn_at => {
                tracing::warn!(group = name, owner, "upgrade_waits_for_older_process");
                warn_at = env.now() + group.lease_ttl();
            }
            Ok(Some(_)) => {}
            Err(error) => tracing::debug!(%error, "shard_membership_unknown"),
        }
        env.sleep(RETRY_INTERVAL).await;
    }
}

async fn announce<S: Store>(group: &Coordination<S>) -> Lease<S> {
    let env = group.env();
    let mut warn_at = env.now();
    loop {
        match group.announce(Value::Null).await {
            Ok(Acquire::Held(presence)) => return presence,
            // After a crash, the presence of the earlier process has to end first.
            Ok(Acquire::Refused(by)) if env.now() >= warn_at => {
                tracing::warn!(member = group.node(), %by, "shard_member_name_in_use");
                warn_at = env.now() + group.lease_ttl();
            }
            Ok(Acquire::Refused(_)) => {}
            Err(error) => tracing::debug!(%error, "shard_membership_unknown"),
        }
        env.sleep(RETRY_INTERVAL / 2 + env.jitter(RETRY_INTERVAL / 2)).await;
    }
}
