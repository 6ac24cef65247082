//! Processes on one store in memory, on a clock that runs only while they wait. A process dies when its `Brakes` are dropped.

use engine::store::faulty::Fault;
use jiff::{SignedDuration, Timestamp};
use nodeproto::record::brake::node_of;
use serde_json::json;

use super::*;
use crate::testing::{self, Link};

const MINUTE: Duration = Duration::from_secs(60);

struct Process {
    env: Env,
    fleet_store: FleetStore,
    brakes: Brakes,
    store: Link,
    _presence: testing::Held,
}

type Fleet = testing::Fleet<Crashes>;

struct Crashes;

impl Fleet {
    fn new() -> Fleet {
        testing::fleet(1).with_part(Crashes)
    }

    /// Starts a process that began at this time.
    async fn start(&self, name: &str, seed: u64, started_at: Timestamp) -> Process {
        let env = Env::seeded(seed);
        let (_, store, fleet) = self.join_apart(&env, name).await;
        let presence =
            testing::announce(&fleet, json!({crewlet_state::observe::changes::STARTED_AT: started_at})).await;
        let fleet_store = fleet;
        let brakes = Brakes::new(env.clone(), fleet_store.clone(), Changes::new(env.clone(), fleet_store.clone()));
        Process { env, fleet_store, brakes, store, _presence: presence }
    }

    /// Starts a node that was there before every other process.
    async fn witness(&self) -> Process {
        self.start("n9", 9, Env::seeded(1).wall() - SignedDuration::from_hours(1)).await
    }

    /// A process claims the seat, and dies in its first turn. Returns how long the seat waited.
    async fn crash(&self, name: &str, seed: u64) -> Duration {
        let process = self.start(name, seed, Env::seeded(1).wall()).await;
        let waited = process.pass("ada").await;
        process.die_with(&["ada"]).await;
        waited
    }
}

impl Process {
    /// Claims a seat. Returns how long it waited.
    async fn pass(&self, seat: &str) -> Duration {
        let began = self.env.now();
        assert!(self.brakes.pass(&Seat::new(seat, 1, [])).await);
        self.env.now().since(began)
    }

    /// Kills the process while it runs turns of these seats. Returns after its leases have ended.
    async fn die_with(self, seats: &[&str]) {
        let env = self.env.clone();
        self.lose_power(seats).await;
        env.sleep(MINUTE).await;
    }

    async fn lose_power(self, seats: &[&str]) {
        for seat in seats {
            std::mem::forget(self.brakes.begin(seat).await);
        }
        self.store.choose(|_| Fault::DropRequest);
        let Process { brakes, fleet_store, _presence, .. } = self;
        drop((brakes, fleet_store, _presence));
    }

    async fn ended(&self, seat: &str) -> Vec<String> {
        let row = self.fleet_store.brakes().get(seat).await.unwrap();
        row.map(|row| row.record.ended.into_iter().map(|ended| node_of(&ended.process).to_owned()).collect())
            .unwrap_or_default()
    }
}

fn about(minutes: u32, waited: Duration) -> bool {
    let expected = MINUTE * minutes;
    // The check of the last crash takes half a lease TTL.
    let check = if minutes == 0 { MINUTE / 60 } else { MINUTE / 2 };
    waited >= expected.saturating_sub(MINUTE / 60) && waited <= expected * 5 / 4 + check
}

#[tokio::test(start_paused = true)]
async fn seat_waits_after_three_processes_and_longer_after_each_later_one() {
    let fleet = Fleet::new();
    let witness = fleet.witness().await;
    let mut waits = Vec::new();
    for (nth, name) in ["n1", "n2", "n1", "n2", "n3", "n1"].into_iter().enumerate() {
        waits.push(fleet.crash(name, 20 + nth as u64).await);
    }
    let expected = [0, 0, 0, 1, 5, 15];
    assert!(waits.iter().zip(expected).all(|(waited, minutes)| about(minutes, *waited)), "{waits:?}");
    assert_eq!(witness.ended("ada").await, ["n1", "n2", "n1", "n2", "n3"]);
    assert!(about(0, witness.pass("bob").await), "another seat starts at once");

    // The next holder waits for the rest of the time, and a whole turn clears the seat.
    let n2 = fleet.start("n2", 30, witness.env.wall()).await;
    assert!(about(15, n2.pass("ada").await));
    let working = n2.brakes.begin("ada").await;
    drop(working);
    n2.brakes.clear("ada").await;
    n2.brakes.end("ada").await;
    assert_eq!(witness.ended("ada").await, [] as [&str; 0]);
    assert!(about(0, witness.pass("ada").await));
}

