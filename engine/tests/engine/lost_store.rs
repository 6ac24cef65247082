//! A real broker that returns with older data, or without any.

use std::path::{Path, PathBuf};
use std::time::Duration;

use coordproto::answer::Cause;
use engine::broker::EmbeddedCluster;
use engine::env::Env;
use engine::{Coordination, Error, connect_to};

use crate::connect::broker;

const LOCK: &str = "lock:report";
const TTL: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(60);

async fn connect(broker: &EmbeddedCluster) -> Coordination {
    connect_to(broker.access().clone()).await.unwrap()
}

/// Takes the lock and releases it, and returns its token. It waits for a connection.
async fn next_token(program: &Coordination) -> u64 {
    let env = Env::system();
    let by = env.now() + PATIENCE;
    loop {
        match program.wait_for(LOCK, TTL).await {
            Ok(lease) => {
                let token = lease.token();
                assert!(lease.release().await.unwrap());
                return token;
            }
            Err(error) => assert!(env.now() < by, "{error}"),
        }
        env.sleep(Duration::from_millis(50)).await;
    }
}

/// Repeats a call while its error is retriable. The final one must name the loss.
async fn until_bucket_lost(call: impl AsyncFn() -> Result<(), Error>) {
    let env = Env::system();
    let by = env.now() + PATIENCE;
    loop {
        match Box::pin(call()).await.unwrap_err() {
            error if error.is_retriable() => assert!(env.now() < by, "{error}"),
            Error::Unknown(unknown) => return assert!(matches!(unknown.cause, Cause::BucketLost(_)), "{unknown}"),
            other => panic!("{other}"),
        }
        env.sleep(Duration::from_millis(100)).await;
    }
}

fn data_of(broker: &EmbeddedCluster) -> PathBuf {
    broker.directory().join(broker.members()[0].name()).join("data")
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// A server that does not sync is in this state after a power failure.
#[tokio::test]
async fn tokens_rise_after_the_broker_has_lost_its_last_writes() {
    for is_new_process in [true, false] {
        let broker = broker().await;
        let server = &broker.members()[0];
        let saved = tempfile::tempdir().unwrap();
        let older_data = saved.path().join("data");
        let mut program = connect(&broker).await;
        next_token(&program).await;
        server.pause().await.unwrap();
        copy(&data_of(&broker), &older_data);
        server.resume().unwrap();
        let mut last = 0;
        for _ in 0..5 {
            last = next_token(&program).await;
        }

        server.kill().await.unwrap();
        std::fs::remove_dir_all(data_of(&broker)).unwrap();
        copy(&older_data, &data_of(&broker));
        server.start().await.unwrap();
        if is_new_process {
            program = connect(&broker).await;
        }
        assert!(next_token(&program).await > last, "a new process: {is_new_process}");
    }
}

#[tokio::test]
async fn broker_without_its_data_is_a_final_error_until_a_new_handle_connects() {
    let env = Env::system();
    let broker = broker().await;
    let program = connect(&broker).await;
    let budget = program.budget("models", "UTC").await.unwrap();
    let held = program.wait_for(LOCK, TTL).await.unwrap();
    broker.members()[0].kill().await.unwrap();
    std::fs::remove_dir_all(data_of(&broker)).unwrap();
    broker.members()[0].start().await.unwrap();

    until_bucket_lost(async || program.acquire("lock:other", TTL).await.map(drop)).await;
    let standby = env.within(env.now() + PATIENCE, Box::pin(program.wait_for("lock:standby", TTL))).await;
    assert!(standby.unwrap().is_err_and(|error| !error.is_retriable()));
    until_bucket_lost(async || program.holder(LOCK).await.map(drop)).await;
    until_bucket_lost(async || program.list("lock").await.map(drop)).await;
    until_bucket_lost(async || budget.charge(1).await.map(drop)).await;
    // The holder learns of it at its next renewal, and not only at the end of its lease.
    held.lost().await;
    assert!(env.now() < held.handle().good_until());

    let new_token = next_token(&connect(&broker).await).await;
    assert!(new_token > held.token());
    assert!(next_token(&program).await > new_token, "the old handle uses the new buckets");
    until_bucket_lost(async || budget.charge(1).await.map(drop)).await;
    connect(&broker).await.budget("models", "UTC").await.unwrap();
    let by = env.now() + PATIENCE;
    while let Err(error) = budget.charge(1).await {
        assert!(env.now() < by, "{error}");
        env.sleep(Duration::from_millis(100)).await;
    }
}
