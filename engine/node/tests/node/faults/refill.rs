//! Members whose files have lost records that the others have.

use std::fs;

use coordproto::key::{Key, KeyPrefix};
use coordproto::record::lease::LeaseRecord;
use coordproto::slot::DUTIES;
use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use engine::store::Bucket;
use futures_util::future::join_all;
use kit::provider::{Provider, Reply};
use reqwest::Method;
use testbed::disk::{Damage, Files, damage};

use super::elections::ask;
use super::*;
use crate::program::{self, GROUP, Member, SHARDS};

/// Three members, and what they have acknowledged.
struct Promised {
    fleet: Fleet,
    nodes: Vec<Node>,
    rounds: u64,
    /// A program that holds its shards throughout.
    member: Member,
    /// The spend of its own budget.
    program_spend: u64,
    _provider: Provider,
}

async fn post(node: &Node, path: &str, body: Value) -> u16 {
    let post = async || match ask(node, Method::POST, path, body.clone()).await {
        (503, reply) => Err(format!("{path}: {reply}")),
        (status, _) => Ok(status),
    };
    node.eventually(post).await
}

/// A new program on this node's broker.
async fn program_on(node: &Node) -> FleetStore {
    let connect =
        async || FleetStore::connect(engine::connect(means::broker_url(node))).await.map_err(|it| it.to_string());
    node.eventually(connect).await
}

impl Promised {
    async fn start(dir: &Path) -> Promised {
        let fleet = fleet(dir, 3, 15);
        let nodes = fleet.start_all().await;
        let provider = Provider::start(|request| match request.last().ends_with("call a tool") {
            true => Reply::Calls("look_up", json!({})),
            false => Reply::Says("done".to_owned()),
        });
        let provider = provider.await;
        let main = json!({"base_url": provider.url, "model": "m", "api_keys": ["k"]});
        let company =
            json!({"name": "Acme", "providers": {"main": main}, "roles": {"ada": {}, "bob": {"asks": ["ada"]}}});
        nodes[0].succeeds(&["config", "apply", "-", "--force"], &company.to_string()).await;
        pause(&nodes[0]).await;
        let member = Member::join(&program_on(&nodes[0]).await).await;
        let mut promised = Promised { fleet, nodes, rounds: 0, member, program_spend: 0, _provider: provider };
        promised.add().await;
        promised
    }

    /// Adds a lease, a waiting message, a spent token in two budgets and a turn with a tool call, and waits until all members have them.
    async fn add(&mut self) {
        self.rounds += 1;
        let (node, id) = (&self.nodes[0], format!("r{}", self.rounds));
        let lease = json!({"ttl_ms": 3_600_000, "secret": "the secret of the first holder"});
        assert_eq!(post(node, &format!("/leases/{id}/acquire"), lease).await, 200);
        assert!(post(node, "/seats/ada/messages", json!({"id": id, "text": id})).await < 300);
        assert_eq!(post(node, "/budgets/charge", json!({"id": id, "seat": "ada", "tokens": 1})).await, 200);
        self.program_spend = program::charge(&program_on(node).await, 1).await;
        assert!(post(node, "/seats/bob/messages", json!({"id": id, "text": "call a tool"})).await < 300);
        node.shows(&format!("/seats/bob/messages/{id}"), |message| message["outcome"]["calls"][0].is_object()).await;
        self.whole().await;
    }

    async fn whole(&self) {
        for node in &self.nodes {
            well(node).await;
        }
        fleet_says(&self.nodes[0], "1 more of 3 members may fail.").await;
    }

    /// A stop writes the snapshots and indexes that an older store has.
    async fn restart(&mut self, index: usize, signal: Signal) {
        end(&mut self.nodes[index], signal).await;
        self.nodes[index] = self.fleet.start(index, &[]);
        self.whole().await;
    }

