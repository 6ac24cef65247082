//! The records of charges with an id, and charges that belong to no seat.

use coordproto::record::charge::{ChargeProgress, ChargeRecord};
use coordproto::tally::Ceilings;
use coordproto::window::{Period, Windows, Zone};
use engine::slots::budgets::{Budgets, ChargeDecision};
use engine::slots::ledger::Ledger;
use engine::store::Store;
use futures_util::future::join_all;

use crate::Fixture;

/// Of many attempts one gets the id. It passes to another only from an attempt that has counted nothing.
pub async fn one_attempt_has_an_id<S: Store>(t: Fixture<S>) {
    let ledger = Ledger::open(&t.store, &t.settings()).await.expect("the bucket opens");
    let attempts: Vec<_> = (0..8).map(|number| ChargeRecord::begun(format!("a{number}"), None, 7)).collect();
    let told = join_all(attempts.iter().map(|attempt| ledger.note_charge("c1", attempt))).await;
    let first = told.iter().position(|told| *told == Ok(None)).expect("one has the id");
    let mut record = attempts[first].clone();
    assert_eq!(told.iter().filter(|told| **told == Ok(Some(record.clone()))).count(), 7, "{told:?}");

    record.progress = ChargeProgress::Void;
    assert_eq!(ledger.note_charge("c1", &record).await, Ok(None));
    let mut next = ChargeRecord::begun("next".into(), None, 7);
    assert_eq!(ledger.note_charge("c1", &next).await, Ok(None));
    next.progress = ChargeProgress::InDoubt;
    assert_eq!(ledger.note_charge("c1", &next).await, Ok(None));
    assert_eq!(ledger.note_charge("c1", &record).await, Ok(Some(next)));
    assert!(ledger.worked("charge", &["c1"]).await.unwrap().records().is_empty(), "triggers have keys of their own");
}

/// It is judged against the company's ceilings, and counted also when it is refused.
pub async fn charge_without_a_seat_is_judged_on_the_company<S: Store>(t: Fixture<S>) {
    let budgets = Budgets::open(&t.store, &t.settings()).await.expect("the bucket opens");
    let now = "2026-09-23T12:00:00Z".parse().unwrap();
    let windows = Windows::at(now, &Zone::parse("timezone", "UTC").unwrap()).unwrap();
    let ceilings = Ceilings::parse([("day", 10)]).unwrap();
    for (tokens, is_admitted, spent) in [(10, true, 10), (3, false, 13)] {
        let (gate, usage) = budgets.charge_org(tokens, &windows, ceilings, now).await.unwrap();
        assert_eq!((gate == ChargeDecision::Admitted, usage[Period::Day].spent), (is_admitted, spent));
    }
}
