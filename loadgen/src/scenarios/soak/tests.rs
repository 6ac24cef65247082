use engine::env::Env;
use serde_json::json;

use super::*;
use crate::cli::tests::{parse, senseless};
use crate::results::report::Anomalies;
use crate::results::report::tests::full;
use crate::results::trend::Finding;

const S: Duration = Duration::from_secs(1);

fn soak(env: &Env) -> Soak {
    Soak::new(parse("--warmup 30s --claimers 4").unwrap(), crate::harness::run::tests::run(env, &Soak::ops(), S * 90))
}

#[tokio::test]
async fn claims_come_once_a_second() {
    let soak = soak(&Env::seeded(1));
    assert_eq!(soak.claims, 4 * 120);
}

#[test]
fn a_stream_whose_copies_differ_has_a_line() {
    let mut report = full(Anomalies { copies_differ: 1, ..Anomalies::default() });
    assert_eq!(Soak::remarks(&report), [] as [&str; 0]);
    report.params.insert(DIFFERING.to_owned(), json!(["A KV_run_leases: n1 with 5 messages; n2 with 4 messages"]));
    assert_eq!(Soak::remarks(&report), ["copies differ: A KV_run_leases: n1 with 5 messages; n2 with 4 messages"]);
}

/// The trends of 100 seconds after a warm-up of 40. `value` gives the point of a series in a second.
fn trends(owners: &[(&str, &[Watched])], value: impl Fn(&str, &str, u32) -> Option<f64>) -> Vec<Trend> {
    let origin = Env::seeded(1).now();
    let series = AllSeries::new(origin);
    for (owner, kinds) in owners {
        series.expect(owner, kinds);
        for (kind, second) in kinds.iter().flat_map(|kind| (0..=140).map(move |second| (kind, second))) {
            if let Some(value) = value(owner, kind.name, second) {
                series.point(owner, *kind, origin + S * second, value);
            }
        }
    }
    series.trends(origin + S * 40, origin + S * 141)
}

#[test]
fn every_series_is_judged_from_the_end_of_the_warm_up_and_the_silent_fail() {
    let owners: [(&str, &[Watched]); 3] = [(GENERATOR, &OF_GENERATOR), ("n1", &OF_OWN_BROKER), ("n2", &OF_OWN_BROKER)];
    let trends = trends(&owners, |owner, name, second| match (owner, name) {
        // It grows during the warm-up and then stays constant.
        (GENERATOR, _) => Some(f64::from(second.min(40)) * 1e9),
        ("n1", "consumers") => Some(f64::from(second)),
        ("n1", _) => Some(7.0),
        _ => None,
    });
    assert_eq!(trends.len(), 4 + 2 * 6);
    for trend in &trends {
        let expected = match trend.series.as_str() {
            "n1 consumers" => Finding::Rising,
            name if name.starts_with("n2 ") => Finding::Unmeasured,
            _ => Finding::Flat,
        };
        assert_eq!((trend.finding, trend.fails()), (expected, expected != Finding::Flat), "{trend:?}");
    }
}

#[test]
fn summary_states_what_grew_and_by_how_much() {
    let trends = trends(&[("n1", &OF_OWN_BROKER)], |_, name, second| match name {
        "memory" => Some(f64::from(second) * 120e3),
        "consumers" => Some(f64::from(second)),
        "subscriptions" => None,
        _ => Some(7.0),
    });
    let expected = [
        "growth: 1 series rising, 1 unmeasured, 0 undecided, 4 flat; a trend needs 30 points, one a second, over half of the run",
        "n1 consumers: RISING: grew by 100 in 1m40s, of 4 allowed",
        "n1 subscriptions: UNMEASURED: 0 points in 0s",
        "n1 memory: flat: grew by 12.0 MB in 1m40s, of 48.0 MB allowed",
    ];
    assert_eq!(series::remarks(&trends), expected);
}

#[test]
fn cpu_may_grow_by_a_share_of_its_level() {
    let owners: [(&str, &[Watched]); 2] = [("small", &[limits::CPU]), ("large", &[limits::CPU])];
    let trends = trends(&owners, |owner, _, second| {
        let level = if owner == "small" { 10e6 } else { 500e6 };
        Some(level + f64::from(second) * 100e3)
    });
    assert_eq!(Vec::from_iter(trends.iter().map(|trend| trend.finding)), [Finding::Rising, Finding::Flat]);
}

#[test]
fn soak_of_a_day_has_points_evenly_from_its_warm_up_on() {
    let origin = Env::seeded(1).now();
    let series = AllSeries::new(origin);
    series.expect(GENERATOR, &[TASKS]);
    (0..86_400).for_each(|second| series.point(GENERATOR, TASKS, origin + S * second, 5.0));
    let between = |from: u32, to: u32| series.trends(origin + S * from, origin + S * to).remove(0);
    let whole = between(300, 86_400);
    assert!(whole.finding == Finding::Flat && whole.points <= 4096, "{whole:?}");
    assert_eq!(between(0, 43_200).points, between(43_200, 86_400).points);
}

#[test]
fn flags_of_the_other_load_are_refused() {
    senseless::<SoakArgs>(&[
        ("--real-nodes --nodes 5", "--nodes", "cannot be used with"),
        ("--real-nodes --url nats://127.0.0.1", "--url", "cannot be used with"),
        ("--real-nodes --creds x.creds", "--creds", "cannot be used with"),
        #[cfg(feature = "rollout")]
        ("--rate 5/s", "--real-nodes", "required"),
    ]);
}
