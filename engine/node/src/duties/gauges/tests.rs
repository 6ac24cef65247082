//! Several nodes on one store in memory, on a clock that runs only while they wait.

use std::collections::BTreeMap;

use coordproto::record::seat_pause::SeatPause;
use coordproto::window::Windows;
use crewlet_state::fleet_store::{FleetStore, NodeStore};
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::metrics::{Page, Sources};
use engine::slots::table::Row;
use engine::store::counting::CountingStore;
use engine::store::faulty::Fault;
use engine::store::memory::MemoryStore;
use engine::tasks::{self, Task};
use engine::{Acquire, Lease};
use jiff::Timestamp;
use nodeproto::fault::Kind;
use nodeproto::posture::{Decision, Posture};
use nodeproto::record::delivery::{Delivery, Waiting};
use nodeproto::record::outcome::Outcome;
use serde_json::{Value, json};

use super::*;
use crate::testing::{self, Link, TTL, decision, options};

const ROUND: Duration = Duration::from_secs(15);
const SECOND: Duration = Duration::from_secs(1);

type Fleet = testing::Fleet<Hosted>;

struct Hosted {
    /// A node that holds seats and exports nothing.
    host: FleetStore,
}

/// A node that asks for the duty.
struct Node {
    counted: CountingStore<MemoryStore>,
    store: Link,
    posture: watch::Sender<Decision>,
    faults: Faults,
    sources: Sources,
    stop: watch::Sender<()>,
    task: Task<()>,
}

fn message(id: usize) -> Delivery {
    Delivery { id: id.to_string(), from: String::new(), text: String::new(), at: Timestamp::UNIX_EPOCH }
}

fn held(acquired: Result<Acquire<NodeStore>, engine::Error>) -> Lease<NodeStore> {
    let Ok(Acquire::Held(lease)) = acquired else { panic!("the lease is not free") };
    lease
}

impl Fleet {
    async fn new() -> Fleet {
        let fleet = testing::fleet(1);
        let host = FleetStore::open(fleet.env.clone(), &fleet.memory, options("host")).await.unwrap();
        fleet.with_part(Hosted { host })
    }

    fn apply(&self, roles: &Value) {
        self.runtime.publish(testing::applied(1, &json!({"name": "acme", "budget": {"week": 900}, "roles": roles})));
    }

    /// Lets the host take these seats, and say so.
    async fn hold(&self, seats: &[impl std::fmt::Display]) -> Vec<Lease<NodeStore>> {
        let mut leases = vec![held(self.host.announce(json!({"roles": ["seats"], "seats": seats.len()})).await)];
        for seat in seats {
            leases.push(held(self.host.acquire(&format!("seat:{seat}"), TTL).await));
        }
        leases
    }

    async fn start(&self, name: &str) -> Node {
        self.start_as(name, false).await
    }

    async fn start_as(&self, name: &str, is_non_member: bool) -> Node {
        let env = self.env.clone();
        let (counted, store, joined) = self.join_apart(&env, name).await;
        let posture = watch::Sender::new(decision(Posture::Serve));
        let (parts, stop) = self.parts(joined, posture.subscribe()).await;
        let parts = Parts { is_non_member, ..parts };
        let (faults, sources) = (parts.faults.clone(), parts.sources.clone());
        let task = tasks::spawn(async move { run(&parts).await });
        self.env.sleep(SECOND / 10).await;
        Node { counted, store, posture, faults, sources, stop, task }
    }

    /// Waits until `to` exports in place of `from`, and returns how long that took. They never export together.
    async fn passes(&self, from: &Node, to: &Node) -> Duration {
        let began = self.env.now();
        while to.gauges().is_empty() {
            assert!(self.env.now().since(began) < 10 * TTL, "the duty does not pass");
            self.env.sleep(SECOND / 10).await;
        }
        assert_eq!(from.gauges(), BTreeMap::new());
        self.env.now().since(began)
    }
}

impl Node {
    /// The fleet's gauges on its page, without their common prefix.
    fn gauges(&self) -> BTreeMap<String, f64> {
        let mut page = Page::default();
        self.sources.read(&mut page);
        let page = page.render();
        let samples = page.lines().filter_map(|line| line.strip_prefix("crewlet_fleet_")?.split_once(' '));
        samples.map(|(name, value)| (name.replace('"', ""), value.parse().unwrap())).collect()
    }

    /// Wanted, held, free and unplaceable.
    fn seats(&self) -> [Option<f64>; 4] {
        let names = ["seats_wanted", "seats_held", "seats_unheld{reason=free}", "seats_unheld{reason=unplaceable}"];
        names.map(|name| self.gauges().get(name).copied())
    }
}

