//! The table, the page and the recorder.

mod reference;
mod store;

use std::collections::BTreeSet;
use std::time::Duration;

use nodeproto::posture::track::{Event, Tracker};
use nodeproto::posture::{Posture, Timing};

use super::*;

fn all() -> impl Iterator<Item = &'static Metric> {
    [node::ALL, fleet::ALL, store::ALL].into_iter().flatten().copied()
}

fn samples(page: Page, name: &str) -> Vec<String> {
    page.render().lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect()
}

/// Records with a recorder of its own, and returns the page.
fn recorded(record: impl FnOnce()) -> Page {
    let (recorder, mut page) = (recorder::builder().build_recorder(), Page::default());
    ::metrics::with_local_recorder(&recorder, || {
        recorder::register();
        record();
    });
    page.append(&recorder.handle().render());
    page
}

#[test]
fn rows_follow_the_conventions_of_prometheus() {
    let mut names = BTreeSet::new();
    for Metric { name, help, kind, labels, absent, .. } in all() {
        assert!(name.starts_with("crewlet_") && names.insert(name), "{name}");
        assert_eq!(name.ends_with("_total"), matches!(kind, Kind::Counter), "{name}");
        assert!(help.ends_with('.') && !help.contains(['\n', '\\', '|']), "{name}");
        assert!(absent.is_none() || matches!(kind, Kind::Gauge), "{name} begins at 0");
        assert!(labels.iter().all(|label| !(label.values)().is_empty()) || *name == "crewlet_build_info", "{name}");
    }
}

#[test]
fn counter_begins_at_0_in_each_series() {
    let applies = |page| BTreeSet::from_iter(samples(page, "crewlet_config_applies"));
    let sample = |result: &str, count: u8| format!("crewlet_config_applies_total{{result=\"{result}\"}} {count}");
    assert_eq!(applies(recorded(|| ())), [sample("error", 0), sample("ok", 0)].into());
    assert_eq!(applies(recorded(|| node::APPLIES.add(&["ok"], 2))), [sample("error", 0), sample("ok", 2)].into());
}

#[test]
fn histogram_has_the_same_series_before_and_after_its_first_value() {
    let series = |page| -> Vec<String> {
        samples(page, "crewlet_turn_seconds").iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
    };
    let before = series(recorded(|| ()));
    assert_eq!(before, series(recorded(|| node::TURN_SECONDS.observe(2.0))));
    for bound in ["0.1", "0.165", "60", "3600", "+Inf"] {
        assert!(before.contains(&format!("crewlet_turn_seconds_bucket{{le=\"{bound}\"}}")), "{bound}");
    }
}

/// Computes a quantile from the page, as Prometheus's `histogram_quantile` does.
fn quantile(page: Page, metric: &Metric, share: f64) -> f64 {
    let bucket = |line: &String| {
        let (bound, count) = line.split_once("le=\"").unwrap().1.split_once("\"} ").unwrap();
        (bound.parse::<f64>().unwrap(), count.parse::<f64>().unwrap())
    };
    let buckets: Vec<_> = samples(page, &format!("{}_bucket", metric.name)).iter().map(bucket).collect();
    let rank = share * buckets.last().unwrap().1;
    let found = buckets.iter().position(|(_, count)| *count >= rank).unwrap();
    let ((low, below), (high, within)) = (buckets[found - 1], buckets[found]);
    low + (high - low) * (rank - below) / (within - below)
}

#[test]
fn quantile_is_off_by_less_than_a_tenth() {
    let converges = [0.003, 0.048, 11.0, 0.1001, 420.0].map(|seconds| (&node::CONVERGE_SECONDS, seconds));
    let turns = [0.25, 11.0, 60.01, 754.0, 3500.0].map(|seconds| (&node::TURN_SECONDS, seconds));
    for (metric, seconds) in converges.into_iter().chain(turns) {
        for share in [0.01, 0.5, 0.99] {
            let read = quantile(recorded(|| metric.observe(seconds)), metric, share);
            assert!((read / seconds - 1.0).abs() < 0.1, "{}: {seconds} s is read as {read} s", metric.name);
        }
    }
    assert!(buckets::between(0.001, 3600.0).windows(2).all(|pair| pair[0] < pair[1] && pair[1] / pair[0] < 1.100_001));
}

