//! Reads the page of limits, and holds each of its rows against the constants and the trials that `rows.txt` names.

use std::collections::BTreeSet;
use std::fs;

use coordproto::slot::{BucketAge, SLOTS};

const PAGE: &str = "docs/reference/limits.md";
const ROWS: &str = "engine/node/tests/node/limits/rows.txt";

/// A figure of the page.
#[derive(Clone, Debug)]
pub(crate) struct Limit {
    /// In bytes, seconds or pieces.
    pub(crate) most: usize,
    /// As a refusal names it.
    pub(crate) name: String,
}

fn read(path: &str) -> String {
    let found = fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR")));
    found.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The first two cells of each row in the page's tables.
fn rows() -> Vec<(String, String)> {
    let page = read(PAGE);
    let cells = page.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| ")?.split(" | ");
        Some((cells.next()?.to_owned(), cells.next()?.to_owned()))
    });
    cells.filter(|(what, _)| what != "what" && what != "---").collect()
}

fn figures(cell: &str) -> Vec<Limit> {
    let words: Vec<&str> = cell.split(' ').map(|word| word.trim_end_matches([',', ';', '.'])).collect();
    let figure = |(at, word): (usize, &&str)| {
        let (digits, unit) = (word.replace(',', ""), words.get(at + 1).copied().unwrap_or_default());
        let (factor, name) = match unit {
            "KiB" => (1 << 10, format!("{digits} {unit}")),
            "MiB" => (1 << 20, format!("{digits} {unit}")),
            "hours" => (3600, digits.clone()),
            "days" => (24 * 3600, digits.clone()),
            _ => (1, digits.clone()),
        };
        Some(Limit { most: digits.parse::<usize>().ok()? * factor, name })
    };
    words.iter().enumerate().filter_map(figure).collect()
}

/// The figures of a row.
pub(crate) fn limits<const N: usize>(what: &str) -> [Limit; N] {
    let (_, cell) = rows().into_iter().find(|(row, _)| row == what).unwrap_or_else(|| panic!("no row {what:?}"));
    figures(&cell).try_into().unwrap_or_else(|found| panic!("{what}: {found:?}"))
}

/// The only figure of a row.
pub(crate) fn limit(what: &str) -> Limit {
    let [limit] = limits(what);
    limit
}

/// The value of a constant's expression: numbers with `-`, `*`, `<<` and brackets, and durations in seconds.
fn evaluate(expression: &str) -> usize {
    let expression = expression.trim();
    if let Some((before, rest)) = expression.rsplit_once('(') {
        let (inner, after) = rest.split_once(')').unwrap();
        let (before, function) =
            before.split_at(before.trim_end_matches(|c: char| c.is_alphabetic() || "_:".contains(c)).len());
        let factor = if function.ends_with("hours") { 3600 } else { 1 };
        return evaluate(&format!("{before}{}{after}", factor * evaluate(inner)));
    }
    match ["<<", "-", "*"].into_iter().find_map(|sign| Some((sign, expression.rsplit_once(sign)?))) {
        Some(("<<", (left, right))) => evaluate(left) << evaluate(right),
        Some(("-", (left, right))) => evaluate(left) - evaluate(right),
        Some((_, (left, right))) => evaluate(left) * evaluate(right),
        None => expression.replace('_', "").parse().unwrap_or_else(|_| panic!("{expression:?} is no number")),
    }
}

/// The values of `FILE:CONSTANT`, or the age of `slot:NAME`.
fn values(constant: &str) -> Vec<usize> {
    let (file, name) = constant.split_once(':').unwrap();
    if file == "slot" {
        let BucketAge::Fixed(age) = SLOTS.iter().find(|slot| slot.name == name).unwrap().age else {
            panic!("{constant}")
        };
        return vec![usize::try_from(age.as_secs()).unwrap()];
    }
    let source = read(file);
    let (_, rest) = source.split_once(&format!("const {name}:")).unwrap_or_else(|| panic!("no constant {constant}"));
    let (_, expression) = rest.split_once(';').unwrap().0.split_once('=').unwrap();
    match expression.split_once('{') {
        Some((_, fields)) => {
            fields.trim_end_matches('}').split(',').map(|field| evaluate(field.split_once(':').unwrap().1)).collect()
        }
        None => vec![evaluate(expression)],
    }
}

#[test]
fn each_row_has_the_figures_of_its_constants_and_a_trial() {
    let listed = read(ROWS);
    let listed: Vec<Vec<&str>> = listed.split("\n\n").skip(1).map(|row| row.lines().map(str::trim).collect()).collect();
    let (rows, mut faults) = (rows(), Vec::new());
    assert_eq!(
        rows.iter().map(|(what, _)| &**what).collect::<Vec<_>>(),
        listed.iter().map(|row| row[0]).collect::<Vec<_>>()
    );
    for ((what, cell), lines) in rows.iter().zip(&listed) {
        let all = |kind: &'static str| lines.iter().filter_map(move |line| line.strip_prefix(kind));
        let stated: Vec<usize> = figures(cell).iter().map(|figure| figure.most).collect();
        let built: Vec<usize> = all("is ").flat_map(values).collect();
        // A trial of this program holds the node's refusal against the page.
        let is_read = all("tried ").any(|trial| trial.starts_with("engine/node/tests/node/limits/"));
        if stated != built && !(built.is_empty() && is_read) {
            faults.push(format!("{what}: the page says {stated:?}, and the constants {built:?}"));
        }
        if all("tried ").next().is_none() {
            faults.push(format!("{what}: {ROWS} names no trial"));
        }
        for (file, test) in all("tried ").map(|trial| trial.split_once(':').unwrap()) {
            if !["(", "<"].iter().any(|next| read(file).contains(&format!("fn {test}{next}"))) {
                faults.push(format!("{what}: {file} has no {test}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn each_bucket_without_an_age_and_each_table_has_a_retention() {
    let page = read(PAGE);
    let (_, kept) = page.split_once("## What is kept").unwrap();
    let mut names: BTreeSet<String> =
        SLOTS.iter().filter(|slot| slot.age == BucketAge::None).map(|slot| slot.name.to_owned()).collect();
    let local = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/state/src/database/schema"))
        .unwrap()
        .map(|file| file.unwrap().path());
    for file in local.filter(|file| file.extension().is_some_and(|kind| kind == "sql")) {
        let schema = fs::read_to_string(file).unwrap().replace("IF NOT EXISTS ", "");
        names.extend(schema.split("CREATE TABLE ").skip(1).map(|table| table.split(' ').next().unwrap().to_owned()));
    }
    assert!(names.contains("epochs") && names.contains("events"), "{names:?}");
    names.retain(|name| !kept.contains(&format!("`{name}`")));
    assert!(names.is_empty(), "{PAGE} does not say how long these are kept: {names:?}");
}
