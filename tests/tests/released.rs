//! Programs of release 0.1.0 work unchanged. `.ci/api` compares the examples with that commit.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use coordproto::slot::{SLOTS, Slot};
use coordproto::window::{Windows, Zone};
use engine::slots::budgets::Caps;

/// `lease` is also the program in that release's README.
#[test]
fn released_examples_print_what_they_printed() {
    let test = std::env::current_exe().expect("this test");
    let built = test.ancestors().nth(2).expect("the target's directory").join("examples");
    let examples = [
        ("budget", "spent today: 800\nthe budget is spent"),
        ("lease", "the report is written under token 1\n"),
        ("membership", "0 nodes at first\nnode:n1 came, and says {\"seats\":3}\nlisted: 1\n0 nodes in the end\n"),
        ("singleton", " runs under token 3\n"),
    ];
    let sources = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("released/examples"));
    assert_eq!(sources.expect("the examples").count(), examples.len());
    for (name, expected) in examples {
        let ended = Command::new(built.join(format!("released_{name}"))).output().expect("it is built with the tests");
        let (printed, errors) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
        assert!(ended.status.success() && printed.contains(expected), "{name}: {printed}{errors}");
    }
}

/// A program may name the array's type, or an index of it.
#[test]
fn slots_keep_their_number_and_order() {
    let slots: [&Slot; 24] = SLOTS;
    let names = "leases duties epochs config status ledger claims rate cooldowns budgets channels fires rebases sandbox_runs \
                 secrets integrations mailboxes follows custody objects positions inbox histories changes";
    assert_eq!(slots.map(|slot| slot.name).join(" "), names);
}

/// A program may run these in a task. rustdoc does not show whether a future is `Send`.
#[tokio::test]
async fn lease_and_budget_calls_run_in_a_task() {
    let task = engine::tasks::spawn(async {
        let (coordination, ttl) = (engine::embedded().await?, Duration::from_secs(30));
        let lease = coordination.wait_for("worker:a", ttl).await?;
        let _presence = coordination.announce(serde_json::Value::Null).await?;
        assert!(matches!(coordination.acquire("worker:a", ttl).await?, engine::Acquire::Refused(_)));
        assert!(coordination.holder("worker:a").await?.is_some());
        assert_eq!(coordination.watch("worker")?.changed().await?.len(), coordination.list("worker").await?.len());
        let (now, zone) = (coordination.now(), Zone::parse("zone", "UTC")?);
        let charge = coordination.budgets().charge("a", 1, &Windows::at(now, &zone)?, &Caps::default(), now).await;
        let _counted = charge.expect("an answer");
        tokio::select! {
            biased;
            () = lease.lost() => panic!("the lease is lost"),
            () = async {} => Ok::<bool, engine::Error>(lease.release().await?),
        }
    });
    assert!(task.join().await.expect("every call has an answer"));
}
