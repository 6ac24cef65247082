//! `loadgen report` and `loadgen compare` read the reports of released builds. The samples are in `tests/released/data`.
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

use std::process::{Command, Output};

use serde_json::Value;

/// Cargo runs a test in the directory of its package.
const REPORTS: [&str; 6] = [
    "../tests/released/data/format-1/report.json",
    "../tests/released/data/format-2/report.json",
    "../tests/released/data/format-3/report.json",
    "../tests/released/data/format-4/report.json",
    "../tests/released/data/format-5/report.json",
    "../tests/released/data/format-6/report.json",
];

fn loadgen(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_loadgen")).args(args).output().unwrap()
}

/// Asserts that `read` has every value of `stored`. It may have more fields.
fn assert_has(read: &Value, stored: &Value, at: &str) {
    match (read, stored) {
        (Value::Object(read), Value::Object(stored)) => {
            for (name, stored) in stored {
                let Some(read) = read.get(name) else { panic!("{at}.{name} is lost") };
                assert_has(read, stored, &format!("{at}.{name}"));
            }
        }
        (Value::Array(read), Value::Array(stored)) if read.len() == stored.len() => {
            for (nth, (read, stored)) in read.iter().zip(stored).enumerate() {
                assert_has(read, stored, &format!("{at}[{nth}]"));
            }
        }
        (Value::Number(read), Value::Number(stored)) => assert_eq!(read.as_f64(), stored.as_f64(), "{at}"),
        _ => assert_eq!(read, stored, "{at}"),
    }
}

#[test]
fn report_of_each_format_shows_every_stored_value() {
    for report in REPORTS {
        let dir = tempfile::tempdir().unwrap();
        let page = dir.path().join("report.html");
        let output = loadgen(&["report", report, "--html", page.to_str().unwrap()]);
        assert!(output.status.success(), "{report}: {}", String::from_utf8_lossy(&output.stderr));

        let page = std::fs::read_to_string(page).unwrap();
        let data = page.split(r#"id="data">"#).nth(1).unwrap().split("</script>").next().unwrap();
        let data: Value = serde_json::from_str(data).unwrap();
        let mut stored: Value = serde_json::from_slice(&std::fs::read(report).unwrap()).unwrap();
        assert_eq!(stored["ops"]["renew"]["ok"], 20, "{report} has a measured run");
        // The page has the seed as text, because a script has no integers of 64 bits.
        stored["seed"] = stored["seed"].to_string().into();
        assert_has(&data["runs"][0], &stored, report);
    }
}

#[test]
fn compare_of_two_formats_lists_their_figures() {
    let [first, second, third, fourth, fifth, sixth] = REPORTS;
    for (before, after) in
        [(first, second), (second, first), (second, third), (third, fourth), (fourth, fifth), (fifth, sixth)]
    {
        let output = loadgen(&["compare", before, after]);
        let text = String::from_utf8(output.stdout).unwrap();
        // Both runs are short and shared their machine, so the comparison is only advice.
        assert_eq!(output.status.code(), Some(4), "{text}{}", String::from_utf8_lossy(&output.stderr));
        let rows: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        for row in ["renew requests 1.000 1.000", "membership/leader requests 3.000 3.000"] {
            assert!(rows.iter().any(|found| found.starts_with(row)), "{row}\n{text}");
        }
    }
}