    /// Lets a member lead, and finds everything through it.
    async fn is_all_on(&self, index: usize) {
        let node = &self.nodes[index];
        self.nodes[(index + 1) % 3].succeeds(&["lead", &node.name], "").await;
        well(node).await;
        for id in (1..=self.rounds).map(|round| format!("r{round}")) {
            assert_eq!(post(node, &format!("/leases/{id}/acquire"), json!({})).await, 409, "{id}");
            node.reply(&format!("/seats/ada/messages/{id}")).await;
        }
        let log = node.read("log");
        let keys = log.lines().filter_map(|line| line.split_once("records_sealed ")?.1.split(' ').next());
        assert_eq!(std::collections::BTreeSet::from_iter(keys).len(), 1, "{log}");
        let budgets = node.reply("/budgets").await;
        let of_ada = budgets.as_array().unwrap().iter().find(|it| it["seat"] == "ada");
        assert_eq!(of_ada.unwrap()["windows"].as_array().unwrap().last().unwrap()["spent"], self.rounds, "{budgets}");
        assert!(node.succeeds(&["fleet"], "").await.contains("paused the seat ada"));
        Box::pin(self.has_the_programs_records(node)).await;
    }

    async fn has_the_programs_records(&self, node: &Node) {
        let store = program_on(node).await;
        assert_eq!(program::spent(&store).await, self.program_spend);
        let duties = program::bucket(&store, &DUTIES);
        for (shard, token) in SHARDS.into_iter().zip(self.member.tokens()) {
            let key = KeyPrefix::group(GROUP).unwrap().key(&Key::parse(&format!("seat.{shard}")).unwrap());
            let stored = node.eventually(async || duties.get(&key).await.map_err(|it| it.to_string())).await;
            let lease = LeaseRecord::of(&stored.unwrap()).unwrap().unwrap();
            assert!(lease.owner.is_some() && lease.epoch == Some(token), "{lease:?} is not the tenure {token}");
        }
    }

