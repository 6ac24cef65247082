//! 100 HTTP clients race for ten leases through three nodes, while a node is killed. `tenures.rs` judges what they saw.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::env::{Env, Instant};
use futures_util::future::join_all;
use kit::{Fleet, ROUTED, TOKEN};
use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::relay::client;
use super::tenures::{Tenure, violation};

const CLIENTS: usize = 100;
const LEASES: u64 = 10;
const TTL_MS: u64 = 1_500;

/// A tenure, and how it went.
struct Seen {
    tenure: Tenure,
    node: usize,
    has_waited: bool,
    is_renewed: bool,
    /// Its holder sent no release, and counts as working until its time is over.
    has_vanished: bool,
}

struct Race {
    env: Env,
    start: Instant,
    urls: Vec<String>,
    seen: Mutex<Vec<Seen>>,
    is_over: AtomicBool,
}

/// A 200, with the times of its request.
struct Grant {
    reply: Value,
    node: usize,
    sent: Duration,
    arrived: Duration,
}

impl Grant {
    fn until(&self) -> Duration {
        let number = |name: &str| self.reply[name].as_u64().unwrap();
        self.sent + Duration::from_millis(number("waited_ms") + number("valid_ms"))
    }
}

enum Answer {
    Yes(Grant),
    No,
    Unknown,
}

impl Race {
    fn now(&self) -> Duration {
        self.env.now().since(self.start)
    }

    async fn pause(&self, most_ms: u64) {
        self.env.sleep(self.env.jitter(Duration::from_millis(most_ms))).await;
    }

    /// Asks any node, also a dead one.
    async fn post(&self, http: &reqwest::Client, lease: u64, action: &str, body: &Value) -> Answer {
        let (node, sent) = (usize::try_from(self.env.below(3)).unwrap(), self.now());
        let request = http.post(format!("{}/leases/race:{lease}/{action}", self.urls[node]));
        let Ok(response) = request.bearer_auth(TOKEN).json(body).send().await else { return Answer::Unknown };
        let status = response.status().as_u16();
        let Ok(reply) = response.json::<Value>().await else { return Answer::Unknown };
        match status {
            200 => Answer::Yes(Grant { reply, node, sent, arrived: self.now() }),
            409 if matches!(reply["error"].as_str(), Some("held" | "not_held")) => Answer::No,
            503 if reply["in_doubt"].is_boolean() => Answer::Unknown,
            _ => panic!("{action} got a fourth answer: {status} {reply}"),
        }
    }

    async fn client(&self, number: usize) {
        let http = client();
        while !self.is_over.load(Ordering::Relaxed) {
            let (lease, secret) = (self.env.below(LEASES), format!("{number}-{:016x}", self.env.random()));
            let body = json!({"ttl_ms": TTL_MS, "holder": format!("client-{number}"), "secret": secret});
            let action = ["acquire", "acquire?wait=1s"][number % 2];
            // A repeat settles an unknown. A client that gives up may leave a lease without a holder.
            for _attempt in 0..3 {
                self.pause(800).await;
                match self.post(&http, lease, action, &body).await {
                    Answer::Yes(grant) => {
                        self.hold(&http, lease, grant).await;
                        break;
                    }
                    Answer::No => break,
                    Answer::Unknown => {}
                }
            }
        }
    }

    async fn hold(&self, http: &reqwest::Client, lease: u64, grant: Grant) {
        let token = grant.reply["token"].as_u64().unwrap();
        let tenure = Tenure { lease, token, asked: grant.sent, from: grant.arrived, until: grant.until() };
        let has_waited = grant.reply["waited_ms"].as_u64().unwrap() >= 100;
        let has_vanished = self.env.below(5) == 0;
        let mut seen = Seen { tenure, node: grant.node, has_waited, is_renewed: false, has_vanished };
        for _renewal in 0..self.env.below(3) {
            self.pause(200).await;
            // After a no, the holder keeps the time that it has: the node has promised it.
            if let Answer::Yes(renewed) = self.post(http, lease, "renew", &grant.reply).await {
                assert_eq!(renewed.reply["token"], token);
                (seen.tenure.until, seen.is_renewed) = (seen.tenure.until.max(renewed.until()), true);
            }
        }
        self.pause(100).await;
        if !has_vanished {
            seen.tenure.until = seen.tenure.until.min(self.now());
        }
        self.seen.lock().push(seen);
        // The second release is late: it must not free the lease of the next holder.
        for _release in 0..if has_vanished { 0 } else { 2 } {
            self.post(http, lease, "release", &grant.reply).await;
            self.pause(400).await;
        }
    }

