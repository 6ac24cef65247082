//! Turns under `budget.reserve`.

use super::*;

pub(super) fn reserving(provider: &Provider, ceiling: u64) -> Value {
    let mut company = company(&provider.url);
    (company["budget"], company["providers"]["main"]["body"]) =
        (json!({"month": ceiling, "reserve": true}), json!({"max_tokens": 500}));
    company
}

/// Waits until nothing is reserved, and returns the company's spend.
pub(super) async fn settled(fleet: &Fleet, node: &Node) -> u64 {
    let now = fleet.env.wall();
    let windows = Windows::at(now, &company_of(&node.runtime).company.time_zone).unwrap();
    let meter = async || node.fleet_store.budgets().meter(None, &windows, now).await.unwrap();
    fleet.within(SOON).every_ms(10).until("nothing is reserved", async || meter().await.day.reserved == 0).await;
    meter().await.month.spent
}

#[tokio::test]
async fn call_in_flight_holds_the_others_back_and_counts_in_full_without_an_answer() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Silent).await);
    let (node, ada, bob) = (fleet.node("n1", &reserving(&provider, 1000)).await, seat("ada"), seat("bob"));
    let second = async {
        fleet.until("the first call has begun", || !provider.requests().is_empty()).await;
        node.says(&bob, "two").await
    };
    let ended = crewlet_state::support::race::unless(node.says(&ada, "one"), second).await;
    assert!(matches!(&ended, Some(Ended::Deferred { why }) if why.contains("other calls")), "{ended:?}");
    assert_eq!(settled(&fleet, &node).await, 500 + provider.requests()[0].body.to_string().len() as u64);
    assert!(matches!(node.says(&bob, "two").await, Ended::NoBudget(refused) if refused.refusal.used >= 1000));
    assert_eq!(provider.requests().len(), 1);
}

#[tokio::test]
async fn call_that_never_fits_is_shortened_or_blames_its_message_or_the_ceiling() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Says("yes".to_owned())).await);
    let (node, ada) = (fleet.node("n1", &reserving(&provider, 9000)).await, seat("ada"));
    for letter in ["a", "b"] {
        assert_eq!(node.says(&ada, &letter.repeat(7500)).await, done("yes"));
    }
    assert!(matches!(node.says(&ada, &"x".repeat(9000)).await, Ended::Failed { error } if error.contains("never fit")));
    node.runtime.publish(applied(&reserving(&provider, 1), ["sk-one", "sk-two"]));
    assert!(matches!(node.says(&ada, "short").await, Ended::Deferred { why } if why.contains("never fit")));
    assert_eq!((provider.requests().len(), settled(&fleet, &node).await), (2, provider.tokens()));
}

#[tokio::test]
async fn refused_request_costs_only_its_test_and_is_repeated_only_with_room() {
    for (ceiling, is_repeated) in [(9000, true), (760, false)] {
        let provider = Provider::start(|request| match request.last() {
            "Reply with OK." => Reply::Says("OK".to_owned()),
            _ => Reply::Fails(400, "no".to_owned()),
        })
        .await;
        let fleet = Fleet::new();
        let node = fleet.node("n1", &reserving(&provider, ceiling)).await;
        let ended = node.says(&seat("ada"), "one").await;
        assert!(provider.tokens() > 0);
        assert_eq!(
            (provider.requests().len() > 2, settled(&fleet, &node).await),
            (is_repeated, provider.tokens()),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn answer_without_a_count_costs_its_whole_reservation() {
    let body = r#"{"choices":[{"message":{"content":"yes"}}]}"#;
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Raw(200, Vec::new(), body.to_owned())).await);
    let node = fleet.node("n1", &reserving(&provider, 9000)).await;
    assert_eq!(node.says(&seat("ada"), "one").await, done("yes"));
    assert_eq!(settled(&fleet, &node).await, 500 + provider.requests()[0].body.to_string().len() as u64);
}

#[tokio::test]
async fn answer_above_its_reservation_raises_a_fault_for_an_hour() {
    let mut counts = [500, 9000].into_iter();
    let body = |tokens| json!({"choices": [{"message": {"content": "yes"}}], "usage": {"total_tokens": tokens}});
    let provider = Provider::start(move |_| Reply::Raw(200, Vec::new(), body(counts.next()).to_string())).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &reserving(&provider, 2000)).await;
    let faults = || Vec::from_iter(node.turns.0.faults.all().iter().map(|fault| fault.kind.name()));
    assert_eq!((node.says(&seat("ada"), "one").await, faults()), (done("yes"), vec![]));
    assert_eq!((node.says(&seat("ada"), "two").await, faults()), (done("yes"), vec!["provider_overrun"]));
    super::tools::skip(Duration::from_secs(3600)).await;
    fleet.until("the fault ends", || faults().is_empty()).await;
}
