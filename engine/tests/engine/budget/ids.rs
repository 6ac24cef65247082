//! Calls with an id, which any process can repeat.

use coordproto::answer::Cause;

use super::*;

fn is_reused<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::BadArgument(error)) if error.what == "id")
}

#[tokio::test(start_paused = true)]
async fn repeated_charge_counts_once_and_gets_the_first_result() {
    let shared = SharedAccount::new().await;
    let admitted = shared.own.charge_with_id("first", 600).await.unwrap().unwrap();
    assert_eq!(admitted, shared.own.used().await.unwrap());
    let refused = shared.own.charge_with_id("second", 600).await.unwrap().unwrap_err();
    assert_eq!((refused.refusal.window, refused.refusal.used), (admitted.month.window, 1_200));
    assert_eq!(shared.other.charge_with_id("first", 600).await.unwrap(), Ok(admitted));
    assert_eq!(shared.other.charge_with_id("second", 600).await.unwrap(), Err(refused));
    assert!(is_reused(shared.other.charge_with_id("first", 601).await));
    assert!(is_reused(shared.total.charge_with_id("first", 600).await));
    assert_eq!(shared.used().await, (1_200, 0));

    tokio::time::advance(31 * DAY_SECONDS * SECOND).await;
    assert_eq!(shared.other.charge_with_id("first", 600).await.unwrap(), Ok(admitted));
}

#[tokio::test(start_paused = true)]
async fn unknown_charge_counts_once_on_both_records_after_its_repeat() {
    for (key, fault) in outages(&["charge", "org", "ada"]) {
        let shared = SharedAccount::new().await;
        shared.break_link_at(key, fault);
        for _ in 0..2 {
            let error = shared.own.charge_with_id("call", 7).await.unwrap_err();
            assert!(error.is_retriable(), "{key} {fault:?}: {error}");
        }
        shared.repair_link().await;
        assert_eq!(shared.other.charge_with_id("call", 7).await.unwrap().unwrap().month.spent, 7, "{key} {fault:?}");
        assert_eq!(shared.used().await, (7, 0), "{key} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_reserve_and_settlement_count_once_after_their_repeats() {
    for (key, fault) in outages(&["charge", "org", "ada"]) {
        let shared = SharedAccount::new().await;
        shared.break_link_at(key, fault);
        assert!(shared.own.reserve_with_id("call", 800).await.unwrap_err().is_retriable(), "{key} {fault:?}");
        shared.repair_link().await;
        let reserved = shared.own.reserve_with_id("call", 800).await.unwrap().unwrap();
        assert_eq!(shared.used().await, (0, 800), "{key} {fault:?}");

        shared.break_link_at(key, fault);
        assert!(reserved.settle(150).await.unwrap_err().is_retriable(), "{key} {fault:?}");
        shared.repair_link().await;
        assert!(shared.other.settle_with_id("call", 150).await.unwrap());
        assert!(is_reused(shared.other.settle_with_id("call", 151).await));
        assert!(!shared.other.settle_with_id("no such call", 1).await.unwrap());
        assert_eq!(shared.used().await, (150, 0), "{key} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeat_of_a_charge_that_ended_in_doubt_is_not_retriable() {
    let shared = SharedAccount::new().await;
    shared.link.choose(|call| {
        if call.about.ends_with("ada") && call.verb == BucketVerb::Put { Fault::TooLarge } else { Fault::None }
    });
    shared.own.charge_with_id("call", 7).await.unwrap_err();
    let error = shared.other.charge_with_id("call", 7).await.unwrap_err();
    assert!(!error.is_retriable());
    assert!(matches!(&error, Error::Unknown(unknown) if unknown.cause == Cause::EarlierInDoubt), "{error}");
}

#[tokio::test]
async fn ids_belong_to_their_budget_and_need_no_ledger() {
    let program = engine::embedded().await.unwrap();
    for (name, tokens) in [("models", 5), ("mails", 7)] {
        let budget = program.budget(name, "UTC").await.unwrap();
        budget.charge_with_id("call", tokens).await.unwrap().unwrap();
        budget.reserve_with_id("call", 100).await.unwrap().unwrap().settle(tokens).await.unwrap();
        assert_eq!(budget.used().await.unwrap().month.spent, 2 * tokens);
    }
}
