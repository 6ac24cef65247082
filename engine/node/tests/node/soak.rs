//! An hour of messages, asks and locks on three members. `.ci/long node_soak` names a release build in `TESTBED_BUILD`.
//!
//! A machine's speed changes within an hour. So a young fleet does the same work at the end, and their CPU is compared.
#![cfg(target_os = "linux")]

use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use futures_util::future::join_all;
use kit::{Fleet, Node};
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use testbed::process;
use testbed::provider::{Count, Model, Pace, Provider, Reply, Request};

const SEATS: usize = 10;
const PERIODS: u32 = 12;

/// A smaller factor is noise.
const CPU_GROWTH_MAX: f64 = 1.1;

/// Caches may still fill: 2 MiB of SQLite's pages, the fencing tokens of 50,000 locks, and the revisions of 16,384 keys a bucket.
const MEMORY_GROWTH_MAX_KIB: f64 = 3072.0;

struct Asking;

impl Model for Asking {
    fn reply(&self, request: &Request, _: &Count) -> (Reply, u64) {
        let reply = match request.last() {
            text if text.ends_with("ask") => {
                Reply::Calls("ask_seat", json!({"seat": "expert", "message": "How many?"}))
            }
            _ => Reply::Says("x".repeat(500)),
        };
        (reply, 1000)
    }
}

struct Soaked {
    nodes: Vec<Node>,
    _dir: TempDir,
}

/// Repeats a request until it succeeds, or is refused with one of these statuses.
async fn post(node: &Node, path: &str, body: Value, refusals: &[u16]) -> Value {
    node.eventually(async || {
        let request = node.http.post(format!("{}{path}", node.url)).bearer_auth(&node.token).json(&body);
        match request.send().await {
            Ok(reply) if reply.status().is_success() || refusals.contains(&reply.status().as_u16()) => {
                reply.json().await.map_err(|error| error.to_string())
            }
            other => Err(format!("{path}: {other:?}")),
        }
    })
    .await
}

impl Soaked {
    async fn start(provider: &Provider) -> Soaked {
        let dir = tempfile::tempdir().unwrap();
        let mut fleet = Fleet::new(dir.path(), 3);
        fleet.program = Some(std::env::var("TESTBED_BUILD").expect("run `.ci/long node_soak`").into());
        let nodes = fleet.start_all().await;
        let mut roles = Map::from_iter((0..SEATS).map(|seat| (format!("s{seat}"), json!({"asks": ["expert"]}))));
        roles.insert("expert".to_owned(), json!({}));
        let company =
            json!({"name": "Acme", "providers": {"p": {"base_url": provider.url, "model": "m"}}, "roles": roles});
        nodes[0].succeeds(&["config", "apply", "-", "--wait"], &company.to_string()).await;
        Soaked { nodes, _dir: dir }
    }

    /// Each seat gets a message, and two of them ask. Half of the messages begin a conversation, and take a new lock.
    async fn work(&self, round: usize) {
        let message = async |seat: usize| {
            let (node, id) = (&self.nodes[(seat + round) % 3], format!("m{round}-{seat}"));
            let (path, asks) = (format!("/seats/s{seat}/messages"), seat < 2);
            let mut body = json!({"id": id, "text": if asks { "ask" } else { "hello" }});
            if seat.is_multiple_of(2) {
                body["conversation"] = id.as_str().into();
                let lease = post(node, &format!("/leases/{id}/acquire"), json!({"ttl_ms": 30_000}), &[]).await;
                let proof = json!({"token": lease["token"], "secret": lease["secret"]});
                post(node, &format!("/leases/{id}/release"), proof, &[409]).await;
            }
            post(node, &path, body, &[]).await;
            let last = node.shows(&format!("{path}/{id}?wait=3&final=true"), |last| last["final_id"].is_string()).await;
            assert_eq!((&last["outcome"]["end"], last["final_id"] != id), (&json!("done"), asks), "{last}");
        };
        join_all((0..SEATS).map(message)).await;
    }

    /// The CPU ticks of the nodes, and of the brokers.
    fn ticks(&self) -> [f64; 2] {
        [testbed::Node::pid, testbed::Node::broker_pid].map(|pid| {
            let stats = self.nodes.iter().map(|node| process::stat(pid(node).unwrap()).unwrap());
            stats.map(|stat| (stat.utime + stat.stime) as f64).sum()
        })
    }

    /// The KiB of each node, without the program's file.
    fn memory(&self) -> Vec<u64> {
        let statuses = self.nodes.iter().map(|node| process::status(node.pid().unwrap()).unwrap());
        statuses.map(|status| status.rssanon.unwrap() + status.vmswap.unwrap()).collect()
    }
}

#[tokio::test]
#[ignore = "slow: an hour, or SOAK_MINUTES"]
async fn hour_of_messages_asks_and_locks_raises_neither_cpu_nor_memory() {
    let (env, minutes) = (Env::system(), std::env::var("SOAK_MINUTES").map_or(60, |given| given.parse().unwrap()));
    let provider = Provider::start(env.clone(), 0, Pace::default(), Arc::new(Asking)).await.unwrap();
    let mut fleets = vec![Soaked::start(&provider).await];
    let (began, mut round, mut ticks, mut memory) = (env.now(), 0, Vec::new(), Vec::new());
    for period in 1..=PERIODS {
        // The young fleet has one period to warm up.
        if period == PERIODS - 2 {
            fleets.push(Soaked::start(&provider).await);
        }
        // The allocator returns freed memory late, so the lowest value shows what a node keeps.
        let mut kib = [u64::MAX; 3];
        while env.now().since(began) < Duration::from_secs(minutes * 60) * period / PERIODS {
            tokio::join!(env.sleep(Duration::from_secs(1)), join_all(fleets.iter().map(|fleet| fleet.work(round))));
            round += 1;
            kib.iter_mut().zip(fleets[0].memory()).for_each(|(lowest, now)| *lowest = now.min(*lowest));
        }
        let used = Vec::from_iter(fleets.iter().map(Soaked::ticks));
        println!("{} messages: {used:?} ticks of nodes and brokers, {kib:?} KiB", round * SEATS);
        ticks.push(used);
        memory.push(kib);
    }
    let [.., from, _, to] = &ticks[..] else { unreachable!() };
    let cpu = [0, 1].map(|of| (to[0][of] - from[0][of]) / (to[1][of] - from[1][of]));
    let sum = |periods: &[[u64; 3]], node: usize| periods.iter().map(|kib| kib[node] as f64).sum::<f64>();
    let memory = [0, 1, 2].map(|node| (sum(&memory[9..], node) - sum(&memory[3..6], node)) / 3.0);
    println!("CPU, old over young: {cpu:.2?}; KiB, last quarter minus second: {memory:.0?}");
    assert!(cpu.iter().all(|growth| *growth <= CPU_GROWTH_MAX));
    assert!(memory.iter().all(|growth| *growth <= MEMORY_GROWTH_MAX_KIB));
}
