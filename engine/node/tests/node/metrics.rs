//! `/metrics` and the JSON log of a real node.
#![cfg(target_os = "linux")]

mod log;
mod store;
mod table;
mod work;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Value, json};

/// The value of each series, by its name with its labels.
type Samples = BTreeMap<String, f64>;

async fn page(node: &Node) -> String {
    let reply = node.http.get(format!("{}/metrics", node.url)).send().await.unwrap();
    assert_eq!(reply.headers()["content-type"], "text/plain; version=0.0.4; charset=utf-8");
    reply.text().await.unwrap()
}

fn samples(page: &str) -> Samples {
    let mut samples = Samples::new();
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        let value: f64 = value.parse().unwrap();
        assert!(!value.is_nan() && samples.insert(series.to_owned(), value).is_none(), "{line}");
    }
    samples
}

async fn scrape(node: &Node) -> Samples {
    samples(&page(node).await)
}

/// Waits until one scrape has all these values. The names lack their prefix.
async fn shows(node: &Node, wanted: &[(&str, u32)]) -> Samples {
    let by = node.env.now() + ROUTED;
    loop {
        let samples = scrape(node).await;
        let found = |name: &str| samples.get(&format!("crewlet_{name}")).copied();
        let wrong = wanted.iter().filter(|(name, value)| found(name) != Some(f64::from(*value)));
        let wrong: Vec<_> = wrong.map(|(name, value)| (name, value, found(name))).collect();
        if wrong.is_empty() {
            return samples;
        }
        assert!(node.env.now() < by, "wanted and found: {wrong:?}\n{}", node.read("log"));
        node.env.sleep(Duration::from_millis(50)).await;
    }
}

/// The file of a node without a broker.
fn in_memory(dir: &Path) -> Fleet {
    let mut fleet = Fleet::new(dir, 1);
    fleet.files[0]["stream"] = json!({"type": "memory"});
    fleet
}

/// A company with the seats `s0`, `s1` and so on.
fn company(url: &str, seats: usize) -> Value {
    let roles: BTreeMap<_, _> = (0..seats).map(|seat| (format!("s{seat}"), json!({}))).collect();
    json!({"name": "Acme", "providers": {"p": {"base_url": url, "model": "m", "api_keys": ["key-1"]}}, "roles": roles})
}
