//! Nodes that renew their presence at the last moment, and listings of them.

use std::cell::Cell;
use std::time::Duration;

use engine::lease::{Leases, RenewAnswer, Tenure};
use engine::store::ReadConsistency;
use engine::store::nats::NatsStore;
use futures_util::future::{join, join_all};
use tests::{Brokers, class, held, terms};

use crate::with_own_brokers;

const TTL: Duration = Duration::from_secs(2);
/// Time from the holder's own bound to the end of the record.
const MARGIN: Duration = Duration::from_millis(500);
const NODES: usize = 20;
const RENEWALS: usize = 8;
/// How long before the holder's own bound a node renews, at least. This covers a late timer.
const LATEST: Duration = Duration::from_millis(20);
/// Random extra time before that.
const SPREAD: Duration = Duration::from_millis(280);
/// How often to repeat a run in which a slow machine made a renewal too late.
const ATTEMPTS: usize = 5;

/// Renews a lease as late as its holder may. Returns whether every renewal came in time.
async fn renew_late(brokers: &Brokers, leases: &Leases<NatsStore>, lease: &Tenure) -> bool {
    for _ in 0..RENEWALS {
        let (env, until) = (&brokers.env, lease.good_until());
        let early = LATEST + env.jitter(SPREAD);
        env.sleep(until.since(env.now()).saturating_sub(early)).await;
        let answer = leases.renew(lease).await.expect("nothing is failing");
        // Only an answer in time proves that the broker got the renewal in time.
        let in_time = if answer == RenewAnswer::Extended { until + MARGIN } else { until };
        if env.now() >= in_time {
            return false;
        }
        assert_eq!(answer, RenewAnswer::Extended, "{}: lost before its time", lease.resource());
    }
    true
}

#[test]
fn late_renewals_leave_no_gap_in_a_listing() {
    with_own_brokers(3, async |brokers| {
        for attempt in 0..ATTEMPTS {
            let config = brokers.config(&format!("late{attempt}"), TTL);
            let leases = join_all(
                brokers
                    .members()
                    .iter()
                    .map(async |member| brokers.leases(&brokers.store_at(member).await, &config).await),
            )
            .await;
            let asks = (0..NODES).map(|n| terms(&leases[n % 3], &format!("node:n{n}"), &format!("n{n}:1")));
            let asks: Vec<_> = asks.collect();
            let nodes = join_all(asks.iter().enumerate().map(|(n, ask)| held(&leases[n % 3], ask))).await;

            let (over, in_time) = (Cell::new(false), Cell::new(true));
            let renewals = async {
                join_all(nodes.iter().enumerate().map(async |(n, lease)| {
                    if !renew_late(brokers, &leases[n % 3], lease).await {
                        in_time.set(false);
                    }
                    // The first node to finish ends the listings, since it stops renewing.
                    over.set(true);
                }))
                .await;
            };
            let lists = join_all(leases.iter().zip(&nodes).map(async |(leases, lease)| {
                let (mut whole, mut gaps) = (0, Vec::new());
                loop {
                    let certified = ReadConsistency::Quorum(leases.barrier(lease));
                    let listed = leases.list(&class("node"), &certified).await;
                    if over.get() {
                        return (whole, gaps);
                    }
                    match listed {
                        Ok(listed) if listed.len() == NODES => whole += 1,
                        Ok(listed) => gaps.push(listed.len()),
                        Err(_unknown) => {}
                    }
                }
            }));
            let ((), lists) = Box::pin(join(renewals, lists)).await;
            let whole: usize = lists.iter().map(|(whole, _)| whole).sum();
            println!("attempt {attempt}: {whole} listings were whole, in time: {}", in_time.get());
            if in_time.get() {
                let gaps: Vec<_> = lists.into_iter().flat_map(|(_, gaps)| gaps).collect();
                assert!(whole > 0 && gaps.is_empty(), "{whole} listings were whole; nodes in the others: {gaps:?}");
                return;
            }
        }
        panic!("the machine was too slow to say anything");
    });
}