#[test]
fn gauge_is_absent_when_it_is_unknown_or_its_source_has_ended() {
    let (sources, held) = (Sources::default(), "crewlet_seats_held");
    let scrape = || {
        let mut page = recorded(|| ());
        sources.read(&mut page);
        page
    };
    let _unknown = sources.add(|page| page.set_known(&node::SEATS_HELD, &[], None));
    let _not_a_number = sources.add(|page| page.set(&node::SEATS_HELD, &[], f64::NAN));
    let shown = sources.add(|page| page.set(&node::SEATS_HELD, &[], 3.0));
    assert_eq!(samples(scrape(), held), ["crewlet_seats_held 3"]);
    drop(shown);
    assert!(!scrape().render().contains(held));
}

#[test]
fn page_has_the_help_and_type_of_a_gauge_and_no_empty_line() {
    let mut page = recorded(|| ());
    page.set(&node::BUILD_INFO, &["n1", "1"], 1.0);
    let text = page.render();
    let lines: Vec<_> = text.lines().take(3).collect();
    let help = format!("# HELP crewlet_build_info {}", node::BUILD_INFO.help);
    assert_eq!(lines, [&*help, "# TYPE crewlet_build_info gauge", r#"crewlet_build_info{node="n1",version="1"} 1"#]);
    assert!(!text.contains("\n\n"), "{text}");
}

#[test]
fn posture_and_target_are_absent_without_the_pointer() {
    let mut tracker = Tracker::new("n1", Timing::default());
    let mut after = |events: Vec<Event>, is_connected| {
        events.into_iter().for_each(|event| tracker.note(event, Duration::ZERO));
        let (mut decision, mut page) = (tracker.decide(Duration::ZERO), Page::default());
        if decision.evidence.applied == Some(9) {
            decision.posture = Posture::Stuck;
        }
        node::of_decision(&decision, is_connected, |metric, labels, value| page.set_known(metric, labels, value));
        let text = page.render();
        let names =
            ["crewlet_posture", "crewlet_config_epoch", "crewlet_config_target_epoch", "crewlet_config_apply_failed"];
        let lines = names.iter().flat_map(|name| text.lines().filter(move |line| line.starts_with(name)));
        let shown = lines.filter(|line| !line.ends_with("} 0")).collect::<Vec<_>>().join(", ");
        shown.replace("crewlet_config_", "").replace("crewlet_posture{posture=\"", "").replace("\"} 1", "")
    };
    assert_eq!(after(vec![], true), "epoch 0");
    assert_eq!(after(vec![Event::Pointer(None)], true), "serve, epoch 0, target_epoch 0, apply_failed 0");
    let failed = Event::Failed { epoch: 5, error: "bad".to_owned() };
    assert_eq!(after(vec![Event::Applied(4), failed], true), "epoch 4, target_epoch 5, apply_failed 1");
    assert_eq!(after(vec![Event::Reports(Vec::new())], true), "isolated, epoch 4, target_epoch 5, apply_failed 1");
    assert_eq!(after(vec![Event::Applied(5)], true), "serve, epoch 5, target_epoch 5, apply_failed 0");
    assert_eq!(after(vec![], false), "epoch 5");
    assert_eq!(after(vec![Event::PointerUnknown], true), "epoch 5");
    assert_eq!(after(vec![Event::Applied(9), Event::PointerUnknown], true), "stuck, epoch 9");
}

/// Runs itself again in a process of its own, whose memory no other test changes.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow: observes a million values"]
fn histogram_without_a_scrape_does_not_grow() {
    const NAME: &str = "observe::metrics::tests::histogram_without_a_scrape_does_not_grow";
    if std::env::var_os("TEST_ALONE").is_none() {
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        let output = alone.args(["--ignored", "--exact", NAME]).env("TEST_ALONE", "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        return;
    }
    let handle = install();
    let kilobytes_after = |values: usize| {
        (0..values).for_each(|_| node::TURN_SECONDS.observe(0.05));
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
    };
    let (before, after) = (kilobytes_after(100_000), kilobytes_after(900_000));
    // The values alone have 7,200 kB.
    assert!(after < before + 1000, "{before} kB grew to {after} kB");
    assert!(handle.render().contains("crewlet_turn_seconds_count 1000000\n"));
}
