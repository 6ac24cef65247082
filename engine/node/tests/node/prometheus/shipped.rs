//! Reads the shipped rules and boards, and checks them against the docs. These tests need no Prometheus.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

const RULES: &str = "dashboards/prometheus/alerts.yml";
const RUNBOOK: &str = "docs/operating/runbook.md";

/// The labels that Prometheus adds.
const FOREIGN_LABELS: [&str; 4] = ["job", "instance", "le", "alertname"];

/// Reads a file by its path from the workspace root.
pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).expect(path)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn rules() -> Vec<Value> {
    let file: Value = serde_saphyr::from_str(&read(RULES)).unwrap();
    list(&file["groups"]).iter().flat_map(|group| list(&group["rules"])).cloned().collect()
}

/// The rules, with `wait` as `for` and `keep_firing_for` of these alerts.
pub(crate) fn rules_with_waits(alerts: &[&str], wait: &str) -> String {
    let mut rules = rules();
    for rule in rules.iter_mut().filter(|rule| alerts.contains(&text(&rule["alert"]))) {
        for key in ["for", "keep_firing_for"] {
            if let Some(shipped) = rule.get_mut(key) {
                *shipped = wait.into();
            }
        }
    }
    // JSON is a part of YAML.
    serde_json::json!({"groups": [{"name": "crewlet", "rules": rules}]}).to_string()
}

pub(crate) fn boards() -> [Value; 2] {
    ["fleet", "store"].map(|name| serde_json::from_str(&read(&format!("dashboards/grafana/{name}.json"))).unwrap())
}

fn panels(board: &Value) -> impl Iterator<Item = &Value> {
    list(&board["panels"]).iter().filter(|panel| panel["type"] != "row")
}

pub(crate) fn panel_queries(board: &Value) -> Vec<String> {
    panels(board).flat_map(|panel| list(&panel["targets"])).map(|target| text(&target["expr"]).to_owned()).collect()
}

/// Grafana's `label_values(SERIES, LABEL)` of each variable, as PromQL.
pub(crate) fn variable_queries(board: &Value) -> Vec<String> {
    let variables = list(&board["templating"]["list"]).iter().filter(|variable| variable["type"] == "query");
    let query = |variable: &Value| {
        let (series, label) = text(&variable["query"]).strip_prefix("label_values(")?.rsplit_once(", ")?;
        Some(format!("group by ({label} ({series})"))
    };
    variables.map(|variable| query(variable).unwrap()).collect()
}

/// A query as Grafana sends it.
pub(crate) fn filled(query: &str) -> String {
    let values = [("$job", "crewlet"), ("$instance", ".*"), ("$__rate_interval", "5m"), ("$__range", "3h")];
    values.into_iter().fold(query.to_owned(), |query, (variable, value)| query.replace(variable, value))
}

fn is_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_' || letter == ':'
}

/// The metrics of the reference, each with its labels and their values. A label with free values has an empty list.
type Reference = BTreeMap<String, BTreeMap<String, Vec<String>>>;

fn reference() -> Reference {
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let mut metrics = Reference::new();
    for row in read("docs/reference/metrics.md").lines().filter(|line| line.starts_with("| `crewlet_")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let labels = cells[3].split(';').map(quoted).filter(|words| !words.is_empty());
        let suffix = if cells[2] == "histogram" { "_bucket" } else { "" };
        metrics.insert(quoted(cells[1]).remove(0) + suffix, labels.map(|mut words| (words.remove(0), words)).collect());
    }
    metrics
}

/// What a query names and the reference lacks. `shown` are the labels that its legend or its annotations print.
fn unknown_names(reference: &Reference, query: &str, shown: &[&str]) -> Vec<String> {
    let (mut unknown, mut known) = (Vec::new(), BTreeSet::from(FOREIGN_LABELS));
    // A recorded series has a colon before this word, and its rule is checked by itself.
    for (at, _) in query.match_indices("crewlet_").filter(|(at, _)| !query[..*at].ends_with(':')) {
        let (name, rest) = query[at..].split_at(query[at..].find(|c| !is_name(c)).unwrap_or(query.len() - at));
        let Some(labels) = reference.get(name) else {
            unknown.push(name.to_owned());
            continue;
        };
        known.extend(labels.keys().map(String::as_str));
        let matchers = rest.strip_prefix('{').map_or("", |rest| rest.split_once('}').unwrap().0);
        for matcher in matchers.split(',').filter(|matcher| !matcher.is_empty()) {
            let label = matcher.trim().split(['=', '!']).next().unwrap();
            let used = matcher.split('"').nth(1).unwrap().split('|');
            match labels.get(label) {
                Some(values) => unknown.extend(used.map(str::to_owned).filter(|value| !values.contains(value))),
                None if FOREIGN_LABELS.contains(&label) => {}
                None => unknown.push(label.to_owned()),
            }
        }
    }
    // The name of a recorded series begins with its labels.
    for (level, _) in query.split(|c| !is_name(c)).filter_map(|word| word.split_once(':')) {
        known.extend(level.split('_'));
    }
    let groupings = [" by (", " on ("].into_iter().flat_map(|word| query.split(word).skip(1));
    let grouped = groupings.flat_map(|rest| rest.split_once(')').unwrap().0.split(", "));
    unknown.extend(grouped.chain(shown.iter().copied()).filter(|label| !known.contains(label)).map(str::to_owned));
    unknown
}

