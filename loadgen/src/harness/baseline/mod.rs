//! The baseline of `--floor`: raw requests over plain sockets, measured after another scenario on the same brokers.
//!
//! For each operation, a scenario names the most similar raw request in a [`BaselinePlan`]. An operation's *ratio to floor* is
//! its median, from the actual send, divided by the raw median. Tests: `loadgen/tests/scenarios/baseline.rs`.

mod client;
#[cfg(feature = "peers")]
pub(crate) mod seats;
mod testbed;
mod workers;

use std::time::Duration;

use engine::store::nats::NatsStore;
use serde::Serialize;
use serde_json::{Map, Value, json};

pub(crate) use testbed::{Measured, Testbed};

use crate::harness::run::Run;
use crate::harness::target::{Target, Unavailable};
use crate::measure::histogram::{Percentile, nanos};
use crate::results::report::Report;
use crate::support::units::{count, per_second, time};

/// How long each load is measured.
const EACH: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// A write with an expected revision.
    Cas,
    /// A consumer that delivers a class of keys.
    KeyScan,
    /// A charge of a company and a seat: reads both records, then writes each with a compare-and-set.
    TwoWrites,
    /// The same charge, with a company for each connection.
    TwoWritesApart,
    /// A read with one reply.
    Single(Single),
}

/// A read that takes one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Single {
    /// One key, from the leader.
    LeaderRead,
    /// One key, from any replica.
    DirectGet,
    /// The leader's index of the scanned class.
    Index,
}

/// A raw request that is repeated at a fixed concurrency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Load {
    pub(crate) request: Request,
    pub(crate) connections: usize,
    /// Total concurrent requests. Only [`Request::Cas`] and [`Request::Single`] have several for each connection.
    pub(crate) in_flight: usize,
    /// Whether the next requests wait until the whole burst is answered.
    pub(crate) bursts: bool,
}

impl Load {
    /// A load in which each request repeats as soon as it is answered.
    pub(crate) const fn of(request: Request, connections: usize, in_flight: usize) -> Load {
        Load { request, connections, in_flight, bursts: false }
    }

    /// A node's renewals: compare-and-sets in bursts of as many as it has seats.
    pub(crate) fn burst(seats: usize, nodes: usize) -> Load {
        Load { bursts: true, ..Load::of(Request::Cas, 1, (seats / nodes).max(1)) }
    }
}

/// The raw requests that a scenario's operations are compared with.
#[derive(Clone, Debug, Default)]
pub(crate) struct BaselinePlan {
    /// Keys in the scanned class.
    pub(crate) keys: usize,
    /// The load for each operation, by name.
    pub(crate) ops: Vec<(&'static str, Load)>,
}

/// The bucket of a run's raw requests.
pub(crate) const BUCKET: &str = "baseline";

/// Measures the raw requests and returns the report's entry for each operation.
///
/// # Errors
/// When a raw client cannot reach the brokers, or gets a wrong answer.
pub(crate) async fn measure(
    plan: &BaselinePlan,
    run: &Run,
    target: &Target,
    first: &NatsStore,
) -> Result<Map<String, Value>, Unavailable> {
    let testbed = Testbed::open(run, &target.access, first, plan.keys).await?;
    let mut entries = Map::new();
    for (index, (op, load)) in plan.ops.iter().enumerate() {
        // Operations with the same load share its measurement.
        let same = plan.ops[..index].iter().find(|(_, known)| known == load).and_then(|(op, _)| entries.get(*op));
        let entry = match same.cloned() {
            Some(entry) => entry,
            None => entry(load, &testbed.measure(load, EACH).await?),
        };
        entries.insert((*op).to_owned(), entry);
    }
    Ok(entries)
}

fn entry(load: &Load, Measured { latency, took }: &Measured) -> Value {
    let mut entry = json!(load);
    entry["ok"] = latency.count().into();
    entry["took_ns"] = nanos(*took).into();
    entry["p50_ns"] = latency.percentile(Percentile::P50).or_else(|| latency.max()).map(nanos).into();
    entry
}

/// A line for each operation with a raw counterpart.
pub(crate) fn remarks(report: &Report) -> Vec<String> {
    let entries = report.params.get("floor").and_then(Value::as_object);
    entries.into_iter().flatten().filter_map(|(op, entry)| remark(report, op, entry)).collect()
}

fn remark(report: &Report, op: &str, entry: &Value) -> Option<String> {
    let operation = report.measurements.ops.get(op)?;
    let own = &operation.latency_ok.service;
    let Some(own) = own.p50_ns else {
        return Some(format!("{op}: no ratio to floor: only {} were answered with ok", count(own.count)));
    };
    let number = |name: &str| entry.get(name)?.as_u64();
    let raw = number("p50_ns").filter(|p50| *p50 > 0)?;
    let burst = if entry.get("bursts")?.as_bool()? { "in bursts of" } else { "at once," };
    let connections = number("connections")?;
    let in_flight = count(number("in_flight")?);
    Some(format!(
        "{op}: ratio to floor {:.2} (p50 {}; raw {} {burst} {in_flight} over {connections}: {}, {}){}",
        own as f64 / raw as f64,
        time(own),
        entry.get("request")?.as_str()?,
        time(raw),
        per_second(number("ok")?, number("took_ns")?),
        operation.arrivals.unanswered_suffix(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::histogram::Samples;
    use crate::results::report::Anomalies;
    use crate::results::report::tests::full;

    #[test]
    fn ratio_needs_both_medians() {
        let mut report = full(Anomalies::default());
        let load = Load { bursts: true, ..Load::of(Request::Cas, 1, 100) };
        let mut latency = Samples::default();
        (0..46_000).for_each(|_| latency.record(Duration::from_micros(150)));
        let entry = entry(&load, &Measured { latency, took: EACH });
        report.params.insert("floor".into(), json!({ "release": entry, "renew": entry, "never": entry }));
        let line = "renew: ratio to floor 3.00 (p50 450 us; raw cas in bursts of 100 over 1: 150 us, 23,000/s); \
                    98 of 6,001 got no answer";
        assert_eq!(remarks(&report), ["release: no ratio to floor: only 0 were answered with ok", line]);
        report.params.clear();
        assert_eq!(remarks(&report), [] as [&str; 0]);
    }
}
