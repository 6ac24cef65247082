//! Checks whether two runs used the same parameters in the same environment.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::results::report::{Report, Verdict};
use crate::support::units::{percent, plural, time};

/// What may differ between two runs of one workload: the commit, and the results of any scenario among the parameters. Every other
/// parameter is a setting of the run.
const CAME_TO: &str = "git_commit schedule_digest floor claims_settled seats_held_at_end copies_differing listings charges \
    figures ratios checks sizing cells nodes_cpu_percent brought_up logs traffic resizes log_events range evidence \
    round_trip_measured";

/// Allowed difference in CPU use by other processes, in hundredths of a core. Brokers that wait for a core are slow in any build.
const OTHER_WORK: f64 = 20.0;

/// When other processes use more than this share of all cores, broker latency is mostly chance.
const CROWDED: f64 = 0.25;

/// How many faults may have changed the figures. `loadgen size` kills a broker only after it has measured them.
pub(crate) fn faults(report: &Report) -> u64 {
    let is_size = report.params.contains_key("sizing");
    report.faults.iter().filter(|fault| !is_size || fault.kind != "kill").count() as u64
}

/// Reasons why a difference between the figures may not come from the build.
pub(super) fn differing(before: &Report, after: &Report) -> Vec<String> {
    let mut all = differing_settings(before, after);
    // A search reports latencies at the size that it found, so both runs need the same size.
    let seats = [before, after].map(|report| report.params.get("sizing").and_then(|sizing| sizing.get("seats")));
    all.extend(difference("seats that held", seats));
    let was = before.own.other_cpu_percent;
    let is = after.own.other_cpu_percent;
    let alike = match (was, is) {
        (Some(was), Some(is)) => (was - is).abs() <= OTHER_WORK,
        (None, None) => true,
        _ => false,
    };
    if !alike {
        let shown = |value: Option<f64>| value.map_or_else(|| "unknown".to_owned(), |value| format!("{value:.1} %"));
        let of_a_core = if was.is_some() { " of a core" } else { "" };
        all.push(format!("other work on the machine: {}{of_a_core} before, {} after", shown(was), shown(is)));
    }
    for (which, report) in [("earlier", before), ("later", after)] {
        all.extend(disturbances(report).into_iter().map(|what| format!("the {which} run {what}")));
    }
    if before.findings.verdict == Verdict::Failed {
        all.push("the earlier run failed: it is no measure of another".to_owned());
    }
    all
}

/// The differences in the parameters, the seed and the environment.
pub(crate) fn differing_settings(before: &Report, after: &Report) -> Vec<String> {
    let settings = |report: &Report| {
        let environment = serde_json::to_value(&report.environment).expect("a report always serialises");
        let all = environment.as_object().cloned().unwrap_or_default().into_iter().chain(report.params.clone());
        let all = all.chain([("seed".to_owned(), report.seed.into())]);
        all.filter(|(name, _)| CAME_TO.split(' ').all(|result| result != name)).collect::<BTreeMap<String, Value>>()
    };
    let [was, is] = [before, after].map(settings);
    let names: BTreeSet<&String> = was.keys().chain(is.keys()).collect();
    names.into_iter().filter_map(|name| difference(name, [was.get(name), is.get(name)])).collect()
}

fn difference(what: &str, values: [Option<&Value>; 2]) -> Option<String> {
    let [was, is] = values.map(|value| match value {
        None | Some(Value::Null) => "unknown".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
    });
    (was != is).then(|| format!("{what}: {was} before, {is} after"))
}

/// The CPU of other work, if it took too much of the machine.
pub(crate) fn crowding(report: &Report) -> Option<f64> {
    let most = report.environment.cores? as f64 * 100.0 * CROWDED;
    report.own.other_cpu_percent.filter(|other| *other > most)
}

/// What has changed the figures of one run. Each reads on from "the run".
pub(crate) fn disturbances(report: &Report) -> Vec<String> {
    let stalls = &report.own.stalls;
    let crowded = crowding(report);
    let all = [
        (report.interrupted, "was interrupted".to_owned()),
        (report.duration_ns == 0, "measured nothing".to_owned()),
        (faults(report) > 0, format!("had {}", plural(faults(report), "fault", "faults"))),
        (
            crowded.is_some(),
            format!("shared its machine with work that took {} of a core", percent(crowded.unwrap_or_default())),
        ),
        (stalls.count > 0, format!("stood still itself for {}, which is in its latencies", time(stalls.total_ns))),
    ];
    all.into_iter().filter_map(|(is_so, what)| is_so.then_some(what)).collect()
}
