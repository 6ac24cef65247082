//! Watches the run's streams on a NATS that the soak did not start. It needs no system account.
//!
//! Uses `STREAM.INFO` of the JetStream API. Tests: in this file, and `loadgen/tests/scenarios/soak.rs`.

use std::convert::Infallible;

use bytes::Bytes;
use engine::jetstream::Jetstream;
use futures_util::future::join_all;
use serde_json::Value;

use super::limits::{CONSUMERS, MESSAGES, REPLICA_LAG};
use super::series::{AllSeries, PERIOD};
use crate::harness::run::Run;

/// The owner of the series.
pub(super) const BROKERS: &str = "brokers";

const STREAM_NOT_FOUND: u64 = 10_059;

#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    consumers: u64,
    messages: u64,
    lag_max: u64,
}

/// Samples the totals of these buckets once a second.
pub(super) async fn watch(run: &Run, jetstream: &Jetstream, buckets: &[&str], series: &AllSeries) -> Infallible {
    let mut streams: Vec<String> = buckets.iter().map(|name| format!("KV_{}", run.bucket(name).name)).collect();
    let mut knows_its_streams = false;
    loop {
        let now = run.env.now();
        // Before the bring-up has ended, a stream may not exist yet.
        if run.recorder.measured_from().is_some() {
            let mut infos = join_all(streams.iter().map(|stream| info(jetstream, stream))).await;
            if !knows_its_streams && infos.iter().all(|info| is_absent(info) || info["state"].is_object()) {
                // The load uses few of its buckets. From now on, a missing stream leaves the totals unknown.
                (streams, infos) = streams.into_iter().zip(infos).filter(|(_, info)| !is_absent(info)).unzip();
                knows_its_streams = true;
            }
            if let Some(totals) = totals(&infos) {
                series.point(BROKERS, CONSUMERS, now, totals.consumers as f64);
                series.point(BROKERS, MESSAGES, now, totals.messages as f64);
                series.point(BROKERS, REPLICA_LAG, now, totals.lag_max as f64);
            }
        }
        run.env.sleep_until(now + PERIOD).await;
    }
}

/// The reply about a stream; `Null` if it is unknown.
async fn info(jetstream: &Jetstream, stream: &str) -> Value {
    match jetstream.ask(&format!("$JS.API.STREAM.INFO.{stream}"), Bytes::new(), jetstream.deadline()).await {
        Ok(reply) => serde_json::from_slice(&reply).unwrap_or_default(),
        Err(_unknown) => Value::Null,
    }
}

fn is_absent(info: &Value) -> bool {
    info["error"]["err_code"] == STREAM_NOT_FOUND
}

/// `None` unless every stream has answered, because a part would look like a fall.
fn totals(infos: &[Value]) -> Option<Totals> {
    let mut totals = Totals::default();
    for info in infos {
        totals.consumers += info["state"]["consumer_count"].as_u64()?;
        totals.messages += info["state"]["messages"].as_u64()?;
        // The server omits a lag of zero.
        let replicas = info["cluster"]["replicas"].as_array().into_iter().flatten();
        totals.lag_max = replicas.filter_map(|replica| replica["lag"].as_u64()).fold(totals.lag_max, u64::max);
    }
    (!infos.is_empty()).then_some(totals)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn totals_need_an_answer_of_every_stream() {
        let alone = json!({"state": {"messages": 5, "consumer_count": 1}});
        let replicated =
            json!({"state": {"messages": 7, "consumer_count": 0}, "cluster": {"replicas": [{}, {"lag": 3}]}});
        let expected = Totals { consumers: 1, messages: 12, lag_max: 3 };
        assert_eq!(totals(&[alone.clone(), replicated]), Some(expected));
        for missing in [Value::Null, json!({"error": {"err_code": STREAM_NOT_FOUND}})] {
            assert_eq!(totals(&[alone.clone(), missing]), None);
        }
        assert_eq!(totals(&[]), None);
    }
}