    /// What has not happened yet among the tenures that began after `since`.
    fn lacks(&self, since: Duration, nodes: &[usize]) -> Vec<String> {
        let all = self.seen.lock();
        let seen: Vec<_> = all.iter().filter(|seen| seen.tenure.asked > since && seen.tenure.has_worked()).collect();
        let of = |lease: u64| seen.iter().filter(move |seen| seen.tenure.lease == lease);
        let is_succeeded = |gone: &Tenure| of(gone.lease).any(|next| next.tenure.from > gone.from);
        let mut needs = vec![
            ("a wait".to_owned(), seen.iter().any(|seen| seen.has_waited)),
            ("a renewal".to_owned(), seen.iter().any(|seen| seen.is_renewed)),
            ("an expiry".to_owned(), seen.iter().any(|seen| seen.has_vanished && is_succeeded(&seen.tenure))),
        ];
        needs.extend((0..LEASES).map(|lease| (format!("three holders of {lease}"), of(lease).count() >= 3)));
        needs.extend(nodes.iter().map(|node| (format!("node {node}"), seen.iter().any(|seen| seen.node == *node))));
        needs.into_iter().filter(|(_, has_happened)| !has_happened).map(|(what, _)| what).collect()
    }

    /// Waits until every lease has changed hands from now on, through each of these nodes.
    async fn progresses(&self, nodes: &[usize]) {
        let since = self.now();
        while let lacks @ [_, ..] = &self.lacks(since, nodes)[..] {
            assert!(self.now() < since + ROUTED, "no progress after {since:?}: {lacks:?}");
            self.env.sleep(Duration::from_millis(100)).await;
        }
        println!("progress through {nodes:?} took {:?}", self.now() - since);
    }
}

/// Kills these nodes in turn. Each starts again before the next is killed.
async fn race(victims: &[usize]) {
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::system());
    let fleet = Fleet::new(dir.path(), 3);
    let mut nodes = fleet.start_all().await;
    let urls = nodes.iter().map(|node| node.url.clone()).collect();
    let race = Race { start: env.now(), env, urls, seen: Mutex::default(), is_over: AtomicBool::new(false) };
    let faults = async {
        for (round, &victim) in victims.iter().enumerate() {
            race.progresses(&[0, 1, 2]).await;
            nodes[victim].signal(Signal::KILL);
            nodes[victim].ended().await;
            race.progresses(&[(victim + 1) % 3, (victim + 2) % 3]).await;
            if round + 1 < victims.len() {
                nodes[victim] = fleet.start(victim, &[]);
            }
        }
        race.is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(Box::pin(faults), join_all((0..CLIENTS).map(|number| race.client(number))));
    let history: Vec<_> = race.seen.lock().iter().map(|seen| seen.tenure.clone()).collect();
    println!("{} tenures in {:?}", history.len(), race.now());
    let violation = violation(&history);
    assert!(violation.is_none(), "{violation:#?}");
}

#[tokio::test]
async fn hundred_clients_never_share_a_lease_while_a_node_is_killed() {
    Box::pin(race(&[0])).await;
}

/// Unless the leadership moves between the kills, one of the three leads the leases' bucket.
#[tokio::test]
async fn hundred_clients_never_share_a_lease_while_each_node_is_killed_in_turn() {
    Box::pin(race(&[0, 1, 2])).await;
}
