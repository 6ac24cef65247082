//! Scripted runs. Any commit changes what a seed means, so each bug that a seed has found gets one here.
//!
//! Uses `clients`, under the checks of every run. Tests: in this file.

use engine::env::Env;
use engine::sim::WriteTrap;
use futures_util::future::join_all;

use super::SECOND;
use super::batch::{self, Run};
use super::world::{Plan, Software, World};

const SEATS: usize = 9;

pub(super) fn plan(_: &Env, replicas: u8) -> Plan {
    let date = "2027-03-10T12:00:00Z".parse().unwrap();
    Plan {
        software: Software::Nodes,
        replicas,
        is_embedded: false,
        is_sealed: false,
        ttl: SECOND * 45,
        seat_ttl: None,
        seats: SEATS,
        lanes: 1,
        date,
    }
}

/// Runs a script on a fleet that is up, and then the last checks. `test` is the name of the calling function, with its module
/// if that is another one.
pub(super) fn play(test: &str, script: impl AsyncFnOnce(&World) + Send + 'static) {
    play_on(plan, test, script);
}

fn play_on(plan: fn(&Env, u8) -> Plan, test: &str, script: impl AsyncFnOnce(&World) + Send + 'static) {
    play_from_start(plan, test, async |world| {
        world.bring_up().await;
        script(world).await;
    });
}

/// The script begins without a company, and must bring the fleet up.
pub(super) fn play_from_start(
    plan: fn(&Env, u8) -> Plan,
    test: &str,
    script: impl AsyncFnOnce(&World) + Send + 'static,
) {
    batch::serve(plan, async |world| {
        script(world).await;
        world.finish(&[0, 1, 2]).await;
    });
    let (module, test) = test.split_once("::").unwrap_or(("scripts", test));
    let run = Run::of(&format!("sim::{module}::{test}"), 1, 3);
    assert_eq!(run.failure, None, "{}", run.keep(test));
}

#[test]
fn barrier_without_a_leader_is_sent_ever_more_seldom() {
    play("barrier_without_a_leader_is_sent_ever_more_seldom", async |world| {
        world.brokers.net().depose("crewlet_positions", true);
        // The node misses the heartbeats of its watch, and opens it again.
        world.process(0).unwrap().link.stall(SECOND * 4, SECOND * 4);
        world.hosts[..2].iter().for_each(|host| host.member_dead_until.set(world.now() + SECOND * 30));
        world.sleep(SECOND * 30).await;
        let barriers = |line: &&str| line.contains(" n0.1 > ") && line.contains("put crewlet_positions =");
        let sent = world.brokers.net().trace.as_ref().unwrap().lines().filter(barriers).count();
        assert!((10..150).contains(&sent), "{sent} barriers in 30 s");
    });
}

#[test]
fn charge_behind_another_is_counted_after_its_turn_was_stopped() {
    play("charge_behind_another_is_counted_after_its_turn_was_stopped", async |world| {
        for round in 0..5 {
            world.brokers.net().traps.push(("crewlet_budgets org".to_owned(), WriteTrap::Delay(SECOND * 3)));
            join_all((0..SEATS).map(async |seat| world.send(seat, &format!("p{round}{seat}")).await)).await;
            world.sleep(SECOND).await;
            join_all((0..SEATS).map(async |seat| world.pause(&format!("s{seat}"), true).await)).await;
            world.until_worked(&[0, 1, 2]).await;
            world.until_held().await;
        }
    });
}

#[test]
fn seat_without_a_store_after_a_suspension_ends_by_the_wall_clock() {
    play("seat_without_a_store_after_a_suspension_ends_by_the_wall_clock", async |world| {
        for seconds in [3, 20, 32, 60] {
            let holder = world.holder(0).unwrap();
            world.hosts[holder].is_suspended.set(true);
            world.hosts[holder].stands_until.set(world.now() + SECOND * seconds);
            world.process(holder).unwrap().link.stall(SECOND * 80, SECOND * 80);
            world.sleep(SECOND * 100).await;
            world.until_held().await;
        }
    });
}

#[test]
fn placer_after_a_long_suspension_offers_bound_seats() {
    let bound = |draws: &Env, replicas| Plan { seat_ttl: Some((SECOND * 900, 1)), ..plan(draws, replicas) };
    play_on(bound, "placer_after_a_long_suspension_offers_bound_seats", async |world| {
        for host in &world.hosts {
            host.is_suspended.set(true);
            host.stands_until.set(world.now() + SECOND * 400);
        }
        world.sleep(SECOND * 410).await;
        world.until_held().await;
    });
}

