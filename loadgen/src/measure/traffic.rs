//! Counts the requests and bytes of real nodes in each phase of a run, by bucket and kind.
//!
//! The generator's own connection counts apart. Uses [`engine::jetstream::BucketTraffic`]. Tests: `loadgen/tests/scenarios/size.rs`.

use std::collections::BTreeMap;

use engine::jetstream::Jetstream;
use parking_lot::Mutex;
use serde::Serialize;

/// Whose connection it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(not(feature = "rollout"), expect(dead_code, reason = "only real nodes are counted"))]
pub(crate) enum Source {
    Nodes,
    Generator,
}

/// Requests, replies, bytes sent and bytes received, by source, bucket and kind.
type Sums = BTreeMap<(Source, String, String), [u64; 4]>;

/// One row of `params.traffic` in the report.
#[derive(Serialize)]
pub(crate) struct Row {
    /// The index in the report's `phases`.
    phase: usize,
    source: Source,
    bucket: String,
    kind: String,
    requests: u64,
    replies: u64,
    bytes_out: u64,
    bytes_in: u64,
}

/// The traffic of a run.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<State>);

#[derive(Default)]
struct State {
    connections: Vec<(Source, Jetstream)>,
    /// The sums of the connections that are no longer watched.
    ended: Sums,
    /// The sums at the start of each phase.
    starts: Vec<Sums>,
}

impl State {
    fn sums(&self) -> Sums {
        let mut sums = self.ended.clone();
        for (source, connection) in &self.connections {
            for row in connection.traffic() {
                let sum = sums.entry((*source, row.bucket, format!("{:?}", row.kind))).or_default();
                let counts = [row.requests, row.replies, row.bytes_out, row.bytes_in];
                *sum = std::array::from_fn(|n| sum[n] + counts[n]);
            }
        }
        sums
    }
}

impl Traffic {
    /// Counts these connections in place of the earlier ones. What they have exchanged so far counts for the current phase.
    #[cfg(feature = "rollout")]
    pub(crate) fn watch(&self, connections: Vec<(Source, Jetstream)>) {
        let mut state = self.0.lock();
        state.ended = state.sums();
        state.connections = connections;
    }

    pub(crate) fn enter_phase(&self) {
        let mut state = self.0.lock();
        let sums = state.sums();
        state.starts.push(sums);
    }

    pub(crate) fn rows(&self) -> Vec<Row> {
        let state = self.0.lock();
        let now = state.sums();
        let mut rows = Vec::new();
        for (phase, start) in state.starts.iter().enumerate() {
            for (key, end) in state.starts.get(phase + 1).unwrap_or(&now) {
                let start = start.get(key).copied().unwrap_or_default();
                let [requests, replies, bytes_out, bytes_in] = std::array::from_fn(|n| end[n] - start[n]);
                if requests + replies > 0 {
                    let (source, bucket, kind) = key.clone();
                    rows.push(Row { phase, source, bucket, kind, requests, replies, bytes_out, bytes_in });
                }
            }
        }
        rows
    }
}
