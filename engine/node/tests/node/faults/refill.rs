//! Members whose files have lost records that the others have.

use std::fs;

use engine::env::Env;
use futures_util::future::join_all;
use reqwest::Method;
use testbed::disk::{Damage, Files, damage};

use super::elections::ask;
use super::*;

/// Three members, and what they have acknowledged.
struct Promised {
    fleet: Fleet,
    nodes: Vec<Node>,
    rounds: u64,
}

async fn post(node: &Node, path: &str, body: Value) -> u16 {
    let post = async || match ask(node, Method::POST, path, body.clone()).await {
        (503, reply) => Err(format!("{path}: {reply}")),
        (status, _) => Ok(status),
    };
    node.eventually(post).await
}

impl Promised {
    async fn start(dir: &Path) -> Promised {
        let fleet = fleet(dir, 3, 15);
        let nodes = fleet.start_all().await;
        activate(&nodes[0]).await;
        pause(&nodes[0]).await;
        let mut promised = Promised { fleet, nodes, rounds: 0 };
        promised.add().await;
        promised
    }

    /// Adds a lease, a waiting message and a spent token, and waits until all members have them.
    async fn add(&mut self) {
        self.rounds += 1;
        let (node, id) = (&self.nodes[0], format!("r{}", self.rounds));
        let lease = json!({"ttl_ms": 3_600_000, "secret": "the secret of the first holder"});
        assert_eq!(post(node, &format!("/leases/{id}/acquire"), lease).await, 200);
        assert!(post(node, "/seats/ada/messages", json!({"id": id, "text": id})).await < 300);
        assert_eq!(post(node, "/budgets/charge", json!({"id": id, "tokens": 1})).await, 200);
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
        assert!(budgets.to_string().contains(&format!("\"spent\":{}", self.rounds)), "{budgets}");
        assert!(node.succeeds(&["fleet"], "").await.contains("paused the seat ada"));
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
    let server = all.nodes[2].store_dir.join("server");
    let inbox = server.join("data/jetstream/CREWLET/streams/KV_crewlet_inbox/msgs");
    let block = fs::read(inbox.join("1.blk")).unwrap();
    let length = |at: usize| usize::from(u16::from_le_bytes([block[at], block[at + 1]]));
    let middle = std::iter::successors(Some(0), |at| Some(at + length(*at))).find(|at| *at > block.len() / 2).unwrap();
    fs::write(inbox.join("1.blk"), &block[middle..]).unwrap();
    fs::remove_file(inbox.join("index.db")).unwrap();
    fs::write(server.join("accept-damage"), "").unwrap();
    all.nodes[2] = all.fleet.start(2, &[]);
    let is_named = async || all.nodes[2].read("log").contains("n3 has fewer records of crewlet_inbox");
    all.nodes[2].wait(ROUTED * 2).until("the difference is named", is_named).await;
    named(&all.nodes[2], "store_damaged").await;
    all.is_all_on(2).await;
}
