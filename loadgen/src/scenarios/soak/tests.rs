use engine::env::Env;
use serde_json::json;

use super::*;
use crate::cli::tests::parse;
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

#[tokio::test]
async fn every_series_is_judged_from_the_end_of_the_warm_up_and_the_silent_fail() {
    let env = Env::seeded(1);
    let soak = soak(&env);
    let origin = soak.run.recorder.origin();
    soak.expect(["n1", "n2"].into_iter());
    for second in 0..100_u32 {
        for (own, what, _) in LIMITS {
            let (owner, value) = match own {
                // It grows during the warm-up and then stays constant.
                true => (GENERATOR, f64::from(second.min(40)) * 1e9),
                false => ("n1", if what == "consumers" { f64::from(second) } else { 7.0 }),
            };
            soak.point(owner, what, origin + S * second, value);
        }
    }
    let trends = soak.trends(origin + S * 40, origin + S * 100);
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

#[tokio::test]
async fn a_long_soak_keeps_its_ends() {
    let soak = soak(&Env::seeded(1));
    let origin = soak.run.recorder.origin();
    soak.expect(std::iter::empty());
    (0..20_000).for_each(|second| soak.point(GENERATOR, "tasks", origin + S * second, 5.0));
    let all = soak.trends(origin, origin + S * 20_000);
    let tasks = all.iter().find(|trend| trend.series == "generator tasks").unwrap();
    assert!(tasks.points < 4097 && tasks.watched_ns > 19_000_000_000_000, "{tasks:?}");
}
