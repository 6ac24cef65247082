//! The list of dead letters on a real broker: by pages, and as a client of release 0.1.0 asks for it.

use std::ops::Range;
use std::process::Stdio;
use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use engine::broker::{BinaryLookup, resolve};
use engine::env::Env;
use engine::slots::table::Row;
use futures_util::{StreamExt, stream};
use kit::free_port;
use nodeproto::record::delivery::{Delivery, Waiting};
use nodeproto::record::outcome::Outcome;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::*;

/// A node, and a broker that the test writes to.
struct Letters {
    rig: Rig,
    url: String,
    _broker: (Child, TempDir),
}

impl Letters {
    async fn start() -> Letters {
        let (env, dir) = (Env::system(), tempfile::tempdir().unwrap());
        let (port, mut command) =
            (free_port(), Command::new(resolve(&BinaryLookup::system(), &env).await.unwrap().path));
        command.args(["-js", "-a", "127.0.0.1", "-p", &port.to_string(), "-sd"]).arg(dir.path());
        let broker = command.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let by = env.now() + SOON;
        while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            assert!(env.now() < by, "the broker does not start");
            env.sleep(Duration::from_millis(20)).await;
        }
        let url = format!("nats://127.0.0.1:{port}");
        Letters { rig: Rig::on(json!({"type": "nats", "urls": [url]})).await, url, _broker: (broker, dir) }
    }

    /// Stores dead letters with these numbers in their ids, and texts of this length.
    async fn store(&self, numbers: Range<usize>, bytes: usize) {
        let (fleet, env) = (FleetStore::connect(engine::connect(&self.url)).await.unwrap(), &self.rig.node.env);
        let store = async |nth: usize| {
            let delivery =
                Delivery { id: id(nth), from: "a trial".to_owned(), text: "x".repeat(bytes), at: env.wall() };
            let (row, by) = (Row { record: Waiting::new("ada", None, delivery), revision: 1 }, env.now() + SOON);
            while let Err(unknown) =
                fleet.inbox().give_up(&row, &Outcome::dead_letter("it broke", env.wall()), None).await
            {
                assert!(env.now() < by, "{unknown}");
            }
        };
        stream::iter(numbers).for_each_concurrent(8, store).await;
    }

    /// The first reply that is not unknown. A busy machine can miss the deadline of a listing.
    async fn get(&self, query: &str) -> (u16, Value) {
        let (env, path) = (&self.rig.node.env, format!("/dead-letters{query}"));
        let by = env.now() + SOON;
        loop {
            let reply = self.rig.get(&path).await;
            if reply.0 != 503 || env.now() >= by {
                return reply;
            }
            env.sleep(Duration::from_millis(100)).await;
        }
    }

    /// The ids of a reply, and its `next`.
    async fn list(&self, query: &str) -> (Vec<String>, Value) {
        let (status, page) = self.get(query).await;
        assert_eq!(status, 200, "{page}");
        (ids_of(&page), page["next"].clone())
    }

    async fn whole_is_refused(&self, limit: &Limit) {
        let (status, refused) = self.get("").await;
        assert_eq!((status, &refused["error"]), (400, &json!("needs_pages")));
        limit.is_named(&refused["detail"]);
    }

    async fn command(&self, args: &[&str]) -> String {
        let (exit, output) = self.rig.node.crewlet(&[&["seats", "dead-letters"], args].concat(), "").await;
        assert_eq!(exit, 0, "{output:.500}");
        output
    }
}

fn id(nth: usize) -> String {
    format!("m/{nth:05}")
}

fn ids(numbers: Range<usize>) -> Vec<String> {
    numbers.map(id).collect()
}

fn ids_of(page: &Value) -> Vec<String> {
    page["dead_letters"].as_array().unwrap().iter().map(|letter| letter["id"].as_str().unwrap().to_owned()).collect()
}

/// More dead letters than a page has: a request without a page gets all, and so does the command.
#[tokio::test]
async fn dead_letters_come_by_pages_and_never_as_a_silent_part() {
    let (letters, [length, _]) = (Letters::start().await, limits("a page of dead letters"));
    let all = length.most + 5;
    letters.store(0..all, 1).await;
    assert_eq!(letters.list("").await, (ids(0..all), Value::Null));
    let last = format!("ada/{}", id(length.most - 1));
    assert_eq!(letters.list("?limit=1000000").await, (ids(0..length.most), json!(last)));
    assert_eq!(letters.list(&format!("?after={last}")).await, (ids(length.most..all), Value::Null));
    assert_eq!(letters.rig.get("/dead-letters?after=ada").await.0, 400);

    let printed: Value = serde_json::from_str(&letters.command(&["--output", "json"]).await).unwrap();
    assert_eq!((ids_of(&printed), &printed["next"]), (ids(0..all), &Value::Null));
    assert_eq!(letters.command(&[]).await.lines().count(), 1 + all);
    let page = letters.command(&["--limit", "2", "--after", "ada/m/00003"]).await;
    assert!(page.lines().count() == 4 && page.contains("m/00004") && page.ends_with("--after ada/m/00005\n"), "{page}");
}

#[tokio::test]
#[ignore = "slow: it stores 12,000 dead letters"]
async fn whole_list_of_too_many_dead_letters_is_refused() {
    let (letters, [count, _]) = (Letters::start().await, limits("all dead letters in one reply"));
    letters.store(0..count.most, 1).await;
    assert_eq!(letters.list("").await.0, ids(0..count.most));
    letters.store(count.most..count.most + 2000, 1).await;
    letters.whole_is_refused(&count).await;
    assert_eq!(letters.command(&[]).await.lines().count(), 1 + count.most + 2000);
    letters.rig.still_serves().await;
}

#[tokio::test]
#[ignore = "slow: it stores 100 MB of dead letters"]
async fn large_dead_letters_shorten_a_page_and_refuse_the_whole_list() {
    let (letters, each) = (Letters::start().await, 1_000_000);
    let ([_, page], [_, whole]) = (limits("a page of dead letters"), limits("all dead letters in one reply"));
    letters.store(0..whole.most / each, each).await;
    assert_eq!(letters.list("").await.0, ids(0..whole.most / each));
    letters.store(whole.most / each..100, each).await;
    letters.whole_is_refused(&whole).await;
    assert_eq!(letters.list("?limit=100").await.0, ids(0..page.most / each));
    assert_eq!(letters.command(&[]).await.lines().count(), 1 + 100);
    letters.rig.still_serves().await;
}
