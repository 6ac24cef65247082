//! What the front door logs: about fencing counters, and during an outage.

use std::time::Duration;

use coordproto::key::Filter;
use coordproto::slot::EPOCHS;

use super::{Acquire, Coordination, Options};
use crate::env::Env;
use crate::logged::Log;
use crate::store::Bucket;
use crate::store::memory::Memory;

#[tokio::test(start_paused = true)]
async fn counter_is_called_lost_after_a_loss_and_not_after_a_wrong_guess() {
    let (env, lease_ttl, (log, _logged)) = (Env::seeded(1), Duration::from_secs(45), Log::begin());
    let options = Options { node: None, prefix: "t".to_owned(), replicas: 1, lease_ttl };
    let fleet = Coordination::open(env.clone(), &Memory::new(env.clone()), options).await.unwrap();
    // Holds a seat, and waits until its record has expired.
    let hold = async |seat: &str| {
        let Acquire::Held(lease) = fleet.acquire(seat, lease_ttl).await.unwrap() else { panic!("{seat} is free") };
        let token = lease.token();
        lease.release().await.unwrap();
        env.sleep(lease_ttl * 2).await;
        token
    };
    assert_eq!([hold("seat:a").await, hold("seat:b").await, hold("seat:a").await], [1, 1, 2]);
    assert_eq!(log.take("lease_counter_went_back"), [""; 0]);

    let (_, epochs) = fleet.buckets().iter().find(|(slot, _)| **slot == EPOCHS).unwrap();
    epochs.purge_all(&Filter::every(), 100).await.unwrap();
    assert_eq!(hold("seat:a").await, 3);
    assert_eq!(log.take("lease_counter_went_back").len(), 1);
}

#[tokio::test]
async fn outage_of_the_broker_is_one_warning() {
    let env = Env::system();
    let settings = crate::broker::Settings { ready_within: Duration::from_secs(60), ..crate::broker::Settings::new(1) };
    let broker = crate::broker::Cluster::start(settings, env.clone()).await.unwrap();
    let program = crate::connect_to(broker.access().clone()).leases_only().await.unwrap();
    let (log, _logged) = Log::begin();
    broker.members()[0].kill().await.unwrap();
    // The client tries to reconnect several times while this call waits.
    assert!(program.holder("lock:report").await.is_err());
    env.sleep(Duration::from_secs(1)).await;
    let mut warnings = log.take("WARN");
    warnings.retain(|line| line.contains("engine::jetstream"));
    assert!(matches!(&warnings[..], [only] if only.contains("broker_disconnected")), "{warnings:?}");
}
