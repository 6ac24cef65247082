//! Runs every example to its end, and the guide's calls in a task.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use coordproto::window::{Windows, Zone};
use engine::slots::budgets::Caps;

#[test]
fn every_example_runs_to_its_end() {
    let built = kit::built("examples");
    let sources = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")).expect("the examples");
    let files = sources.map(|source| source.expect("an example").path()).filter(|path| path.is_file());
    let names = files.map(|path| path.file_stem().expect("a name").to_owned());
    let mut ran = 0;
    for name in names {
        let output = Command::new(built.join(&name)).output().expect("it is built with the tests");
        let (printed, told) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() && !printed.is_empty(), "{}: {printed}{told}", name.display());
        ran += 1;
    }
    assert_eq!(ran, 8);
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
