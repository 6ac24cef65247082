//! The company's budget: one node counts the charges of many, each once, with the verdicts of sequential charges.

use std::time::Duration;

use coordproto::record::budget::{BudgetRecord, BudgetScope};
use coordproto::slot::BUDGETS;
use coordproto::tally::{self, Ceilings, ChargeVerdict};
use coordproto::window::{Windows, Zone};
use engine::slots::budgets::{Budgets, Caps, ChargeDecision, ChargeOutcome};
use engine::store::counting::CountingStore;
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::{Bucket, Store};
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::Fixture;
use crate::bench::arrived;

const NODES: usize = 12;
const NOON: &str = "2026-09-23T12:00:00Z";

fn noon() -> Timestamp {
    NOON.parse().expect("an instant")
}

fn windows() -> Windows {
    Windows::at(noon(), &Zone::parse("timezone", "UTC").expect("a zone")).expect("windows")
}

async fn nodes<S: Store, T: Store>(t: &Fixture<S>, store: &T) -> Vec<Budgets<T>> {
    let settings = t.settings();
    join_all((0..NODES).map(|_| Budgets::open(store, &settings))).await.into_iter().map(Result::unwrap).collect()
}

async fn charge<S: Store>(node: &Budgets<S>, handle: usize, tokens: u64, caps: &Caps) -> ChargeOutcome {
    node.charge(&format!("s{handle}"), tokens, &windows(), caps, noon()).await.expect("a definite answer")
}

/// Each node charges one token.
async fn charge_all<S: Store>(nodes: &[Budgets<S>]) {
    let none = Caps::default();
    join_all(nodes.iter().enumerate().map(|(i, node)| charge(node, i, 1, &none))).await;
}

/// The node that counts for the others; 0 while each writes for itself.
async fn counter<S: Store>(t: &Fixture<S>) -> u64 {
    let bucket = t.settings().open(&t.store, &BUDGETS).await.expect("the bucket opens");
    let stands = bucket.get(&BudgetScope::Org.key().unwrap()).await.unwrap();
    let value = stands.and_then(|version| version.value);
    value.map_or(0, |value| BudgetRecord::decode(&value).unwrap().batches.writer)
}

/// All nodes charge at once until one of them counts for all. Returns the tokens charged.
async fn contend<S: Store, T: Store>(t: &Fixture<S>, nodes: &[Budgets<T>]) -> u64 {
    for round in 1..=200 {
        charge_all(nodes).await;
        if counter(t).await != 0 {
            return round * nodes.len() as u64;
        }
    }
    panic!("after 200 rounds, every node still counts for itself")
}

/// The nodes share one write, with fewer requests than if each wrote the record. Each charge is judged as if all had come in
/// sequence.
pub async fn company_charged_by_many_nodes_is_judged_in_sequence<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let nodes = nodes(&t, &store).await;
    let before = contend(&t, &nodes).await;
    store.take();
    let most = before + 400;
    let org = Ceilings::parse([("day", most)]).unwrap();
    let caps = Caps { org, seat: Ceilings::default() };
    let charges = join_all(nodes.iter().enumerate().map(|(i, node)| async move {
        let mut charges = Vec::new();
        for round in 0..20_u64 {
            let tokens = 1 + (i as u64 * 7 + round) % 5;
            charges.push((tokens, charge(node, i, tokens, &caps).await));
        }
        charges
    }));
    let mut charges: Vec<_> = charges.await.into_iter().flatten().collect();
    let calls = store.take();
    assert!(calls.asked > 0 && calls.total() < 4 * charges.len() as u64, "{calls:?}");
    charges.sort_unstable_by_key(|(_, charge)| charge.counters.org.day.spent);
    let (mut record, _) = tally::charge_all(None, [tally::TokenCharge::Post { tokens: before, windows: &windows() }]);
    for (tokens, charge) in &charges {
        let (next, alone) = tally::charge(record.as_ref(), &windows(), &caps.org, *tokens, noon());
        record = next;
        assert_eq!(charge.counters.org, alone.usage);
        assert_eq!(charge.gate == ChargeDecision::Admitted, alone.verdict == ChargeVerdict::Admitted, "{charge:?}");
    }
    let refused = charges.iter().filter(|(_, charge)| charge.gate != ChargeDecision::Admitted).count();
    assert!(refused > 0, "no charge reached the ceiling of {most} tokens");
}

/// When the node that counts has ended, the others go on.
pub async fn company_charge_outlives_the_node_that_counts<S: Store>(t: Fixture<S>) {
    let mut nodes = nodes(&t, &t.store.clone()).await;
    let mut charged = contend(&t, &nodes).await;
    while nodes.len() > 2 {
        // Any of them may be the one that counts.
        nodes.truncate(nodes.len() - 2);
        for _ in 0..3 {
            charge_all(&nodes).await;
            charged += nodes.len() as u64;
        }
    }
    let used = nodes[0].used("s0", &windows()).await.unwrap();
    assert_eq!(used.org.day.spent, charged);
}

/// A write of the company's record that is applied late, or whose reply is lost, counts no charge twice.
pub async fn company_write_applied_late_counts_no_charge_twice<S: Store>(t: Fixture<S>) {
    let store = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let nodes = nodes(&t, &store).await;
    let mut charged = contend(&t, &nodes).await;
    let company = BudgetScope::Org.key().unwrap();
    for fault in [
        Fault::Delay(Duration::from_millis(1500)),
        Fault::Late(Duration::from_millis(400)),
        Fault::DropReply,
        Fault::RefusedEarly(Duration::from_millis(30)),
    ] {
        let (company, mut faults) = (company.clone(), vec![fault]);
        store.choose(move |call| match call.verb {
            BucketVerb::Put if call.about == company.as_str() => faults.pop().unwrap_or(Fault::None),
            _ => Fault::None,
        });
        for _ in 0..4 {
            charge_all(&nodes).await;
            charged += nodes.len() as u64;
        }
        arrived(&t, &store).await;
        let used = nodes[0].used("s0", &windows()).await.unwrap();
        assert_eq!(used.org.day.spent, charged, "{fault:?}");
    }
}
