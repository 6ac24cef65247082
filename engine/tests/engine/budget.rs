//! A program's own budget, on a store in memory.

mod cancelled;
mod ids;
mod renewals;

use std::time::Duration;

use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::Error;
use engine::env::Env;
use engine::slots::buckets::Buckets;
use engine::slots::budgets::{Caps, Terms};
use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
use engine::store::memory::MemoryStore;

use crate::elections::SECOND;
use crate::processes::Processes;

const DAY_SECONDS: u32 = 24 * 60 * 60;

type Budget = engine::Budget<Buckets<FaultyStore<MemoryStore>>>;

/// The account `ada` in two processes. It may spend 1,000 tokens a month, and the budget 1,500.
struct SharedAccount {
    env: Env,
    /// The connection of `own`.
    link: FaultyStore<MemoryStore>,
    own: Budget,
    other: Budget,
    /// The whole budget, in the other process.
    total: Budget,
}

impl SharedAccount {
    async fn new() -> SharedAccount {
        let processes = processes_at_noon();
        let link = processes.link();
        let open = async |name, link| {
            let node = processes.open_over(name, link).await;
            node.budget("models", "Europe/Berlin").per_month(1_500).per_account_and_month(1_000).await.unwrap()
        };
        let own = open("a", &link).await.account("ada");
        let total = open("b", &processes.link()).await;
        SharedAccount { env: processes.env.clone(), link: link.clone(), own, other: total.account("ada"), total }
    }

    /// What is spent and reserved, which the account and the total agree on.
    async fn used(&self) -> (u64, u64) {
        let account = self.other.used().await.unwrap().month;
        let total = self.total.used().await.unwrap().month;
        assert_eq!((account.spent, account.reserved), (total.spent, total.reserved), "the account and the total");
        (account.spent, account.reserved)
    }

    /// From its first write of a key with this text on, every request of `own` has the fault.
    fn break_link_at(&self, text: &'static str, fault: Fault) {
        let mut is_broken = false;
        self.link.choose(move |call| {
            is_broken |= call.verb == BucketVerb::Put && call.about.contains(text);
            if is_broken { fault } else { Fault::None }
        });
    }

    /// Ends an outage after a minute, and leaves time for the work in the background.
    async fn repair_link(&self) {
        pass(&self.env, 60 * SECOND).await;
        self.link.choose(|_| Fault::None);
        pass(&self.env, 40 * SECOND).await;
    }
}

/// Processes at noon in the middle of a month, so that no window ends during a test.
fn processes_at_noon() -> Processes {
    let processes = Processes::new();
    let noon: engine::jiff::Timestamp = "2027-03-10T12:00:00Z".parse().unwrap();
    processes.env.set_offset(noon.duration_since(processes.env.wall()));
    processes
}

/// Lets time pass on the paused clock and on the wall clock, by which reservations expire.
async fn pass(env: &Env, time: Duration) {
    for _ in 0..time.as_secs() {
        env.set_forward(SECOND);
        env.sleep(SECOND).await;
    }
}

/// Each of these keys, with a lost request and with a lost reply.
fn outages(keys: &[&'static str]) -> Vec<(&'static str, Fault)> {
    keys.iter().flat_map(|key| [(*key, Fault::DropRequest), (*key, Fault::DropReply)]).collect()
}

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

#[tokio::test(start_paused = true)]
async fn reading_shows_open_reservations_and_counts_expired_ones_as_spent() {
    let shared = SharedAccount::new().await;
    let _held = shared.own.reserve(800).await.unwrap().unwrap();
    assert_eq!(shared.used().await, (0, 800));
    let charged = shared.other.charge(200).await.unwrap().unwrap();
    assert_eq!((charged.month.reserved, charged), (800, shared.other.used().await.unwrap()));
    assert_eq!(shared.other.charge(0).await.unwrap().unwrap(), charged);

    // The holder is cut off for good, and no process writes.
    shared.link.choose(|_| Fault::DropRequest);
    pass(&shared.env, 340 * SECOND).await;
    assert_eq!(shared.used().await, (1_000, 0));
    let refused = shared.other.charge(0).await.unwrap().unwrap_err();
    assert_eq!((refused.refusal.used, refused.refusal.limit.get()), (1_000, 1_000));
    assert_eq!(shared.total.charge(0).await.unwrap().unwrap().month.spent, 1_000);
    shared.total.charge(500).await.unwrap().unwrap();
    assert_eq!(shared.total.account("bob").charge(0).await.unwrap().unwrap_err().refusal.limit.get(), 1_500);
}

#[tokio::test(start_paused = true)]
async fn every_reading_of_the_company_counts_an_expired_reservation() {
    let processes = processes_at_noon();
    let node = processes.open("a").await;
    let budgets = node.budgets();
    let caps = Caps { org: Ceilings::parse([("month", 800)]).unwrap(), ..Caps::default() };
    let zone = Zone::parse("zone", "UTC").unwrap();
    let windows = || Windows::at(processes.env.wall(), &zone).unwrap();
    let terms = Terms::new(Some("ada"), 800, caps);
    let _held = budgets.reserve(&terms, &windows(), processes.env.wall()).await.unwrap().unwrap();
    pass(&processes.env, 340 * SECOND).await;

    let used = budgets.used("ada", &windows()).await.unwrap();
    assert_eq!((used.org.month.spent, used.seat.month.spent), (800, 800));
    assert_eq!(budgets.used_org(&windows()).await.unwrap(), used.org);
    assert_eq!(budgets.usage(&windows()).await.unwrap()[0].1, used.org);
    assert_eq!(budgets.charge("ada", 0, &windows(), &caps, processes.env.wall()).await.unwrap().counters, used);
    assert_eq!(budgets.has_room("ada", &windows(), &caps).await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn errors_name_the_budget_and_the_account() {
    let SharedAccount { own, total, link, .. } = SharedAccount::new().await;
    let never_fits = |refusal: &str| format!("a reservation of 2000 tokens can never fit {refusal} tokens a month");
    assert_eq!(own.reserve(2_000).await.unwrap().unwrap_err().to_string(), never_fits(r#"the account "ada" of 1000"#));
    assert_eq!(
        total.reserve(2_000).await.unwrap().unwrap_err().to_string(),
        never_fits(r#"the budget "models" of 1500"#)
    );
    let held = own.reserve_with_id("call", 800).await.unwrap().unwrap();
    let no_room = total.reserve(800).await.unwrap().unwrap_err();
    assert_eq!(
        no_room.to_string(),
        r#"other calls have reserved the rest of the budget "models" of 1500 tokens a month"#
    );
    let reused = own.reserve_with_id("call", 1).await.unwrap_err().to_string();
    assert_eq!(reused, r#"invalid id "call": an earlier call with it had another account or another amount"#);
    assert_eq!(format!("{held:?}"), r#"Reserved { budget: "models", account: Some("ada"), tokens: 800, .. }"#);

    link.choose(|_| Fault::DropRequest);
    let unread = own.used().await.unwrap_err().to_string();
    assert!(unread.starts_with(r#"used account "ada" of budget "models": unknown"#), "{unread}");
    let uncharged = own.charge(1).await.unwrap_err().to_string();
    assert!(uncharged.starts_with(r#"charge budget "models": unknown"#), "{uncharged}");
}