#[test]
fn customers_of_three_seats_stay_apart_through_a_kill() {
    let desk = |draws: &Env, replicas| Plan { seats: 3, is_embedded: true, is_sealed: true, ..plan(draws, replicas) };
    play_on(desk, "customers_of_three_seats_stay_apart_through_a_kill", async |world| {
        let customers = (0..200).map(async |number| {
            let id = format!("a{number}-c{number}");
            world.sleep(world.up_to(SECOND * 200)).await;
            world
                .until("a node accepts the message", SECOND * 120, async || {
                    world.send(number % 3, &id).await;
                    world.checks().seen.asking.contains(&(number % 3, id.clone()))
                })
                .await;
        });
        let kill = async {
            world.sleep(SECOND * 60).await;
            world.kill(world.holder(0).unwrap());
        };
        futures_util::future::join(join_all(customers), kill).await;
    });
}

#[test]
fn seats_and_clients_keep_a_ceiling_through_a_kill() {
    let crowd = |draws: &Env, replicas| Plan { seats: 30, is_embedded: true, ..plan(draws, replicas) };
    play_on(crowd, "seats_and_clients_keep_a_ceiling_through_a_kill", async |world| {
        let cap_at = async |ceiling| {
            world.cap_at(ceiling);
            world.until("the ceiling is active", SECOND * 60, async || world.activate(None).await).await;
            world.until_worked(&[0, 1, 2]).await;
        };
        cap_at(60_000).await;
        let client = async |number: usize| {
            world.sleep(world.up_to(SECOND * 20)).await;
            world.send(number % 30, &format!("t{number}")).await;
            world.spend(format!("r{number}")).await;
        };
        let kill = async {
            world.sleep(SECOND * 5).await;
            world.kill(world.holder(0).unwrap());
        };
        futures_util::future::join(join_all((0..100).map(client)), kill).await;
        let billed = world.checks().seen.cap.as_ref().unwrap().billed;
        assert!(billed > 30_000, "{billed}");
        cap_at(1 << 40).await;
    });
}

fn desk_of_32(draws: &Env, replicas: u8) -> Plan {
    Plan { seats: 2, lanes: 32, is_embedded: true, ..plan(draws, replicas) }
}

#[test]
fn last_of_fifty_customers_waits_at_most_three_calls() {
    play_on(desk_of_32, "last_of_fifty_customers_waits_at_most_three_calls", async |world| {
        const CALL: std::time::Duration = SECOND.saturating_mul(3);
        world.outside.answer_time.set(Some(CALL));
        world.brokers.net().round_trip = Some(super::MS * 30);
        let all_ended = world.until("all have their reply", CALL * 3, async || world.checks().seen.ended.len() == 50);
        tokio::join!(join_all((0..50).map(async |nth| world.send(0, &format!("p{nth}-c{nth}")).await)), all_ended);
    });
}

#[test]
fn fifty_customers_keep_order_calls_and_ceiling_through_a_kill() {
    play_from_start(desk_of_32, "fifty_customers_keep_order_calls_and_ceiling_through_a_kill", async |world| {
        world.cap_at(20_000);
        world.bring_up().await;
        let customer = async |nth| {
            for (message, kind) in ["t", "p", "t"].into_iter().enumerate() {
                world.send(0, &format!("{kind}{message}x{nth}-c{nth}")).await;
                world.sleep(world.up_to(SECOND * 3)).await;
            }
        };
        let kill = async {
            world.until("tools run", SECOND * 30, async || world.checks().seen.calls.len() >= 20).await;
            world.outside.call_kills.set(Some(true));
            world.sleep(SECOND * 90).await;
        };
        tokio::join!(join_all((0..50).map(customer)), kill);
        world.cap_at(1 << 40);
        world.until("a company is active", SECOND * 60, async || world.activate(None).await).await;
    });
}

#[test]
fn suspended_nodes_claim_expired_bound_seats_after_the_length_of_the_suspension() {
    let bound =
        |draws: &Env, replicas| Plan { ttl: SECOND * 20, seat_ttl: Some((SECOND * 120, 0)), ..plan(draws, replicas) };
    play_on(bound, "suspended_nodes_claim_expired_bound_seats_after_the_length_of_the_suspension", async |world| {
        world.sleep(SECOND * 30).await;
        let ends = world.now() + SECOND * 150;
        for host in &world.hosts {
            host.stands_until.set(ends);
            host.is_suspended.set(true);
        }
        world.sleep(SECOND * 170).await;
        world.until_held().await;
        assert!(world.now() >= ends + SECOND * 120, "a claim ignored the jump, at {:?}", world.now());
    });
}
