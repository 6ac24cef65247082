//! Counts the round trips that a client waits for, one after another. `tests/costs.txt` has the rows.
//!
//! Every node and member is equally far from all others, so a read takes one round trip and a write two. Uses `scripts`.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join;
use serde_json::{Value, json};

use super::scripts::{plan, play, play_from_start};
use super::world::World;
use super::{MS, SECOND};

const TABLE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/costs.txt"));

/// Far longer than the steps of the simulation, and shorter than the wait before a resend.
const ROUND_TRIP: Duration = Duration::from_millis(80);

/// So long that the turn's last writes wait for no burst.
const ANSWER_TIME: Duration = Duration::from_secs(2);

fn check(world: &World, row: &str, began: Duration) {
    let counted = (world.now() - began).div_duration_f64(ROUND_TRIP);
    let cell =
        TABLE.lines().find_map(|line| line.strip_prefix("over HTTP: ")?.strip_prefix(row)?.trim().strip_prefix('|'));
    let is_right = cell.map(str::trim) == Some(&format!("{counted:.0}"));
    world.checks().expect(is_right, format_args!("costs: {row} takes {counted:.2} round trips, not {cell:?}"));
}

async fn post(world: &World, host: usize, path: &str, body: Value) -> Value {
    let (status, reply) = world.call(host, &format!("POST {path}"), body).await;
    world.checks().expect(matches!(status, 200 | 202), format_args!("replies: {status} for {path}"));
    reply
}

async fn count(world: &World, row: &str, path: &str, body: Value) -> Value {
    let began = world.now();
    let reply = post(world, 0, path, body).await;
    check(world, row, began);
    reply
}

/// `fleet` ends the names of the rows that depend on it.
async fn leases(world: &World, fleet: &str) {
    let acquire = "/leases/job/acquire?wait=10";
    let lease = count(world, &format!("acquire a new lock{fleet}"), acquire, json!({})).await;
    count(world, "renew a lock", "/leases/job/renew", lease.clone()).await;
    count(world, "release a lock", "/leases/job/release", lease).await;
    let lease = count(world, &format!("acquire a released lock{fleet}"), acquire, json!({})).await;
    let released = Cell::new(Duration::ZERO);
    let waiter = async {
        post(world, 1, acquire, json!({})).await;
        check(world, "from a release to the next holder", released.get());
    };
    let release = async {
        world.sleep(SECOND * 2).await;
        // The offer must arrive between two of the waiter's own reads, or it also waits for the rest of one.
        let seen = world.brokers.net().trace.as_ref().unwrap().len();
        let by = world.now() + SECOND;
        let reads = || world.brokers.net().trace.as_ref().unwrap()[seen..].contains("read crewlet_duties lock.job");
        while !reads() && world.now() < by {
            world.sleep(MS).await;
        }
        world.sleep(ROUND_TRIP / 2).await;
        released.set(world.now());
        post(world, 0, "/leases/job/release", lease).await
    };
    join(waiter, release).await;
}

/// The first request of each kind also reads its records, and does not count.
async fn messages_and_charges(world: &World) {
    for id in ["p1", "p2"] {
        world.sleep(SECOND * 3).await;
        let began = world.now();
        post(world, 0, "/seats/s0/messages", json!({"id": id, "text": format!("<{id}>")})).await;
        while !world.checks().seen.ended.contains(id) && world.now() < began + ANSWER_TIME * 5 {
            world.sleep(MS).await;
        }
        if id == "p2" {
            // The holder gets the acknowledgement half a round trip after the commit.
            check(world, "from a message to its stored outcome", began + ANSWER_TIME - ROUND_TRIP / 2);
        }
    }
    world.checks().billed(&world.process(0).unwrap(), "s1", 3);
    post(world, 0, "/budgets/charge", json!({"seat": "s1", "tokens": 1})).await;
    count(world, "charge a seat", "/budgets/charge", json!({"seat": "s1", "tokens": 1})).await;
    count(world, "charge a seat with an id", "/budgets/charge", json!({"seat": "s1", "tokens": 1, "id": "c1"})).await;
}

#[test]
fn requests_take_the_round_trips_of_the_table() {
    play("round_trips::requests_take_the_round_trips_of_the_table", async |world| {
        world.brokers.net().round_trip = Some(ROUND_TRIP);
        world.outside.answer_time.set(Some(ANSWER_TIME));
        // The nodes measure the distance with their renewals.
        world.sleep(world.plan.ttl).await;
        messages_and_charges(world).await;
        leases(world, "").await;
    });
}

#[test]
fn leases_without_a_company_take_the_round_trips_of_the_table() {
    play_from_start(plan, "round_trips::leases_without_a_company_take_the_round_trips_of_the_table", async |world| {
        world.brokers.net().round_trip = Some(ROUND_TRIP);
        world.sleep(world.plan.ttl).await;
        leases(world, ", no company").await;
        world.bring_up().await;
    });
}