#[tokio::test(start_paused = true)]
async fn holder_exports_the_state_of_the_fleet() {
    let fleet = Fleet::new().await;
    fleet.apply(&json!({"ada": {}, "bob": {}, "cy": {}, "di": {}, "far": {"placement": {"node": "away"}}}));
    let (_leases, inbox) = (fleet.hold(&["ada", "bob"]).await, fleet.host.inbox());
    let (by, why, at) = ("ops".to_owned(), String::new(), fleet.env.wall());
    let _paused =
        fleet.host.pauses().create(&SeatPause { handle: "ada".to_owned(), by, why, at, turn_stopped: false }).await;
    for seat in ["ada", "left", "bob", "cy"] {
        assert!(matches!(inbox.send(seat, None, &message(0)).await, Ok(Some(_))));
        fleet.env.sleep(100 * SECOND).await;
    }
    let dead = Row { record: Waiting::new("bob", None, message(1)), revision: 1 };
    inbox.give_up(&dead, &Outcome::dead_letter("it broke", at), None).await.unwrap();
    let windows = Windows::at(fleet.env.wall(), &fleet.runtime.current().unwrap().company.time_zone).unwrap();
    fleet.host.budgets().post_charge_org(70, &windows).await.unwrap();

    let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
    let expected = [
        ("nodes", 1.0),
        ("seats_wanted", 5.0),
        ("seats_held", 2.0),
        ("seats_unheld{reason=free}", 2.0),
        ("seats_unheld{reason=unplaceable}", 1.0),
        ("deliveries_waiting", 4.0),
        ("oldest_delivery_age_seconds", 200.0),
        ("dead_letters", 1.0),
        ("budget_reserved_tokens", 0.0),
        ("budget_spent_tokens{period=day}", 70.0),
        ("budget_spent_tokens{period=week}", 70.0),
        ("budget_spent_tokens{period=month}", 70.0),
        ("budget_ceiling_tokens{period=week}", 900.0),
        ("members", 1.0),
        ("members_reachable", 1.0),
        ("members_may_fail", 0.0),
        ("replicas_behind", 0.0),
        ("last_backup_age_seconds", f64::INFINITY),
    ];
    let found: BTreeMap<String, f64> = n1.gauges().into_iter().map(|(name, value)| (name, value.round())).collect();
    assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value)).into());
    assert_eq!(n2.gauges(), BTreeMap::new());
}

#[tokio::test(start_paused = true)]
async fn seat_that_a_withdrawn_node_keeps_is_held() {
    let fleet = Fleet::new().await;
    let n1 = fleet.start("n1").await;
    assert_eq!(n1.seats(), [0.0; 4].map(Some), "there is no company");
    fleet.apply(&json!({"ada": {"placement": {"node": "host"}}, "bob": {}}));
    let leases = fleet.hold(&["ada"]).await;
    leases[0].describe(json!({"roles": ["seats"], "seats": 1, "withdrawn": true})).await.unwrap();
    // The counts add up with this node, although `bob` is free.
    let idle = FleetStore::open(fleet.env.clone(), &fleet.memory, options("idle")).await.unwrap();
    let _present = held(idle.announce(json!({"roles": ["seats"], "seats": 0})).await);
    fleet.env.sleep(ROUND).await;
    assert_eq!(n1.seats(), [2.0, 1.0, 1.0, 0.0].map(Some));
}

#[tokio::test(start_paused = true)]
async fn duty_passes_within_a_lease_time_and_at_once_after_a_stop() {
    let fleet = Fleet::new().await;
    let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
    fleet.env.sleep(10 * TTL).await;
    n1.store.choose(|_| Fault::DropRequest);
    assert!(fleet.passes(&n1, &n2).await <= TTL + ROUND);
    n1.store.choose(|_| Fault::None);
    fleet.env.sleep(10 * TTL).await;
    assert_eq!(n1.gauges(), BTreeMap::new());

    drop(n2.stop);
    n2.task.join().await;
    fleet.env.sleep(ROUND / 10).await;
    assert_eq!(n1.gauges().get("nodes"), Some(&0.0));
}

