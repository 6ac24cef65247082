//! The report page in a real browser. `runs` has the reports of small runs, and `axe.min.js` is an unchanged copy of the npm
//! package axe-core, which finds barriers for people with disabilities.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod browser;

use std::path::{Path, PathBuf};
use std::process::Command;

use browser::Browser;
use serde_json::{Value, json};
use tempfile::TempDir;

const RUNS: [&str; 5] = ["fleet", "mix", "size", "soak", "outage"];

const OPEN_ALL: &str = "document.querySelectorAll('details').forEach((details) => { details.open = true; })";

fn run(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/page/runs/{name}.json"))
}

fn read(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Renders stored reports as a user would.
fn render(reports: &[PathBuf]) -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let page = dir.path().join("page.html");
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    let ended = command.arg("report").args(reports).arg("--html").arg(&page).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    (dir, page)
}

/// Opens the page of a changed report, and returns its text.
async fn text_of(browser: &Browser, report: &Value) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("report.json");
    std::fs::write(&path, report.to_string()).unwrap();
    let (_dir, page) = render(&[path]);
    browser.open(&page, 1280, "light").await;
    assert_eq!(browser.console().await, json!([]));
    browser.run("return document.body.innerText").await.as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in\n{text}");
    }
}

#[track_caller]
fn assert_lacks(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(!text.contains(part), "{part} is in\n{text}");
    }
}