/// The name after each `mark`.
fn names_after<'a>(text: &'a str, mark: &str) -> Vec<&'a str> {
    text.split(mark).skip(1).map(|rest| rest.split(|c| !is_name(c)).next().unwrap()).collect()
}

#[test]
fn reference_has_each_metric_label_and_value_of_rules_and_boards() {
    let reference = reference();
    let wrong = r#"sum by (sort) (crewlet_faults{kind=~"disk|disc", seat="a"} or crewlet_flaws)"#;
    assert_eq!(unknown_names(&reference, wrong, &["kind", "node"]), ["disc", "seat", "crewlet_flaws", "sort", "node"]);

    let rules = rules();
    let recorded: Vec<&str> = rules.iter().map(|rule| text(&rule["record"])).collect();
    for rule in &rules {
        let (query, shown) = (text(&rule["expr"]), names_after(text(&rule["annotations"]["description"]), "$labels."));
        assert_eq!(unknown_names(&reference, query, &shown), [""; 0], "{query}");
        assert!(query.split(|c| !is_name(c)).all(|word| !word.contains(':') || recorded.contains(&word)), "{query}");
    }
    for board in boards() {
        for target in panels(&board).flat_map(|panel| list(&panel["targets"])) {
            let shown = names_after(text(&target["legendFormat"]), "{{");
            assert_eq!(unknown_names(&reference, text(&target["expr"]), &shown), [""; 0], "{target}");
        }
    }
}

#[test]
fn each_alert_has_its_section_of_the_runbook_and_a_test() {
    let (runbook, tests, rules) = (read(RUNBOOK), read("dashboards/prometheus/tests/firing.yml"), rules());
    let alerts: Vec<&Value> = rules.iter().filter(|rule| rule["alert"].is_string()).collect();
    let sections: Vec<&str> = runbook.lines().filter_map(|line| line.strip_prefix("## ")).collect();
    assert_eq!(sections, alerts.iter().map(|alert| text(&alert["alert"])).collect::<Vec<_>>());
    for alert in alerts {
        let (name, anchor) = (text(&alert["alert"]), text(&alert["alert"]).to_lowercase());
        assert_eq!(alert["annotations"]["runbook"], format!("{RUNBOOK}#{anchor}"));
        let row = format!("| [{name}](#{anchor}) | {} | {} |", text(&alert["labels"]["severity"]), text(&alert["for"]));
        assert!(runbook.contains(&row), "the runbook lacks {row}");
        assert!(tests.contains(&format!("- alertname: {name}\n")), "no rule test reads the annotations of {name}");
    }
}

#[test]
fn panel_without_data_looks_neither_like_zero_nor_healthy() {
    for board in boards() {
        for panel in panels(&board) {
            let (title, defaults) = (text(&panel["title"]), &panel["fieldConfig"]["defaults"]);
            assert!(text(&defaults["noValue"]).contains(char::is_alphabetic), "{title}");
            assert!(defaults["unit"].is_string() && panel["description"].is_string(), "{title}");
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}");
            for target in list(&panel["targets"]) {
                let query = text(&target["expr"]);
                assert!(query.contains(r#"{job="$job""#) && !query.contains("vector("), "{title}");
                // Over a range, a single figure would be the last one that was known.
                assert!(panel["type"] == "timeseries" || target["instant"] == true, "{title}");
            }
            match text(&panel["type"]) {
                "timeseries" => assert_eq!(defaults["custom"]["spanNulls"], false, "{title}"),
                // Grafana gives a missing value the colour of the first step.
                _ => assert_eq!(defaults["thresholds"]["steps"][0]["color"], "text", "{title}"),
            }
        }
    }
}
