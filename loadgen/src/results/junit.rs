//! A run as JUnit XML, which CI systems show as test results: a case for each service level and each check.
//!
//! Uses the crate `quick-xml`. Tests: in this file, and with another reader in `tests/measuring`.

use std::io;
use std::path::Path;

use nodeproto::terminal;
use quick_xml::Writer;
use quick_xml::events::{BytesDecl, BytesText, Event};
use serde_json::Value;

use crate::results::compare::Comparison;
use crate::results::report::{FileError, Report, write_file};
use crate::results::trend::Trend;
use crate::results::{slo, table};
use crate::support::exit::Exit;
use crate::support::units::plural;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Passed,
    Failed,
    Skipped,
}

impl Status {
    fn failed_if(has_failed: bool) -> Status {
        if has_failed { Status::Failed } else { Status::Passed }
    }
}

struct Case {
    group: &'static str,
    name: String,
    status: Status,
    /// What was found. Its first line is the message of a failure.
    text: String,
}

/// Writes the results of a run that ends with `exit`. `comparison` is given if a regression fails the run.
pub(crate) fn write(
    path: &Path,
    report: &Report,
    comparison: Option<&Comparison>,
    exit: Exit,
) -> Result<(), FileError> {
    let xml = encode(report, &cases(report, comparison, exit)).expect("a write to memory does not fail");
    write_file(path, &xml)
}

fn cases(report: &Report, comparison: Option<&Comparison>, exit: Exit) -> Vec<Case> {
    // With this case, the file fails whenever the run does: also after an interruption, or for a size that does not fit.
    let mut verdict = format!("exit status {}: {}", exit as u8, table::verdict(report));
    if let Some(sentence) = report.params.get("sizing").and_then(|sizing| sizing["sentence"].as_str()) {
        verdict = format!("{verdict}. {}", sentence.replace("**", ""));
    }
    let status = Status::failed_if(exit != Exit::Ok);
    let mut cases = vec![Case { group: "run", name: "exit status".to_owned(), status, text: verdict }];

    cases.extend(report.slos.iter().map(|judged| Case {
        group: "service_levels",
        name: judged.slo.clone(),
        status: Status::failed_if(!judged.met),
        text: slo::result_line(judged, &report.measurements),
    }));
    cases.extend(report.findings.anomalies.each().into_iter().map(|(name, times)| Case {
        group: "anomalies",
        text: format!("{name}: found {}", plural(times, "time", "times")),
        name,
        status: Status::failed_if(times > 0),
    }));
    cases.extend(report.params.get("checks").and_then(Value::as_array).into_iter().flatten().map(check_case));
    cases.extend(report.trends.iter().map(trend_case));
    cases.extend(comparison.map(|comparison| Case {
        group: "baseline",
        name: "nothing is worse".to_owned(),
        status: match comparison.exit() {
            Exit::Unavailable => Status::Skipped,
            exit => Status::failed_if(exit != Exit::Ok),
        },
        text: comparison.render(),
    }));
    cases
}

/// A check of a load on real nodes. One without evidence has proved nothing.
fn check_case(check: &Value) -> Case {
    let status = match check {
        _ if check["wrong"] != 0 => Status::Failed,
        _ if check["evidence"] == 0 => Status::Skipped,
        _ => Status::Passed,
    };
    let wrong_answers = check["cases"].as_array().into_iter().flatten();
    let lines: Vec<&str> = [&check["detail"]].into_iter().chain(wrong_answers).filter_map(Value::as_str).collect();
    Case {
        group: "checks",
        name: check["name"].as_str().unwrap_or_default().to_owned(),
        status,
        text: lines.join("\n"),
    }
}

fn trend_case(trend: &Trend) -> Case {
    Case {
        group: "growth",
        name: trend.series.clone(),
        status: Status::failed_if(trend.fails()),
        text: trend.to_string(),
    }
}

