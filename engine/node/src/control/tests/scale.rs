//! Companies with many seats: what an answer reads, and how long the nodes have for a rehearsal.
//!
//! Comparisons of names cannot be counted. Those tests compare the CPU time of this thread with that of a linear twin.

use std::sync::atomic::{AtomicUsize, Ordering};

use nodeproto::api::config::Verdict;

use super::*;
use crate::control::Outcome;

fn large(seats: usize, role: impl Fn(usize) -> Value) -> Value {
    let roles: BTreeMap<String, Value> = (0..seats).map(|at| (format!("s{at:05}"), role(at))).collect();
    json!({"name": "large", "roles": roles})
}

/// The result of `work`, and the nanoseconds that this thread ran for it. The kernel's tick is the least.
#[cfg(target_os = "linux")]
async fn with_cpu<T>(work: impl Future<Output = T>) -> (T, u64) {
    let ran = || -> u64 {
        let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        stat.split(' ').next().unwrap().parse().unwrap()
    };
    let before = ran();
    (Box::pin(work).await, (ran() - before).max(10_000_000))
}

/// As [`with_cpu`], for the cheapest of three runs. A virtual machine can count a stall of its host as time that a thread ran.
#[cfg(target_os = "linux")]
async fn with_least_cpu<T, F: Future<Output = T>>(work: impl Fn() -> F) -> (T, u64) {
    let mut runs = Vec::new();
    for _ in 0..3 {
        runs.push(with_cpu(Box::pin(work())).await);
    }
    runs.into_iter().min_by_key(|(_, ran)| *ran).unwrap()
}

/// `fleet` with 20,000 seats that no node may hold, beside the same seats when one may.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn fleet_with_unplaceable_seats_costs_about_as_much_as_with_free_ones() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let activated = node.control.activate(changed(large(20_000, |_| json!({})))).await.unwrap();
    fleet.converged(&[&node], activated.epoch).await;
    let (view, unplaceable) = with_least_cpu(|| node.fleet()).await;
    assert_eq!((view.unplaceable.unwrap().len(), view.free.unwrap().len()), (20_000, 0));
    let _n2 = fleet.presence("n2", json!({"roles": ["seats"]})).await;
    let (view, free) = with_cpu(node.fleet()).await;
    assert_eq!((view.unplaceable.unwrap().len(), view.free.unwrap().len()), (0, 20_000));
    assert!(unplaceable < 20 * free, "{unplaceable} ns beside {free} ns");
}

/// Each poll of `apply --wait`.
#[tokio::test(start_paused = true)]
async fn rollout_reads_no_seat() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    let Activated { revision, epoch, .. } = node.apply("one").await;
    fleet.converged(&[&node], epoch).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    let reads = Arc::new(AtomicUsize::new(0));
    let counted = reads.clone();
    fleet.store.choose(move |call| {
        counted.fetch_add(usize::from(call.about.starts_with("seat.")), Ordering::Relaxed);
        Fault::None
    });
    assert_eq!(node.control.rollout(&revision, epoch).await.unwrap().progress, Progress::Converged);
    assert_eq!(reads.load(Ordering::Relaxed), 0);
    node.fleet().await;
    assert!(reads.load(Ordering::Relaxed) > 0, "the count sees a listing of the seats");
}

#[tokio::test(start_paused = true)]
async fn nodes_get_more_time_to_rehearse_a_large_document() {
    let fleet = Fleet::new();
    let nodes = [fleet.node("n1").await, fleet.node("n2").await];
    for node in &nodes {
        node.control.polled().await;
        *node.build.does.lock() = Does::Takes(Duration::from_secs(3));
    }
    let small = nodes[0].control.rehearse(&company("small")).await.unwrap().rehearsal;
    assert!(small.nodes.values().all(|verdict| matches!(verdict, Verdict::Unknown(_))), "{small:?}");
    let document = large(600, |_| json!({"instructions": "a".repeat(1_000)}));
    let rehearsal = nodes[0].control.rehearse(&document).await.unwrap().rehearsal;
    assert_eq!((rehearsal.outcome(), rehearsal.nodes.len()), (Outcome::Passed, 2), "{rehearsal:?}");
    assert!(nodes.iter().all(|node| node.build.asked.lock().len() == 2), "each node builds a document once");
}

/// A rehearsal of 5,000 seats with an unset variable each, before and after the node has those faults.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn rehearsal_beside_many_known_faults_costs_about_as_much_as_without() {
    let fleet = Fleet::new();
    let node = fleet.node("n1").await;
    node.control.polled().await;
    let mut document = large(5_000, |at| json!({"mcp_servers": {"mail": {"env": {"KEY": format!("${{KEY_{at}}}")}}}}));
    document["mcp_servers"] = json!({"mail": {"command": "mail", "shared": false}});
    let (rehearsal, without) = with_cpu(node.control.rehearse(&document)).await;
    assert_eq!(rehearsal.unwrap().rehearsal.outcome(), Outcome::RefusedByAll);
    node.control.0.state.lock().faults = (0..5_000).map(|at| format!("${{KEY_{at}}} is not set")).collect();
    let (rehearsal, beside) = with_least_cpu(|| node.control.rehearse(&document)).await;
    assert_eq!(rehearsal.unwrap().rehearsal.outcome(), Outcome::Passed);
    assert!(beside < 4 * without, "{beside} ns beside {without} ns");
}