#[tokio::test(start_paused = true)]
async fn operator_lifts_the_wait_of_a_seat() {
    let fleet = Fleet::new();
    let witness = fleet.witness().await;
    for seed in 20..23 {
        fleet.crash("n1", seed).await;
    }
    let (env, fleet_store) = (witness.env.clone(), witness.fleet_store.clone());
    let lift = async {
        env.sleep(MINUTE / 3).await;
        assert_eq!(retry(&env, &fleet_store, "ada").await, Ok(true));
        assert_eq!(retry(&env, &fleet_store, "ada").await, Ok(false));
    };
    let (waited, ()) = tokio::join!(witness.pass("ada"), lift);
    assert!(waited >= MINUTE / 3 && waited < MINUTE * 2 / 3, "{waited:?}");
    assert_eq!(witness.ended("ada").await, [] as [&str; 0]);
    assert!(about(0, fleet.crash("n1", 24).await), "its count began anew");
}

#[tokio::test(start_paused = true)]
async fn power_cut_of_all_nodes_brakes_no_seat() {
    let fleet = Fleet::new();
    for cut in 0..4_u64 {
        let start = |name, seed| fleet.start(name, 10 * cut + seed, Env::seeded(1).wall());
        let (n1, n2) = (start("n1", 20).await, start("n2", 21).await);
        assert!(about(0, n1.pass("ada").await) && about(0, n2.pass("bob").await), "after {cut} cuts");
        // Every clock shows a later time after the cut.
        tokio::join!(n1.die_with(&["ada"]), n2.die_with(&["bob"]));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_process_that_died_with_few_seats_counts() {
    let fleet = Fleet::new();
    let witness = fleet.witness().await;
    let many: Vec<String> = (0..20).map(|nth| format!("s{nth}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).chain(["ada"]).collect();
    for seed in 20..24 {
        fleet.start("n1", seed, witness.env.wall()).await.die_with(&many).await;
        assert!(about(0, witness.pass("ada").await));
    }
    // A node that gives the seat up in order, and one that is only cut off for a while.
    for seed in 30..34 {
        let n1 = fleet.start("n1", seed, witness.env.wall()).await;
        drop(n1.brakes.begin("eve").await);
        n1.brakes.end("eve").await;
        assert!(about(0, witness.pass("eve").await));
        n1.die_with(&[]).await;
    }
    let cut_off = fleet.start("n2", 40, witness.env.wall()).await;
    std::mem::forget(cut_off.brakes.begin("bob").await);
    for seed in 41..43 {
        let n1 = fleet.start("n1", seed, witness.env.wall()).await;
        n1.pass("bob").await;
        n1.die_with(&["bob"]).await;
    }
    assert!(witness.pass("bob").await < MINUTE);
    assert_eq!(witness.ended("bob").await, ["n1", "n1"]);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_still_listed_after_a_power_cut_brake_no_seat() {
    let fleet = Fleet::new();
    for cut in 0..4_u64 {
        let start = |name, seed| fleet.start(name, 10 * cut + seed, Env::seeded(1).wall());
        let (n1, n2) = (start("n1", 20).await, start("n2", 21).await);
        let env = n1.env.clone();
        n1.lose_power(&["ada"]).await;
        // n2 renews last, so its presence ends after that of n1.
        env.sleep(MINUTE / 5).await;
        n2.lose_power(&[]).await;
        env.sleep(MINUTE / 2 + MINUTE / 15).await;
        let n1 = start("n1", 22).await;
        let n2 = async {
            env.sleep(MINUTE / 3).await;
            start("n2", 23).await
        };
        let (waited, n2) = tokio::join!(n1.pass("ada"), n2);
        assert!(waited < MINUTE, "after {cut} cuts: {waited:?}");
        tokio::join!(n1.die_with(&[]), n2.die_with(&[]));
    }
}