fn encode(report: &Report, cases: &[Case]) -> io::Result<Vec<u8>> {
    let suite = format!("loadgen.{}", report.params.get("scenario").and_then(Value::as_str).unwrap_or("run"));
    let number_of = |status| cases.iter().filter(|case| case.status == status).count().to_string();
    let totals = [
        ("name", suite.clone()),
        ("tests", cases.len().to_string()),
        ("failures", number_of(Status::Failed)),
        ("errors", "0".to_owned()),
        ("time", format!("{:.3}", report.duration_ns as f64 / 1e9)),
    ];
    let totals = || totals.iter().map(|(name, value)| (*name, value.as_str()));
    let skipped = number_of(Status::Skipped);
    // The format has no time zone. This is UTC.
    let timestamp = report.started_at.strftime("%Y-%m-%dT%H:%M:%S").to_string();

    let mut xml = Writer::new_with_indent(Vec::new(), ' ', 2);
    xml.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)))?;
    xml.create_element("testsuites").with_attributes(totals()).write_inner_content(|xml| {
        let attributes = totals().chain([("skipped", skipped.as_str()), ("timestamp", timestamp.as_str())]);
        let element = xml.create_element("testsuite").with_attributes(attributes);
        element.write_inner_content(|xml| cases.iter().try_for_each(|case| write_case(xml, &suite, case))).map(drop)
    })?;
    let mut text = xml.into_inner();
    text.push(b'\n');
    Ok(text)
}

fn write_case(xml: &mut Writer<Vec<u8>>, suite: &str, case: &Case) -> io::Result<()> {
    let class = format!("{suite}.{}", case.group);
    let name = allowed(&case.name);
    let text = allowed(&case.text);
    let message = ("message", text.lines().next().unwrap_or_default());
    let element = xml.create_element("testcase").with_attributes([("classname", &*class), ("name", &*name)]);
    let written = element.write_inner_content(|xml| {
        let result = match case.status {
            Status::Passed => xml.create_element("system-out"),
            Status::Failed => xml.create_element("failure").with_attribute(message),
            Status::Skipped => xml.create_element("skipped").with_attribute(message),
        };
        result.write_text_content(BytesText::new(&text)).map(drop)
    });
    written.map(drop)
}

/// XML has no escape for most control characters, nor for the last two code points of the basic plane.
fn allowed(text: &str) -> String {
    terminal::lines(text).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::results::report::Anomalies;
    use crate::results::report::tests::full;
    use crate::results::slo::Slo;

    fn report() -> Report {
        let mut report = full(Anomalies { double_holders: 2, ..Anomalies::default() });
        let levels = ["renew.p99<1s", "renew.all.p99<1s"].map(|slo| slo.parse::<Slo>().unwrap());
        report.slos = levels.iter().map(|slo| slo.judge(&report.measurements)).collect();
        let checks = json!([
            {"name": "lost", "wrong": 1, "detail": "a <b> & \"c\"\u{1b}\u{ffff}", "cases": ["message 7 ]]>"]},
            {"name": "probes", "wrong": 0, "evidence": 0, "detail": "no fault lasted a minute"},
            {"name": "spend", "wrong": 0, "detail": "exact"},
        ]);
        report.params.insert("checks".to_owned(), checks);
        report
    }

    #[test]
    fn each_level_and_check_is_a_case_with_its_result() {
        let report = report();
        let cases = cases(&report, Some(&Comparison::of(&report, &report)), Exit::Failed);
        let with = |status| Vec::from_iter(cases.iter().filter(|case| case.status == status).map(|case| &*case.name));
        assert_eq!(with(Status::Failed), ["exit status", "renew.all.p99<1s", "double_holders", "lost"]);
        assert_eq!(with(Status::Skipped), ["probes", "nothing is worse"]);
        for name in ["renew.p99<1s", "epochs_reused", "spend"] {
            assert!(with(Status::Passed).contains(&name), "{name}");
        }
    }

    #[test]
    fn interrupted_run_fails_although_no_check_does() {
        let cases = cases(&full(Anomalies::default()), None, Exit::Interrupted);
        let failed = Vec::from_iter(cases.iter().filter(|case| case.status == Status::Failed).map(|case| &*case.text));
        assert_eq!(failed, ["exit status 130: verdict: ok, but 98 of 6,051 operations got no answer"]);
    }

    #[test]
    fn message_is_escaped_and_has_no_forbidden_character() {
        let report = report();
        let xml = String::from_utf8(encode(&report, &cases(&report, None, Exit::Failed)).unwrap()).unwrap();
        assert!(xml.contains("<failure message=\"a &lt;b&gt; &amp; &quot;c&quot;\\u{1b}\u{fffd}\">"), "{xml}");
        assert!(xml.contains("\nmessage 7 ]]&gt;</failure>") && xml.contains(" failures=\"4\" "), "{xml}");
    }
}