#[tokio::test(start_paused = true)]
async fn unknown_or_slow_reading_hides_only_its_own_gauge() {
    let fleet = Fleet::new().await;
    let n1 = fleet.start("n1").await;
    let mut others = n1.gauges();
    assert!(others.remove("last_backup_age_seconds").is_some());
    for (fault, within) in [(Fault::DropReply, 2 * ROUND), (Fault::Delay(10 * TTL), 3 * ROUND + SECOND)] {
        n1.store.choose(move |call| if call.about == "backup" { fault } else { Fault::None });
        fleet.env.sleep(within).await;
        assert_eq!(n1.gauges(), others);
        n1.store.choose(|_| Fault::None);
        fleet.env.sleep(11 * TTL).await;
        assert_eq!(n1.gauges().len(), others.len() + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_quorum_hides_every_gauge_at_once() {
    let n1 = Fleet::new().await.start("n1").await;
    n1.faults.raise(Kind::MemberUnreachable, "n3", "");
    assert!(n1.gauges().contains_key("nodes"));
    n1.faults.raise(Kind::NoQuorum, "", "");
    assert_eq!(n1.gauges(), BTreeMap::new());
}

#[tokio::test(start_paused = true)]
async fn holder_that_sheds_keeps_the_duty_only_without_a_better_peer() {
    let fleet = Fleet::new().await;
    fleet.apply(&json!({"ada": {}}));
    let _leases = fleet.hold(&["ada"]).await;
    let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
    n1.posture.send_replace(decision(Posture::Shed));
    assert!(fleet.passes(&n1, &n2).await < ROUND / 10);
    assert_eq!(n2.seats(), [1.0, 1.0, 0.0, 0.0].map(Some));

    n2.posture.send_replace(decision(Posture::Stuck));
    fleet.env.sleep(2 * TTL).await;
    let holder = if n1.gauges().is_empty() { &n2 } else { &n1 };
    for _ in 0..100 {
        let gauges = holder.gauges();
        assert!(gauges.contains_key("dead_letters") && gauges.contains_key("budget_spent_tokens{period=day}"));
        assert!(!gauges.contains_key("budget_ceiling_tokens{period=week}"), "its company is outdated");
        fleet.env.sleep(ROUND / 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_grow_with_seats_or_deliveries() {
    let mut costs = Vec::new();
    for (seats, deliveries) in [(2, 1200), (200, 4800)] {
        let fleet = Fleet::new().await;
        let handles: Vec<String> = (0..seats).map(|seat| format!("s{seat}")).collect();
        fleet.apply(&handles.iter().map(|handle| (handle.clone(), json!({}))).collect());
        let _leases = fleet.hold(&handles).await;
        for id in 0..deliveries {
            assert!(matches!(fleet.host.inbox().send(&handles[id % seats], None, &message(id)).await, Ok(Some(_))));
        }
        let (n1, n2) = (fleet.start("n1").await, fleet.start("n2").await);
        n1.store.choose(|call| {
            assert!(!call.bucket.ends_with("leases") || !call.about.starts_with("seat"), "it lists the seats");
            Fault::None
        });
        fleet.env.sleep(4 * ROUND).await;
        let _before = (n1.counted.take(), n2.counted.take());
        fleet.env.sleep(40 * ROUND).await;
        assert_eq!(n1.seats(), [seats as f64, seats as f64, 0.0, 0.0].map(Some));
        assert_eq!((n1.gauges()["deliveries_waiting"], n2.counted.take().total()), (deliveries as f64, 0));
        let calls = n1.counted.take();
        costs.push((calls.total() - calls.put) / 40);
    }
    assert!(costs[0] == costs[1] && costs[0] <= 12, "{costs:?} a round");
}

#[tokio::test(start_paused = true)]
async fn holder_exports_what_all_nodes_report_and_no_zero_beside_a_node_that_does_not_say() {
    let fleet = Fleet::new().await;
    let since = Timestamp::UNIX_EPOCH;
    let waits = [2, 3].map(|count| json!({"reason": "keys", "why": "", "since": since, "count": count, "seats": []}));
    let faults = ["a", "b"].map(|key| nodeproto::fault::Fault::new(Kind::KeyMissing, key, "", since));
    let about = json!({"roles": ["seats"], "client": true, "posture": "stuck", "waits": waits, "faults": faults});
    let _present = held(fleet.host.announce(about).await);
    let n1 = fleet.start("n1").await;
    let read = |names: [&str; 3]| names.map(|name| n1.gauges().get(name).copied());
    let reported = ["seats_waiting{reason=keys}", "posture_nodes{posture=stuck}", "fault_nodes{kind=key_missing}"];
    let others = ["seats_waiting{reason=outage}", "posture_nodes{posture=shed}", "fault_nodes{kind=disk}"];
    assert_eq!([read(reported), read(others)], [[5.0, 1.0, 1.0].map(Some), [Some(0.0); 3]]);

    let old = FleetStore::open(fleet.env.clone(), &fleet.memory, options("old")).await.unwrap();
    let _says_nothing = held(old.announce(json!({"roles": ["seats"]})).await);
    fleet.env.sleep(ROUND).await;
    assert_eq!([read(reported), read(others)], [[5.0, 1.0, 1.0].map(Some), [None; 3]]);
}

#[tokio::test(start_paused = true)]
async fn non_member_holds_the_duty_only_while_no_member_has_an_api() {
    let fleet = Fleet::new().await;
    let client = fleet.start_as("c1", true).await;
    assert!(client.gauges().contains_key("nodes"));
    let about = json!({"roles": ["data"], "brokers": ["host"], "api_address": "host:8080"});
    let present = held(fleet.host.announce(about).await);
    let member = fleet.start("n1").await;
    assert!(fleet.passes(&client, &member).await <= 2 * ROUND);

    drop(member.stop);
    member.task.join().await;
    fleet.env.sleep(10 * TTL).await;
    assert_eq!(client.gauges(), BTreeMap::new(), "the member is live, and may ask again");
    drop(present);
    fleet.env.sleep(TTL + ROUND).await;
    assert!(client.gauges().contains_key("nodes"));
}
