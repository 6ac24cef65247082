//! The metrics of this process, in Prometheus's text format.
//!
//! No metric has a label for each seat, so the page does not grow with the company. Uses [`metrics`]. Tests: in this file.

use std::sync::OnceLock;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

/// Renders the metrics.
pub type Render = Box<dyn Fn() -> String + Send + Sync>;

/// The shortest time that a histogram tells apart, and the longest, in seconds.
const TIMES: (f64, f64) = (40e-6, 60.0);

/// The next bucket is this much larger. A quantile is then off by less than a tenth.
const STEP: f64 = 1.19;

/// Collects the metrics of this process from now on, and renders them. `None` when another program's recorder is installed.
pub fn install() -> Option<Render> {
    static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
    let installed = HANDLE.get_or_init(|| {
        let builder =
            PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &buckets());
        let handle = builder.ok()?.install_recorder().ok()?;
        metrics::describe_histogram!(
            "crewlet_config_converge_seconds",
            "From an activation to its apply on this node."
        );
        metrics::describe_counter!("crewlet_config_applies_total", "Applies of this node, by their result.");
        metrics::describe_gauge!("crewlet_config_epoch", "The epoch that this node serves.");
        metrics::describe_gauge!(
            "crewlet_config_target_epoch",
            "The epoch of the fleet's current revision. NaN while it is unknown."
        );
        metrics::describe_gauge!("crewlet_posture", "1 for the posture that this node has, and 0 for the others.");
        metrics::describe_gauge!("crewlet_faults", "Faults that this node knows of, by their kind.");
        metrics::describe_counter!("crewlet_turns_total", "Turns of this node, by their outcome.");
        metrics::describe_counter!("crewlet_turn_tokens_total", "Tokens that this node's turns have spent.");
        metrics::describe_histogram!("crewlet_turn_seconds", "The length of a turn that called a provider.");
        metrics::describe_gauge!("crewlet_seats_waiting", "Seats of this node whose deliveries wait, by the reason.");
        metrics::describe_counter!(
            "crewlet_intake_refused_total",
            "Messages and webhooks that this node refused, by the reason."
        );
        Some(handle)
    });
    let handle = installed.clone()?;
    Some(Box::new(move || {
        handle.run_upkeep();
        handle.render()
    }))
}

fn buckets() -> Vec<f64> {
    let (shortest, longest) = TIMES;
    std::iter::successors(Some(shortest), |bucket| Some(bucket * STEP))
        .take_while(|bucket| *bucket <= longest * STEP)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A quantile equals a bucket's edge at worst, so an edge has to be near every time.
    #[test]
    fn every_time_is_near_a_bucket() {
        let buckets = buckets();
        for seconds in [0.003, 0.048, 11.0] {
            let above = buckets.iter().copied().find(|bucket| *bucket >= seconds).expect("a bucket above it");
            let middle = above / STEP.sqrt();
            assert!((middle / seconds - 1.0).abs() < 0.1, "{seconds} s is read as {middle} s");
        }
        assert!(buckets.len() < 100 && buckets.last() >= Some(&TIMES.1));
    }
}
