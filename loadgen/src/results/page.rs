//! A report as one HTML file, which needs no other file and no network. `loadgen report` renders stored reports.
//!
//! The data stands in the page as JSON, and its scripts draw it. Charts come from uPlot, an unchanged copy of its npm package.

use std::path::{Path, PathBuf};

use clap::Args;
use nodeproto::terminal::line;
use serde_json::{Value, json};

use crate::results::compare::Comparison;
use crate::results::history::History;
use crate::results::report::{FileError, Report, write_file};
use crate::support::console::{fail, say};
use crate::support::exit::Exit;

const EXAMPLES: &str = "\
Examples:
  loadgen report reports/today
  loadgen report reports/before reports/after
  loadgen report reports/*";

/// Renders the report of an earlier run as a page, two runs side by side, or the trend of each figure over more runs.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct PageArgs {
    /// The report.json of a run, or its directory; for two runs, the earlier one first.
    #[arg(value_name = "PATH", required = true, num_args = 1..)]
    paths: Vec<PathBuf>,
    /// Draws the trend also of one or two runs.
    #[arg(long)]
    trend: bool,
    /// The page to write; defaults to report.html, comparison.html or trend.html beside the last report.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

/// Runs `loadgen report`.
pub(crate) fn command(args: &PageArgs) -> Result<Exit, Exit> {
    let file = |path: &PathBuf| if path.is_dir() { path.join("report.json") } else { path.clone() };
    let paths: Vec<PathBuf> = args.paths.iter().map(file).collect();
    let runs: Result<Vec<Report>, FileError> = paths.iter().map(|path| Report::read(path)).collect();
    let runs = runs.map_err(|error| fail(Exit::Usage, error))?;
    let runs: Vec<&Report> = runs.iter().collect();
    let (name, data) = match runs.len() {
        1 if !args.trend => ("report.html", runs_data(&runs)),
        2 if !args.trend => ("comparison.html", runs_data(&runs)),
        _ => ("trend.html", json!({ "runs": [], "history": History::of(&runs) })),
    };
    let beside = || paths[paths.len() - 1].with_file_name(name);
    write_data(&args.html.clone().unwrap_or_else(beside), &data).map_err(|error| fail(Exit::Failed, error))?;
    Ok(Exit::Ok)
}

/// Writes the page of a run, and says where.
pub(crate) fn write(path: &Path, run: &Report) -> Result<(), FileError> {
    write_data(path, &runs_data(&[run]))
}

fn write_data(path: &Path, data: &Value) -> Result<(), FileError> {
    write_file(path, html(data).as_bytes())?;
    say(format_args!("page: {}", line(&path.to_string_lossy())));
    Ok(())
}

/// The data for the page of one run, or of two.
fn runs_data(runs: &[&Report]) -> Value {
    let comparison = match runs {
        [before, after] => differences(&Comparison::of(before, after)),
        _ => Value::Null,
    };
    json!({ "runs": runs.iter().map(|run| readable(run)).collect::<Vec<_>>(), "comparison": comparison })
}

fn html(data: &Value) -> String {
    let style = concat!(
        include_str!("../../../dashboards/uplot/uPlot.min.css"),
        include_str!("../../../dashboards/page.css"),
        include_str!("../../../dashboards/report/report.css")
    );
    let uplot = concat!(
        "/*\n",
        include_str!("../../../dashboards/uplot/LICENSE"),
        "\n*/\n",
        include_str!("../../../dashboards/uplot/uPlot.iife.min.js")
    );
    let script = concat!(
        include_str!("../../../dashboards/figures.js"),
        include_str!("../../../dashboards/charts.js"),
        include_str!("../../../dashboards/report/unanswered.js"),
        include_str!("../../../dashboards/report/growth.js"),
        include_str!("../../../dashboards/report/history.js"),
        include_str!("../../../dashboards/page.js")
    );
    include_str!("../../../dashboards/page.html")
        .replace("{{style}}", style)
        .replace("{{uplot}}", uplot)
        .replace("{{script}}", script)
        // No text of a report can end the element that holds it. The data comes last, because it may contain anything.
        .replace("{{data}}", &data.to_string().replace('<', "\\u003c"))
}

