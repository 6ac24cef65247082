//! Reports, flags and variables as people give them to the binary, and text that would command a terminal.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

/// ESC, BEL, CR, a C1 control, a right-to-left override, and a line of its own.
const HOSTILE: &str = "\u{1b}[2J\u{7}\r\u{9b}\u{202e}x\nFORGED";
const ESCAPED: &str = r"\u{1b}[2J\u{7}\r\u{9b}\u{202e}x\nFORGED";

fn report() -> Value {
    serde_json::from_slice(&std::fs::read("../tests/released/data/format-2/report.json").unwrap()).unwrap()
}

/// The exit code, and the output with the messages after it.
fn loadgen(dir: &Path, args: &[&str], log: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    let output = command.args(args).current_dir(dir).env("RUST_LOG", log).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn assert_escaped(text: &str) {
    assert!(text.contains(ESCAPED), "{text:?}");
    assert!(!text.contains(['\u{1b}', '\u{7}', '\r', '\u{9b}', '\u{202e}']), "{text:?}");
    assert!(text.lines().all(|line| !line.trim_start().starts_with("FORGED")), "{text:?}");
}

/// A `report.json` with a BOM, and in UTF-16 with CRLF, as `>` in PowerShell saves it.
#[test]
fn report_in_any_encoding_compares_as_the_clean_one() {
    let (dir, clean) = (tempfile::tempdir().unwrap(), format!("{:#}", report()));
    let compare = |bytes: &[u8]| {
        std::fs::write(dir.path().join("report.json"), bytes).unwrap();
        loadgen(dir.path(), &["compare", ".", "report.json"], "")
    };
    let expected = compare(clean.as_bytes());
    assert!(expected.1.starts_with("Comparison: nothing is worse"), "{expected:?}");
    let marked = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
    assert_eq!(compare(marked.as_bytes()), expected);
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(compare(&marked.encode_utf16().flat_map(unit).collect::<Vec<_>>()), expected);
    }
    let (exit, text) = compare(b"{\n  \"seed\": 1,,\n}");
    assert!(exit == Some(2) && text.contains("report.json") && text.contains("line 2 column 13"), "{text}");
}

#[test]
fn report_is_read_up_to_its_limit() {
    let dir = tempfile::tempdir().unwrap();
    // Neither file is a report, and only the larger one is refused for its size.
    for (size, why) in [(256 << 20, "line 1, column 1"), (100 << 30, "the limit is 256 MiB")] {
        let mut file = std::fs::File::create(dir.path().join("report.json")).unwrap();
        std::io::Write::write_all(&mut file, b"\xff\xff\xff\xff").unwrap();
        file.set_len(size).unwrap();
        let (exit, text) = loadgen(dir.path(), &["report", "."], "");
        assert!(exit == Some(2) && text.contains(why), "{text}");
    }
}

/// ESC, BEL, CR and a line end in a report's settings and operations, one of which has 70,000 characters.
#[test]
fn compare_escapes_the_texts_of_a_report() {
    let (dir, mut before) = (tempfile::tempdir().unwrap(), report());
    let mut after = before.clone();
    let operation = before["ops"].as_object().unwrap().values().find(|op| op["scheduled"] != 0).unwrap().clone();
    before["ops"][HOSTILE] = operation.clone();
    before["ops"]["L".repeat(70_000)] = operation.clone();
    after["ops"][format!("new{HOSTILE}")] = operation;
    (after["params"][HOSTILE], after["environment"]["cpu_model"]) = (json!(HOSTILE), json!(HOSTILE));
    for (name, report) in [("before", before), ("after", after)] {
        std::fs::write(dir.path().join(name), report.to_string()).unwrap();
    }
    let (exit, text) = loadgen(dir.path(), &["compare", "before", "after"], "");
    assert_escaped(&text);
    assert_eq!((exit, text.matches(ESCAPED).count()), (Some(4), 6));
    let table = text.split("\n\n").nth(1).unwrap();
    assert!(table.contains("more") && table.lines().all(|line| line.len() < 250), "{table}");

    assert_escaped(&loadgen(dir.path(), &["compare", HOSTILE, "after"], "").1);
    assert_escaped(&loadgen(dir.path(), &["report", "after", "--html", HOSTILE], "").1);
    assert_escaped(&loadgen(dir.path(), &["fleet", "--duration", HOSTILE], "").1);
}

#[test]
fn run_escapes_its_arguments_in_the_table() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["floor", "--brokers", "1", "--duration", "200ms", "--request", "cas", "--keys", "1", "--out", HOSTILE];
    let (_, text) = loadgen(dir.path(), &args, "");
    assert!(text.contains("verdict: "), "{text}");
    assert_escaped(&text);
}

/// Values that would be cut, or would switch something off in silence.
#[test]
fn setting_without_its_effect_is_named() {
    let dir = tempfile::tempdir().unwrap();
    for (line, log, part) in [
        ("company --lease-ttl 7500ms", "", "whole seconds; write 8s"),
        ("fleet --slo renwe.p99<1s", "", "`renwe` is no operation"),
        ("compare a b", "inof", "RUST_LOG: \"inof\" is no level"),
        ("compare a b --verbose", "warn", "in place of --verbose"),
        // The directory cannot be made, so no run starts.
        ("listing --churned 0 --churn 5/s --out /dev/null/x", "", "--churn has no effect"),
        ("budgets --chargers 4 --nodes 8 --out /dev/null/x", "", "--nodes counts as 4"),
        ("company --failing 80 --limited 50 --out /dev/null/x", "", "--limited counts as 20"),
    ] {
        let (_, text) = loadgen(dir.path(), &line.split(' ').collect::<Vec<_>>(), log);
        assert!(text.contains(part), "{line}: {text}");
    }
}
