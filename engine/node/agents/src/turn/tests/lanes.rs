//! Conversations of one seat beside each other, with journals and budgets.

use nodeproto::record::outcome::{CallResult, End};

use super::asks::says;
use super::held::{has_result, results};
use super::*;
use crate::inbox;

#[tokio::test]
async fn message_above_the_rest_of_a_budget_holds_only_its_conversation_until_it_is_dropped() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| says("yes")).await);
    let holder = fleet.holder(1, &reservations::reserving(&provider, 200_000)).await;
    let (fleet_store, zone) = (&holder.node.fleet_store, &company_of(&holder.node.runtime).company.time_zone);
    let windows = Windows::at(fleet.env.wall(), zone).unwrap();
    fleet_store.budgets().post_charge("ada", 40_000, &windows).await.unwrap();
    crewlet_state::mail::post::send(fleet_store, "ada", Some(&"a".parse().unwrap()), &delivery(&"x".repeat(170_000)))
        .await
        .unwrap();
    let wait = holder.waits_for(&fleet, Reason::Budget).await;
    assert!(wait.why.ends_with("less left than this request reserves"), "{wait:?}");
    fleet.send_in(Some("a"), "a2").await;
    for (key, id) in [(Some("b"), "b1"), (None, "x1")] {
        fleet.send_in(key, id).await;
        assert_eq!(fleet.outcome(id).await.end, End::Done);
    }
    assert_eq!((provider.requests().len(), holder.waits.of("ada")), (2, Some(wait)));
    assert_eq!(inbox::discard(&fleet.env, fleet_store, "ada", "d1", "grace").await, Ok(true));
    assert_eq!((fleet.outcome("a2").await.end, holder.waits.of("ada")), (End::Done, None));
}

#[tokio::test]
async fn message_that_its_provider_fails_holds_only_its_conversation() {
    for status in [404, 429, 500] {
        let fails = move || Reply::Fails(status, "no".to_owned());
        let provider = Provider::start(move |it| if it.last().contains("a1") { fails() } else { says("yes") }).await;
        let fleet = Fleet::new();
        let _holder = fleet.holder(1, &company(&provider.url)).await;
        for id in ["a1", "b1"] {
            fleet.send_in(Some(&id[..1]), id).await;
        }
        assert_eq!(fleet.outcome("b1").await.end, End::Done);
    }
}

#[tokio::test]
async fn next_holder_goes_on_with_every_open_journal_and_closes_that_of_a_dropped_message() {
    let hangs = || Reply::Calls("mail__send", json!({"hang": true}));
    let provider = Provider::start(move |request| if has_result(request) { says("yes") } else { hangs() }).await;
    let fleet = Fleet::new();
    let mut company = fleet.with_mail(&provider.url);
    company["roles"]["ada"]["concurrent_conversations"] = 4.into();
    fleet.hang(true);
    let first = fleet.holder(1, &company).await;
    for id in ["a", "b", "c", "d"] {
        fleet.send_in(Some(id).filter(|id| *id != "c"), id).await;
    }
    fleet.until("all calls run at once", || fleet.calls().len() == 4).await;
    drop(first);
    assert_eq!(inbox::discard(&fleet.env, &fleet.join("operator").await, "ada", "d", "grace").await, Ok(true));
    let _without_the_setting = fleet.holder(2, &fleet.with_mail(&provider.url)).await;
    for id in ["a", "b", "c", "d"] {
        assert_eq!(results(&fleet.outcome(id).await), [("mail__send", CallResult::Unknown)], "{id}");
    }
    fleet.until_journal_is_gone().await;
    assert_eq!(fleet.calls().len(), 4);
}
