//! A comparison as text, as Markdown and as JSON.
//!
//! `docs/measuring/report.md` describes the JSON. Tests: `compare/tests.rs`.

use nodeproto::terminal::{self, line};
use serde_json::{Value, json};

use super::{Comparison, Finding, MEDIAN, REQUESTS, Row, TAIL};
use crate::results::table::table;
use crate::support::exit::Exit;
use crate::support::units::count;

const COLUMNS: [&str; 7] = ["operation", "figure", "before", "after", "ratio", "interval", "result"];

/// The sentence names this many of the worse figures. The table has all.
const NAMED_FIGURES: usize = 5;

impl Comparison {
    /// The result in one sentence.
    fn sentence(&self) -> String {
        let named = |row: &Row| format!("{} {} ({}, then {})", row.of, row.figure, row.before.text, row.after.text);
        let worse: Vec<String> = self.worse().take(NAMED_FIGURES).map(named).collect();
        let more = self.worse().count() - worse.len();
        let more = if more > 0 { format!(", and {more} more") } else { String::new() };
        let found = match worse.is_empty() {
            true => "nothing is worse".to_owned(),
            false => format!("the later run is worse in {}{more}", worse.join(", ")),
        };
        let advice = match self.only_advice.is_empty() {
            true => "",
            false => ", but this is only advice, neither a pass nor a failure",
        };
        let unanswered = match self.unanswered {
            [0, 0] => String::new(),
            [before, after] => format!(" Operations without an answer: {}, then {}.", count(before), count(after)),
        };
        format!("Comparison: {found}{advice}.{unanswered}")
    }

    fn advice_lines(&self) -> impl Iterator<Item = String> {
        self.only_advice.iter().map(|why| format!("advice only: {}", line(why)))
    }

    fn remark_lines(&self) -> impl Iterator<Item = String> {
        self.remarks.iter().map(|remark| format!("not compared: {}", line(remark)))
    }

    /// The sentence, and why it is only advice.
    pub(crate) fn summary(&self) -> String {
        let advice: String = self.advice_lines().map(|line| line + "\n").collect();
        format!("{}\n{advice}", line(&self.sentence()))
    }

    /// The text for a person.
    pub(crate) fn render(&self) -> String {
        let remarks: String = self.remark_lines().map(|line| line + "\n").collect();
        let rows = table(COLUMNS.iter(), self.rows.iter().map(cells));
        format!("{}{remarks}\n{rows}\n\n{}\n", self.summary(), rule())
    }

    /// The figures that changed come first. The others are folded.
    pub(super) fn markdown(&self) -> String {
        let list = |lines: &mut dyn Iterator<Item = String>| -> String {
            lines.map(|line| format!("- {}\n", escaped(&line))).collect()
        };
        let (changed, others): (Vec<&Row>, Vec<&Row>) =
            self.rows.iter().partition(|row| matches!(row.finding, Finding::Worse | Finding::Better));
        let blocks = [
            format!("**{}**\n", escaped(&self.sentence())),
            list(&mut self.advice_lines()),
            markdown_table(&changed),
            "<details><summary>Figures without a clear change</summary>\n".to_owned(),
            markdown_table(&others),
            list(&mut self.remark_lines()),
            format!("{}\n", rule()),
            "</details>\n".to_owned(),
        ];
        Vec::from_iter(blocks.into_iter().filter(|block| !block.is_empty())).join("\n")
    }

    pub(super) fn json(&self) -> String {
        let row = |row: &Row| {
            let [ratio, low, high] = row.ratio.map_or([None; 3], |ratio| ratio.map(Some));
            json!({
                "operation": row.of,
                "figure": row.figure,
                "before": row.before.number,
                "after": row.after.number,
                "ratio": ratio,
                "ratio_low": low,
                "ratio_high": high,
                "result": row.finding.name().to_lowercase().replace(' ', "_"),
            })
        };
        let [before, after] = self.unanswered;
        let value = json!({
            "result": match self.exit() {
                Exit::Ok => "ok",
                Exit::Missed => "worse",
                _ => "advice",
            },
            "sentence": self.sentence(),
            "only_advice": self.only_advice,
            "not_compared": self.remarks,
            "unanswered": {"before": before, "after": after},
            "rows": self.rows.iter().map(row).collect::<Value>(),
        });
        format!("{}\n", terminal::json(&format!("{value:#}")))
    }
}

fn rule() -> String {
    format!(
        "Worse: the whole interval lies above {MEDIAN} (p50), {TAIL} (p99), {REQUESTS} (requests that vary); \
         exact figures: any increase."
    )
}

fn cells(row: &Row) -> Vec<String> {
    let [ratio, interval] = row.ratio.map_or_else(
        || ["-".to_owned(), "exact".to_owned()],
        |[ratio, low, high]| [format!("{ratio:.2}"), format!("{low:.2} to {high:.2}")],
    );
    let named = [&row.of, &row.figure, &row.before.text, &row.after.text].map(String::clone);
    named.into_iter().chain([ratio, interval, row.finding.name().to_owned()]).collect()
}

/// Empty without rows.
fn markdown_table(rows: &[&Row]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!("| {} |\n| --- | --- | ---: | ---: | ---: | ---: | --- |\n", COLUMNS.join(" | "));
    for row in rows {
        text += &format!("| {} |\n", Vec::from_iter(cells(row).iter().map(|cell| escaped(cell))).join(" | "));
    }
    text
}

/// A text of a report on one line, which Markdown shows as it is.
fn escaped(text: &str) -> String {
    let mut shown = String::new();
    for letter in line(text).chars() {
        if "\\`*_[]<>|&~$".contains(letter) {
            shown.push('\\');
        }
        shown.push(letter);
    }
    shown
}
