//! A program's own budget, on a store in memory.

use std::time::Duration;

use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::Error;
use engine::store::faulty::Fault;

use crate::elections::SECOND;
use crate::processes::Processes;

const DAY_SECONDS: u32 = 24 * 60 * 60;

#[tokio::test(start_paused = true)]
async fn processes_share_a_budget_until_its_day_ends() {
    let processes = Processes::new();
    let one = processes.open("a").await.budget("models", "Asia/Tokyo").per_day(1_000).await.unwrap();
    let other = processes.open("b").await.budget("models", "Asia/Tokyo").per_day(1_000).await.unwrap();
    assert_eq!(one.charge(600).await.unwrap().unwrap().day.spent, 600);
    assert_eq!(other.reserve(401).await.unwrap().unwrap_err().tokens, 401);
    let reserved = other.reserve(400).await.unwrap().unwrap();
    assert!(one.reserve(1).await.unwrap().is_err());
    reserved.settle(100).await.unwrap();
    assert_eq!(one.used().await.unwrap().day.spent, 700);
    assert_eq!(other.charge(301).await.unwrap().unwrap_err().refusal.limit.get(), 1_000);

    processes.env.set_forward(SECOND * DAY_SECONDS);
    assert_eq!(one.charge(5).await.unwrap().unwrap().day.spent, 5);
}

#[tokio::test(start_paused = true)]
async fn account_needs_room_of_its_own_and_in_the_total() {
    let processes = Processes::new();
    let node = processes.open("a").await;
    let budget = node.budget("models", "UTC").per_day(150).per_account_and_day(100).await.unwrap();
    let [ann, bob] = ["ann", "bob"].map(|name| budget.account(name));
    assert_eq!(ann.charge(90).await.unwrap().unwrap().day.spent, 90);
    assert_eq!(ann.reserve(11).await.unwrap().unwrap_err().refused.refusal.limit.get(), 100);
    assert_eq!(bob.reserve(61).await.unwrap().unwrap_err().refused.refusal.limit.get(), 150);
    assert_eq!(bob.charge(60).await.unwrap().unwrap().day.spent, 60);
    assert_eq!(budget.used().await.unwrap().day.spent, 150);
}

#[tokio::test(start_paused = true)]
async fn charge_in_another_zone_cannot_end_the_day_of_a_fleet_or_of_a_budget() {
    let processes = Processes::new();
    let node = processes.open("a").await;
    let now = processes.env.wall();
    // At any time, the date is later in the east.
    let windows = Windows::at(now, &Zone::parse("zone", "Pacific/Pago_Pago").unwrap()).unwrap();
    node.budgets().charge_org(1_500, &windows, Ceilings::default(), now).await.unwrap();

    let budget = node.budget("models", "Pacific/Kiritimati").await.unwrap();
    assert_eq!(budget.charge(1).await.unwrap().unwrap().day.spent, 1);
    assert_eq!(node.budgets().used_org(&windows).await.unwrap().day.spent, 1_500);
    let Err(Error::BadArgument(error)) = node.budget("models", "UTC").await else { panic!("it has a zone") };
    assert!(error.to_string().contains("counts its days in Pacific/Kiritimati"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn outage_is_unknown_and_bad_settings_are_refused() {
    let processes = Processes::new();
    let link = processes.link();
    let node = processes.open_over("a", &link).await;
    for (name, zone) in [("", "UTC"), ("models", "Mars/Base")] {
        assert!(matches!(node.budget(name, zone).await, Err(Error::BadArgument(_))), "{name} {zone}");
    }
    let blames = |error: Option<Error>, argument: &str| matches!(error, Some(Error::BadArgument(error)) if error.what == argument);
    assert!(blames(node.budget("models", "UTC").reservation_ttl(Duration::ZERO).await.err(), "reservation_ttl"));
    let budget = node.budget("models", "UTC").per_day(10).await.unwrap();
    assert!(blames(budget.account("").charge(1).await.err(), "account"));
    assert!(blames(budget.charge(u64::MAX).await.err(), "tokens"));
    assert!(blames(budget.reserve(1).await.unwrap().unwrap().settle(u64::MAX).await.err(), "tokens"));
    link.choose(|_| Fault::DropRequest);
    assert!(matches!(budget.charge(1).await, Err(Error::Unknown(_))));
    assert!(matches!(budget.reserve(1).await, Err(Error::Unknown(_))));
    assert!(matches!(budget.used().await, Err(Error::Unknown(_))));
}

#[tokio::test(start_paused = true)]
async fn budgets_with_the_same_accounts_meet_neither_each_other_nor_the_company() {
    let processes = Processes::new();
    let node = processes.open("a").await;
    for (name, tokens) in [("models", 5), ("mails", 7)] {
        let account = node.budget(name, "UTC").await.unwrap().account("ada");
        assert_eq!(account.charge(tokens).await.unwrap().unwrap().day.spent, tokens);
    }
    let windows = Windows::at(processes.env.wall(), &Zone::parse("zone", "UTC").unwrap()).unwrap();
    assert_eq!(node.budgets().usage(&windows).await.unwrap(), []);
}
