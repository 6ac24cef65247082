//! Renewals through a leader that answers in order and late, on a store in memory.

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Key, Resource};
use engine::Lease;
use engine::coordination::keeper::LeaseKeeper;
use engine::env::{Env, Instant};
use engine::lease::{LeaseClaim, LeaseConfig, LeaseRequest, Leases};
use engine::store::memory::MemoryStore;
use engine::store::{Bucket, SendReply, WriteCondition, WriteContent};
use kit::{Hooked, Hooks};
use parking_lot::Mutex;

use crate::elections::SECOND;

const SEATS: usize = 10;
const HEARTBEAT: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Leader(Mutex<Script>);

#[derive(Default)]
struct Script {
    delay: Duration,
    /// How many of the next renewals get no reply.
    unanswered: usize,
    renewals: usize,
    /// A record that is removed before its renewal.
    removed: Option<&'static str>,
}

impl Hooks for Leader {
    async fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        if self.0.lock().removed == Some(key.as_str()) {
            below.send(key, WriteContent::Removal, None, by).await?;
            return below.send(key, write, condition, by).await;
        }
        let delay = {
            let mut script = self.0.lock();
            let is_renewal = below.name().ends_with("leases") && key.as_str().starts_with("seat.");
            script.renewals += usize::from(is_renewal);
            if is_renewal && script.renewals <= script.unanswered { HEARTBEAT * 99 } else { script.delay }
        };
        let (env, sent) = (below.env(), below.send(key, write, condition, by).await);
        env.within(by, env.sleep(delay)).await.map_err(|_| Unknown::in_flight("put", key.as_str(), Cause::Timeout))?;
        sent
    }
}

/// Holds the seats, whose first renewal is due after one heartbeat.
async fn hold(env: &Env, seats: usize, script: Script) -> (Arc<Leader>, Vec<Lease<Hooked<MemoryStore, Leader>>>) {
    let store = Hooked::new(MemoryStore::new(env.clone()), Leader::default());
    let leases = Leases::open(env.clone(), &store, &LeaseConfig::default()).await.unwrap();
    let (keeper, mut held) = (LeaseKeeper::start(env.clone(), leases.clone(), env.now(), None), Vec::new());
    for seat in 0..seats {
        let terms = LeaseRequest::new(Resource::parse(&format!("seat:{seat}")).unwrap(), "n1:a", HEARTBEAT * 3);
        let Ok(LeaseClaim::Held(lease)) = leases.claim(&terms).await else { panic!("it is free") };
        held.push(keeper.keep(lease, HEARTBEAT * 3));
    }
    env.sleep(SECOND / 2).await;
    *store.hooks.0.lock() = script;
    (store.hooks, held)
}

#[tokio::test(start_paused = true)]
async fn renewals_with_replies_within_a_heartbeat_keep_their_leases_and_are_sent_once() {
    for seconds in [4, 6, 14] {
        let env = Env::seeded(1);
        let (leader, held) = hold(&env, SEATS, Script { delay: SECOND * seconds, ..Script::default() }).await;
        env.sleep(HEARTBEAT * 8).await;
        assert!(held.iter().all(Lease::is_held), "{seconds} s");
        assert_eq!(leader.0.lock().renewals, SEATS * 8, "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_whose_replies_a_fast_leader_has_lost_are_repeated_before_half_the_ttl() {
    for unanswered in [1, SEATS] {
        let env = Env::seeded(1);
        let (_leader, held) = hold(&env, SEATS, Script { unanswered, ..Script::default() }).await;
        env.sleep(HEARTBEAT + SECOND * 6).await;
        assert!(held.iter().all(|lease| env.now().since(lease.handle().confirmed()) < HEARTBEAT), "{unanswered}");
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_without_any_reply_are_sent_once_a_heartbeat_until_the_leases_end() {
    let env = Env::seeded(1);
    let (leader, held) = hold(&env, SEATS, Script { delay: HEARTBEAT * 99, ..Script::default() }).await;
    env.sleep(HEARTBEAT * 3).await;
    assert!(!held.iter().any(Lease::is_held));
    assert_eq!(leader.0.lock().renewals, SEATS * 2);
}

#[tokio::test(start_paused = true)]
async fn renewals_that_could_fill_the_connection_end_at_the_usual_deadline() {
    for (seats, sends) in [(512, 1), (513, 2)] {
        let env = Env::seeded(1);
        let (leader, _held) = hold(&env, seats, Script { delay: HEARTBEAT * 99, ..Script::default() }).await;
        env.sleep(HEARTBEAT + SECOND * 7).await;
        assert_eq!(leader.0.lock().renewals, seats * sends);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_lease_is_reported_before_the_slow_rest_of_its_burst() {
    let env = Env::seeded(1);
    let script = Script { delay: SECOND * 14, removed: Some("seat.0"), ..Script::default() };
    let (_leader, held) = hold(&env, SEATS, script).await;
    let lost = held[0].lost();
    env.within(env.now() + HEARTBEAT + SECOND * 2, lost).await.unwrap();
}