/// The report for a script, which has no integers of 64 bits.
fn readable(report: &Report) -> Value {
    let mut value = serde_json::to_value(report).expect("a report always serialises");
    value["seed"] = report.seed.to_string().into();
    // The page finds a step's unanswered renewals beside its latencies.
    let evidence = report.params.get("evidence").and_then(Value::as_array).into_iter().flatten();
    let steps = value.pointer_mut("/params/sizing/steps").and_then(Value::as_array_mut).into_iter().flatten();
    for (step, evidence) in steps.filter_map(Value::as_object_mut).zip(evidence) {
        step.insert("renew_unanswered".to_owned(), evidence["renew_unanswered"].clone());
    }
    // The page does not draw these results, and would list them among the settings.
    if let Some(params) = value["params"].as_object_mut() {
        params.retain(|name, _| !["traffic", "resizes", "log_events", "evidence"].contains(&name.as_str()));
    }
    value
}

fn differences(comparison: &Comparison) -> Value {
    let row = |row: &crate::results::compare::Row| {
        json!({
            "of": row.of, "figure": row.figure, "before": row.before.text, "after": row.after.text,
            "ratio": row.ratio.map(|[ratio, ..]| ratio), "finding": row.finding.name(),
        })
    };
    json!({ "only_advice": comparison.only_advice, "rows": comparison.rows.iter().map(row).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::report::Anomalies;
    use crate::results::report::tests::full;

    #[test]
    fn results_of_a_search_are_not_among_the_settings() {
        let mut report = full(Anomalies::default());
        let settings = json!(report.params);
        report
            .params
            .extend(["traffic", "resizes", "log_events", "evidence"].map(|result| (result.to_owned(), json!([1]))));
        assert_eq!(readable(&report)["params"], settings);
    }

    #[test]
    fn data_cannot_end_its_element_and_keeps_a_long_seed() {
        let mut report = full(Anomalies::default());
        report.seed = u64::MAX;
        report.command.push("</script><b>{{script}}".to_owned());
        let html = html(&runs_data(&[&report]));
        assert_eq!(html.matches("</script>").count(), 3, "of the library, the data and the page");
        let data = html.split(r#"id="data">"#).nth(1).unwrap().split("</script>").next().unwrap();
        let data: Value = serde_json::from_str(data).unwrap();
        assert_eq!(data["runs"][0]["seed"], "18446744073709551615");
        assert_eq!(data["runs"][0]["command"][6], "</script><b>{{script}}");
        assert!(html.contains("Leon Sorokin"), "the licence of uPlot");
    }

    #[test]
    fn report_is_rendered_beside_its_file_alone_in_a_pair_and_as_a_trend() {
        let dir = tempfile::tempdir().unwrap();
        let [before, after] = ["before", "after"].map(|name| dir.path().join(name));
        for dir in [&before, &after] {
            full(Anomalies::default()).write(dir).unwrap();
        }
        command(&PageArgs { paths: vec![after.join("report.json")], trend: false, html: None }).unwrap();
        command(&PageArgs { paths: vec![before.clone(), after.clone()], trend: false, html: None }).unwrap();
        assert!(after.join("report.html").exists() && !before.join("report.html").exists());
        let pair = std::fs::read_to_string(after.join("comparison.html")).unwrap();
        assert!(pair.contains(r#""figure":"p50""#), "the figures of both are compared");
        for (paths, trend) in [(vec![after.clone(), after.clone(), before], false), (vec![after], true)] {
            let page = paths[paths.len() - 1].join("trend.html");
            command(&PageArgs { paths, trend, html: None }).unwrap();
            assert!(std::fs::read_to_string(page).unwrap().contains(r#""name":"renew p50""#));
        }
        let missing = PageArgs { paths: vec![dir.path().join("none")], trend: false, html: None };
        assert_eq!(command(&missing), Err(Exit::Usage));
    }
}