    fn refills(&self) -> usize {
        self.nodes.iter().map(|node| node.read("log").matches("broker_store_set_aside").count()).sum()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_emptied_blocks_keeps_its_files_until_a_majority_can_refill_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut all = Promised::start(dir.path()).await;
    all.restart(2, Signal::INT).await;
    // Without these notes, empty blocks count as an interrupted catch-up, which the broker completes.
    let is_noted = async || {
        let notes = serde_json::from_str::<Value>(&all.nodes[2].read("broker/server/intact")).unwrap_or_default();
        let groups = notes["landmarks"].as_object().into_iter().flatten();
        groups.filter(|(_, marks)| marks.as_array().unwrap().iter().any(|mark| mark[0] != 0)).count() >= 10
    };
    all.nodes[2].wait(ROUTED).until("n3 has noted its records", is_noted).await;
    for node in &mut all.nodes {
        end(node, Signal::KILL).await;
    }
    let emptied = damage(&all.nodes[2], Files::Blocks, Damage::Empty).unwrap();
    (all.nodes[0], all.nodes[2]) = (all.fleet.start(0, &[]), all.fleet.start(2, &[]));
    assert!(named(&all.nodes[2], "store_damaged").await["detail"].as_str().unwrap().contains("sound majority"));
    all.nodes[2].logged("n3--witness", 2).await;
    // Longer than the confirmations of a refill.
    all.nodes[2].env.sleep(Duration::from_secs(5)).await;
    assert!(all.refills() == 0 && emptied.iter().all(|file| file.exists()));

    all.nodes[1] = all.fleet.start(1, &[]);
    all.is_all_on(2).await;
    assert!(all.refills() == 1 && all.nodes[2].store_dir.join("server/damaged/jetstream").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn member_whose_stream_is_deleted_while_it_runs_is_refilled() {
    let dir = tempfile::tempdir().unwrap();
    let all = Promised::start(dir.path()).await;
    fs::remove_dir_all(super::damage::positions(&all.nodes[2])).unwrap();
    assert!(named(&all.nodes[2], "store_damaged").await.to_string().contains("crewlet_positions"));
    all.is_all_on(2).await;
    assert_eq!(all.refills(), 1);
}

/// The loss leaves no broken record, as that of an older block does.
fn lose_older_half_of_the_inbox(node: &Node) {
    let inbox = node.store_dir.join("server/data/jetstream/CREWLET/streams/KV_crewlet_inbox/msgs");
    let block = fs::read(inbox.join("1.blk")).unwrap();
    let length = |at: usize| usize::from(u16::from_le_bytes([block[at], block[at + 1]]));
    let middle = std::iter::successors(Some(0), |at| Some(at + length(*at))).find(|at| *at > block.len() / 2).unwrap();
    fs::write(inbox.join("1.blk"), &block[middle..]).unwrap();
    fs::remove_file(inbox.join("index.db")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_lost_messages_after_a_tool_call_does_not_serve_without_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut all = Promised::start(dir.path()).await;
    all.add().await;
    all.restart(2, Signal::INT).await;
    all.add().await;
    end(&mut all.nodes[2], Signal::KILL).await;
    lose_older_half_of_the_inbox(&all.nodes[2]);
    all.nodes[2] = all.fleet.start(2, &[]);
    let damage = named(&all.nodes[2], "store_damaged").await.to_string();
    assert!(damage.contains("KV_crewlet_inbox") && damage.contains("in its Raft snapshot"), "{damage}");
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_loss_waits_while_a_sound_member_answers() {
    let dir = tempfile::tempdir().unwrap();
    let mut all = Promised::start(dir.path()).await;
    let start_with_accepted_damage = async |all: &mut Promised, index: usize| {
        end(&mut all.nodes[index], Signal::KILL).await;
        let block = super::damage::positions(&all.nodes[index]).join("msgs/1.blk");
        super::damage::change(&block, |bytes| bytes[40] ^= 1);
        fs::write(all.nodes[index].store_dir.join("server/accept-damage"), "").unwrap();
        all.nodes[index] = all.fleet.start(index, &[]);
    };
    end(&mut all.nodes[1], Signal::KILL).await;
    start_with_accepted_damage(&mut all, 2).await;
    all.nodes[2].logged("broker_damage_not_accepted", 1).await;
    assert!(!all.nodes[2].read("log").contains("broker_damage_accepted"));

    // Now no member is sound. The one that starts first must not hold the other back.
    start_with_accepted_damage(&mut all, 0).await;
    for node in [&all.nodes[2], &all.nodes[0]] {
        node.wait(ROUTED)
            .until("it accepts the loss", async || node.read("log").contains("broker_damage_accepted"))
            .await;
    }
    assert_eq!(post(&all.nodes[0], "/leases/r1/acquire", json!({})).await, 409);
}

/// `DAMAGE_SEED` chooses other members and another order.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a hundred refills"]
async fn hundred_damages_lose_nothing_and_twenty_crashes_refill_nothing() {
    let seed = std::env::var("DAMAGE_SEED").map_or(1, |seed| seed.parse::<u64>().unwrap());
    let damages = join_all((0..5).map(|cluster| Box::pin(twenty_damages(Env::seeded(seed * 5 + cluster)))));
    tokio::join!(damages, Box::pin(twenty_crashes_and_an_accepted_loss()));
}

async fn twenty_damages(random: Env) {
    let dir = tempfile::tempdir().unwrap();
    let mut all = Promised::start(dir.path()).await;
    for (files, how) in testbed::disk::DAMAGES.into_iter().cycle().skip(random.below(12) as usize).take(20) {
        let index = random.below(3) as usize;
        all.restart(index, Signal::INT).await;
        all.add().await;
        end(&mut all.nodes[index], if random.below(4) == 0 { Signal::INT } else { Signal::KILL }).await;
        damage(&all.nodes[index], files, how).unwrap();
        println!("{files:?} {how:?} on n{}, after {} refills in {} rounds", index + 1, all.refills(), all.rounds - 2);
        all.nodes[index] = all.fleet.start(index, &[]);
        all.is_all_on(index).await;
    }
    for index in 0..3 {
        all.is_all_on(index).await;
    }
}

async fn twenty_crashes_and_an_accepted_loss() {
    let dir = tempfile::tempdir().unwrap();
    let mut all = Promised::start(dir.path()).await;
    for index in (0..3).cycle().take(20) {
        all.add().await;
        all.restart(index, Signal::KILL).await;
    }
    assert!(all.nodes.iter().all(|node| !node.read("log").contains("store_damaged")));

    // Only the comparison with the others finds this loss.
    end(&mut all.nodes[2], Signal::INT).await;
    lose_older_half_of_the_inbox(&all.nodes[2]);
    fs::write(all.nodes[2].store_dir.join("server/accept-damage.confirmed"), "").unwrap();
    all.nodes[2] = all.fleet.start(2, &[]);
    let is_named = async || all.nodes[2].read("log").contains("n3 has fewer records of crewlet_inbox");
    all.nodes[2].wait(ROUTED * 2).until("the difference is named", is_named).await;
    named(&all.nodes[2], "store_damaged").await;
    all.is_all_on(2).await;
}