/// A time with three digits.
fn time(ns: &Value) -> Option<String> {
    let ns = ns.as_f64()?;
    let (value, unit) = match ns {
        _ if ns < 999.5e3 => (ns / 1e3, "µs"),
        _ if ns < 999.5e6 => (ns / 1e6, "ms"),
        _ => (ns / 1e9, "s"),
    };
    let places = if value < 9.995 { 2 } else { usize::from(value < 99.95) };
    Some(format!("{value:.places$} {unit}"))
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn page_shows_the_figures_of_its_report() {
    let browser = Browser::start().await;
    for name in RUNS {
        let (report, (_dir, page)) = (read(&run(name)), render(&[run(name)]));
        browser.open(&page, 1280, "light").await;
        let text = browser.run(&format!("{OPEN_ALL}; return document.body.innerText")).await;
        let text = text.as_str().unwrap();
        let mut figures = Vec::new();
        for (operation, op) in report["ops"].as_object().unwrap().iter().filter(|(_, op)| op["scheduled"] != 0) {
            figures.push(operation.clone());
            let latency = &op["latency"]["corrected"];
            figures.extend(["p50_ns", "p99_ns", "max_ns"].into_iter().filter_map(|figure| time(&latency[figure])));
        }
        figures.extend(report["slos"].as_array().unwrap().iter().filter_map(|slo| time(&slo["measured"])));
        let size = &report["params"]["sizing"];
        let sentences = size["sentence"].as_str().into_iter().flat_map(|sentences| sentences.split(". "));
        figures.extend(sentences.map(|sentence| sentence.replace(['*', '`'], "")));
        figures
            .extend(size["steps"].as_array().into_iter().flatten().filter_map(|step| time(&step["renew"]["p99_ns"])));
        assert!(figures.len() > 20, "{figures:?}");
        for figure in figures {
            assert!(text.contains(&figure), "{name}: {figure} is not in\n{text}");
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn page_has_no_errors_fits_the_screen_and_is_accessible() {
    let browser = Browser::start().await;
    let axe = include_str!("axe.min.js");
    let alone = RUNS.map(|name| (name, vec![run(name)]));
    for (name, reports) in alone.into_iter().chain([("trend", vec![run("fleet"), run("fleet"), run("outage")])]) {
        let (_dir, page) = render(&reports);
        for (width, scheme) in [(320, "light"), (1280, "dark"), (3840, "light")] {
            browser.open(&page, width, scheme).await;
            browser.run(OPEN_ALL).await;
            let widths = "return [document.documentElement.scrollWidth, document.documentElement.clientWidth]";
            let widths = browser.run(widths).await;
            assert!(widths[0].as_u64() <= widths[1].as_u64(), "{name} scrolls sideways at {width}: {widths}");
            browser.run(axe).await;
            let check = "axe.run().then(({ passes, violations }) => arguments[0]({ passed: passes.length, \
                         violations: violations.map((rule) => [rule.id, rule.nodes.map((node) => node.html)]) }))";
            let found = browser.run_async(check).await;
            assert_eq!(found["violations"], json!([]), "{name} at {width}");
            assert!(found["passed"].as_u64() > Some(20), "{found}");
            assert_eq!(browser.console().await, json!([]), "{name} at {width}");
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn missed_service_level_is_not_green() {
    let browser = Browser::start().await;
    let (_dir, page) = render(&[run("fleet")]);
    browser.open(&page, 1280, "light").await;
    let levels = "return document.querySelectorAll('#levels tbody tr').values()\
                  .map((row) => [row.lastChild.innerText, row.querySelector('.good') !== null]).toArray()";
    let expected = json!([["✓ kept", true], ["✗ missed", false], ["✗ missed: not measured", false]]);
    assert_eq!(browser.run(levels).await, expected);
    let headline = browser.run("return document.querySelector('h1').innerText").await;
    assert_contains(headline.as_str().unwrap(), &["2 service levels were missed."]);
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn missing_measurement_is_hidden() {
    let browser = Browser::start().await;
    let mut report = read(&run("fleet"));
    // An earlier version wrote it, about brokers on other machines.
    for field in ["machine", "leaders", "seats_held"] {
        report.as_object_mut().unwrap().remove(field);
    }
    report["servers"] = json!([]);
    report["own"]["other_cpu_percent"] = Value::Null;
    let text = text_of(&browser, &report).await;
    assert_contains(&text, &["Other work on this machine was not measured"]);
    assert_lacks(&text, &["What fills up first", "Seats held", "Room", "not known", "not searched"]);
    assert_eq!(browser.run("return document.querySelector('[data-of=seats]')").await, Value::Null);
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn size_page_claims_only_what_was_proved() {
    let browser = Browser::start().await;
    let changed = |change: fn(&mut Value)| {
        let mut report = read(&run("size"));
        change(&mut report);
        report
    };
    let at_least = changed(|report| report["params"]["sizing"]["answer"] = json!("at_least"));
    let text = text_of(&browser, &at_least).await;
    assert_contains(&text, &["Seats\nat least "]);
    assert_lacks(&text, &["Room\n"]);

    // The stored run has wrong answers.
    let parts = ["3 answers were wrong, so do not plan with these figures.", "3 × epochs_reused"];
    assert_contains(&text_of(&browser, &read(&run("size"))).await, &parts);

    let overloaded = changed(|report| {
        report["params"]["sizing"]["answer"] = json!("none");
        (report["anomalies"]["epochs_reused"], report["anomalies"]["ops_unsettled"]) = (json!(0), json!(1));
    });
    let text = text_of(&browser, &overloaded).await;
    assert_contains(&text, &["Wrong\n✓ 0", "1 operation or final check got no answer"]);
    assert_lacks(&text, &["Seats\n–", "Seats\nat least", "Room\n", "renewed every"]);

    let slow_after_loss = changed(|report| {
        let steps = report["params"]["sizing"]["steps"].as_array_mut().unwrap();
        steps.last_mut().unwrap()["slos"][0]["met"] = json!(false);
    });
    assert_contains(&text_of(&browser, &slow_after_loss).await, &["✓ kept", "✗ missed"]);

    let with_outage = changed(|report| {
        let steps = report["params"]["sizing"]["steps"].as_array().unwrap().len();
        report["params"]["evidence"] = vec![json!({"renew_unanswered": 1234}); steps].into();
    });
    let parts = ["without 1,234 that got no answer", "ignores that 1,234 got no answer", "\t1,234\t"];
    assert_contains(&text_of(&browser, &with_outage).await, &parts);

    let busy = changed(|report| {
        (report["slos"], report["ops"], report["own"]["other_cpu_percent"]) = (json!([]), json!({}), Value::Null);
        (report["verdict"], report["anomalies"]["epochs_reused"]) = (json!("ok"), json!(0));
        let size = &mut report["params"]["sizing"];
        (size["answer"], size["steps"], size["before"]["other_cpu_percent"]) = (json!("none"), json!([]), json!(107));
    });
    let parts = ["Not measured: renew.p99", "No answer was measured", "The machine was shared", "A synced write"];
    assert_contains(&text_of(&browser, &busy).await, &parts);
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn two_runs_stand_side_by_side_where_there_is_room() {
    let browser = Browser::start().await;
    let (_dir, page) = render(&[run("fleet"), run("mix")]);
    for (width, side_by_side) in [(1600, true), (320, false)] {
        browser.open(&page, width, "light").await;
        let tops = "return [...document.querySelector('.runs').children].map((run) => run.getBoundingClientRect().top)";
        let tops = browser.run(tops).await;
        assert_eq!(tops[0] == tops[1], side_by_side, "{tops}");
        let fits = "return document.documentElement.scrollWidth <= document.documentElement.clientWidth";
        assert_eq!(browser.run(fits).await, true, "at {width}");
        assert_eq!(browser.console().await, json!([]), "at {width}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn arrow_keys_read_a_chart() {
    const RIGHT: &str = "\u{e014}";
    let browser = Browser::start().await;
    let (_dir, page) = render(&[run("size")]);
    browser.open(&page, 1280, "light").await;
    let shown =
        "return [...document.querySelectorAll('.key')[0].querySelectorAll('b')].map((value) => value.innerText)";
    assert_eq!(browser.run(shown).await[0], "");
    browser.type_into(".chart", &RIGHT.repeat(2)).await;
    let report = read(&run("size"));
    let steps = report["params"]["sizing"]["steps"].as_array().unwrap();
    // A size that was measured again has its last result in the chart.
    let second = steps.iter().rfind(|step| step["seats"] == 3000).unwrap();
    let p99 = time(&second["renew"]["p99_ns"]).unwrap();
    let shown = browser.run(shown).await;
    assert_eq!((&shown[0], &shown[2]), (&json!("3,000"), &json!(p99)));
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn page_leads_with_what_its_load_measured() {
    let browser = Browser::start().await;
    for (name, expected) in [
        ("fleet", ["Percentiles", "Over time"]),
        ("size", ["How far it goes", "What fills up first"]),
        ("soak", ["Growth", "Percentiles"]),
    ] {
        let (_dir, page) = render(&[run(name)]);
        browser.open(&page, 1280, "light").await;
        let titles = "return [...document.querySelectorAll('h2')].slice(0, 2).map((title) => title.innerText)";
        assert_eq!(browser.run(titles).await, json!(expected), "{name}");
    }
    let headline = browser.run("return document.querySelector('h1').innerText").await;
    assert_contains(headline.as_str().unwrap(), &["n1 consumers grew by "]);
}

/// In the stored run, the broker was stopped for nine seconds.
#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn page_of_an_outage_counts_the_unanswered_and_praises_no_latency() {
    let browser = Browser::start().await;
    let text = text_of(&browser, &read(&run("outage"))).await;
    let parts = [
        "held at the end, after 63 leases had ended: 140 of 520 renewals got no answer",
        "Renewal p99\nno answer",
        "ignores that 140 got no answer",
        "Operations that ended without an answer",
    ];
    assert_contains(&text, &parts);
    assert_lacks(&text, &["99 of 100", "or less", "Room\n"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "browser"), ignore = "needs Chromium: add `--features loadgen/browser`")]
async fn trend_names_the_figures_of_the_last_run_that_left_their_noise() {
    let dir = tempfile::tempdir().unwrap();
    let of_day = |day: u32| {
        let mut report = read(&run("outage"));
        report["started_at"] = json!(format!("2027-01-0{day}T02:00:00Z"));
        report["own"]["other_cpu_percent"] = json!(0.0);
        report["own"]["stalls"]["count"] = json!(0);
        // Only the last run keeps its outage.
        if day < 4 {
            report["faults"] = json!([]);
            for op in report["ops"].as_object_mut().unwrap().values_mut() {
                op["scheduled"] = json!(op["ok"].as_u64().unwrap() + op["refused"].as_u64().unwrap());
            }
        }
        let path = dir.path().join(format!("{day}.json"));
        std::fs::write(&path, report.to_string()).unwrap();
        path
    };
    let (_dir, page) = render(&[4, 1, 2, 3].map(of_day));
    let browser = Browser::start().await;
    browser.open(&page, 1280, "light").await;
    assert_eq!(browser.console().await, json!([]));
    let text = browser.run("return document.body.innerText").await;
    let parts = ["The last of 4 runs is worse in operations without an answer, ", "\tno answer\t\t✗ worse"];
    assert_contains(text.as_str().unwrap(), &parts);
    let drawn = "return document.querySelectorAll('.chart canvas').length";
    assert!(browser.run(drawn).await.as_u64() > Some(4));
}
