//! `--round-trip`: the network between the brokers of a run, and the round trip that it really has under the load.
//!
//! Uses [`testbed::network`]. Tests: `loadgen/tests/scenarios/fleet.rs`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use engine::tasks::Task;
use parking_lot::Mutex;
use serde_json::{Value, json};
use testbed::Network;

use crate::measure::histogram::nanos;
use crate::results::report::Report;
use crate::support::duration;
use crate::support::units::time;

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Distance {
    pub(super) network: Network,
    asked: Duration,
    measured: Arc<Mutex<hdrhistogram::Histogram<u64>>>,
    _probing: Task<io::Result<()>>,
}

impl Distance {
    pub(super) async fn start(env: Env, asked: Duration) -> io::Result<Distance> {
        let network = Network::new(&env)?;
        network.set_round_trip(asked);
        let measured = Arc::new(Mutex::new(hdrhistogram::Histogram::new(3).map_err(io::Error::other)?));
        let probed = network.clone();
        let samples = measured.clone();
        let mut probe = network.spawn(async move { probed.probe().await }).join().await?;
        let probing = network.spawn(async move {
            loop {
                let took = probe.round_trip().await?;
                samples.lock().record(nanos(took)).map_err(io::Error::other)?;
                env.sleep(PROBE_INTERVAL).await;
            }
        });
        Ok(Distance { network, asked, measured, _probing: probing })
    }

    /// The entries for the report's `params`.
    pub(super) fn params(&self) -> [(&'static str, Value); 2] {
        let all = self.measured.lock();
        let [p50, p99] = [0.5, 0.99].map(|quantile| (!all.is_empty()).then(|| all.value_at_quantile(quantile)));
        let measured = json!({"samples": all.len(), "p50_ns": p50, "p99_ns": p99});
        [("round_trip", duration::format(self.asked).into()), ("round_trip_measured", measured)]
    }
}

pub(super) fn remark(report: &Report) -> Option<String> {
    let asked = report.params.get("round_trip")?.as_str()?;
    let measured = report.params.get("round_trip_measured")?;
    let [p50, p99] = [measured["p50_ns"].as_u64()?, measured["p99_ns"].as_u64()?].map(time);
    Some(format!("round trip between brokers: {asked} asked, measured p50 {p50}, p99 {p99}\n"))
}
