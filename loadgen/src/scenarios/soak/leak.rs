//! Intentional leaks, which test that a soak detects them. `--leak` is hidden from a soak's help.
//!
//! Memory and messages leak once for each answered operation, everything else once a second.

use std::any::Any;
use std::fs::File;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use coordproto::jetstream::requests::ConsumerConfig;
use engine::jetstream::PublishOptions;
use engine::store::Store;
use engine::store::nats::NatsStore;
use engine::tasks;
use futures_util::future::join_all;
use serde::Serialize;

use super::series::PERIOD;
use crate::harness::run::Run;
use crate::harness::target::{Target, Unavailable, client};

/// The bucket of leaked consumers and messages.
pub(super) const BUCKET: &str = "leak";

/// The leaked bytes of memory per operation.
const BYTES: usize = 8_192;

/// No client reads from a leaked consumer.
const ACK_WAIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Leak {
    Memory,
    File,
    Task,
    Subscription,
    Consumer,
    Message,
}

/// Leaks until dropped. Returns only when the brokers refuse.
pub(super) async fn leak(leaks: &[Leak], run: &Run, target: &Target, store: &NatsStore) -> Unavailable {
    if leaks.is_empty() {
        return std::future::pending().await;
    }
    let client = match client("loadgen-leak", &target.access).await {
        Ok(client) => client,
        Err(error) => return error,
    };
    let bucket = run.bucket(BUCKET);
    let name = &bucket.name;
    if let Err(error) = store.open(&bucket).await {
        return error.into();
    }
    let mut leaked: Vec<Box<dyn Any + Send>> = Vec::new();
    let mut before = run.recorder.totals().ended();
    loop {
        let now = run.env.now();
        let ended = run.recorder.totals().ended();
        for leak in leaks {
            match leak {
                Leak::Memory => leaked.push(Box::new(vec![1_u8; BYTES * (ended - before) as usize])),
                Leak::File => leaked.push(Box::new(File::open("/dev/null"))),
                Leak::Task => leaked.push(Box::new(tasks::spawn(std::future::pending::<()>()))),
                Leak::Subscription => leaked.push(Box::new(client.subscribe(client.new_inbox()).await)),
                Leak::Consumer => {
                    let config = ConsumerConfig::durable_pull(&client.new_inbox().replace('.', "_"), "", ACK_WAIT, 1);
                    let js = store.jetstream();
                    let made = js.create_consumer(&format!("KV_{name}"), &config, js.deadline()).await;
                    made.map_or_else(|error| tracing::debug!(%error, "leak_not_made"), drop);
                }
                Leak::Message => write(store, name, before..ended).await,
            }
        }
        before = ended;
        run.env.sleep_until(now + PERIOD).await;
    }
}

async fn write(store: &NatsStore, bucket: &str, numbers: Range<u64>) {
    let js = store.jetstream();
    let write = async |number: u64| {
        let put =
            js.put(&format!("$KV.{bucket}.{number}"), PublishOptions::default(), Bytes::new(), js.deadline()).await;
        put.map_or_else(|error| tracing::debug!(%error, "leak_not_made"), drop);
    };
    join_all(numbers.map(write)).await;
}
