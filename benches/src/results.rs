//! What a gate has found: its last lines, its exit status, and its files in JSON and in Markdown.
//!
//! Uses [`crate::base`] for the directory. `benches/README.md` describes the JSON. Tests: in this file.

use std::fs;
use std::process::ExitCode;

use serde::Serialize;

use crate::base::{Layout, at};

/// The results of one run of a gate.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Results {
    /// The gate's name for `cargo bench --bench`.
    pub gate: &'static str,
    /// The verdict on the whole run.
    pub verdict: Verdict,
    /// The verdict in words.
    pub summary: String,
    /// What the working tree was compared with.
    pub base: Option<String>,
    /// Why the gate failed, or could not judge.
    pub reasons: Vec<String>,
    /// What else a reader should know.
    pub notes: Vec<String>,
    /// Everything that was measured.
    pub figures: Vec<Figure>,
}

/// The verdict on a run, or on one figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Within its limit.
    Ok,
    /// Measured, but not judged.
    Advice,
    /// Outside its limit.
    Failed,
    /// The gate could not measure.
    CannotJudge,
}

/// One quantity of one path or operation.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figure {
    /// The path or the operation.
    pub name: &'static str,
    /// `instructions`, `brokers_cpu_us`, `engine_cpu_us` or `time_us`.
    pub quantity: &'static str,
    /// `None` for a new path.
    pub base: Option<f64>,
    /// The working tree's value.
    pub tree: f64,
    /// The working tree divided by the base.
    pub ratio: Option<f64>,
    /// The allowed growth.
    pub limit_percent: f64,
    /// The verdict on this figure.
    pub verdict: Verdict,
}

impl Results {
    /// The results of a gate that could not measure.
    pub fn cannot_judge(gate: &'static str, why: String) -> Results {
        Results {
            gate,
            verdict: Verdict::CannotJudge,
            summary: "CANNOT JUDGE".to_owned(),
            base: None,
            reasons: vec![why],
            notes: Vec::new(),
            figures: Vec::new(),
        }
    }

    /// Writes the files, prints the last lines, and returns the exit status.
    pub fn publish(&self) -> ExitCode {
        let Results { gate, summary, .. } = self;
        self.notes.iter().for_each(|note| println!("{gate}: {note}"));
        let written = self.write();
        if let Err(why) = &written {
            eprintln!("{gate}: the results were not written: {why}");
        }
        if self.reasons.is_empty() {
            println!("{gate}: {summary}");
        } else {
            eprintln!("{gate}: {summary}\n  {}", self.reasons.join("\n  "));
        }
        ExitCode::from(match (self.verdict, written) {
            (Verdict::Failed, _) => 1,
            (Verdict::CannotJudge, _) | (_, Err(_)) => 2,
            (Verdict::Ok | Verdict::Advice, Ok(())) => 0,
        })
    }

    fn write(&self) -> Result<(), String> {
        let dir = Layout::of_this_program()?.gate_dir();
        fs::create_dir_all(&dir).map_err(at(&dir))?;
        let json = serde_json::to_string_pretty(self).map_err(|error| error.to_string())? + "\n";
        let path = dir.join(self.gate);
        for (extension, text) in [("json", json), ("md", self.markdown())] {
            let path = path.with_extension(extension);
            fs::write(&path, text).map_err(at(&path))?;
        }
        println!("{}: the results are in {}.json and .md", self.gate, path.display());
        Ok(())
    }

    /// The failed figures come first. The others are folded.
    fn markdown(&self) -> String {
        let lines = self.reasons.iter().chain(&self.notes);
        let (failed, others): (Vec<&Figure>, Vec<&Figure>) =
            self.figures.iter().partition(|figure| figure.verdict == Verdict::Failed);
        let folded = format!(
            "<details><summary>{} figures that did not fail</summary>\n\n{}\n</details>\n",
            others.len(),
            table(&others)
        );
        let blocks = [
            format!("### `cargo bench --bench {}`: {}\n", self.gate, self.summary),
            self.base.as_ref().map(|base| format!("The base is {base}.\n")).unwrap_or_default(),
            lines.map(|line| format!("- {}\n", line.replace('\n', " "))).collect(),
            if failed.is_empty() { String::new() } else { table(&failed) },
            if others.is_empty() { String::new() } else { folded },
        ];
        // The empty line at the end keeps two joined files apart.
        blocks.into_iter().filter(|block| !block.is_empty()).map(|block| block + "\n").collect()
    }
}

fn table(figures: &[&Figure]) -> String {
    let mut text = "| name | quantity | base | tree | change | limit | verdict |\n".to_owned();
    text += "| --- | --- | ---: | ---: | ---: | ---: | --- |\n";
    for Figure { name, quantity, base, tree, ratio, limit_percent, verdict } in figures {
        let base = base.map_or_else(|| "-".to_owned(), |base| format!("{base:.0}"));
        let change = ratio.map_or_else(|| "new".to_owned(), |ratio| format!("{:+.1} %", 100.0 * (ratio - 1.0)));
        let verdict = match verdict {
            Verdict::Ok => "ok",
            Verdict::Failed => "**failed**",
            Verdict::Advice | Verdict::CannotJudge => "advice",
        };
        text += &format!("| {name} | `{quantity}` | {base} | {tree:.0} | {change} | {limit_percent} % | {verdict} |\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn failed() -> Results {
        let figure = |name, tree: f64, verdict| Figure {
            name,
            quantity: "time_us",
            base: Some(100.0),
            tree,
            ratio: Some(tree / 100.0),
            limit_percent: 15.0,
            verdict,
        };
        Results {
            verdict: Verdict::Failed,
            summary: "FAILED".to_owned(),
            base: Some("main".to_owned()),
            figures: vec![figure("get", 99.0, Verdict::Ok), figure("renew", 150.0, Verdict::Failed)],
            ..Results::cannot_judge("gate", "renew: too slow".to_owned())
        }
    }

    #[test]
    fn markdown_shows_the_failures_and_folds_the_rest() {
        let text = failed().markdown();
        let (shown, folded) = text.split_once("<details>").unwrap();
        let head = "### `cargo bench --bench gate`: FAILED\n\nThe base is main.\n\n- renew: too slow\n\n| name |";
        assert!(shown.starts_with(head), "{text}");
        assert!(shown.ends_with("| renew | `time_us` | 100 | 150 | +50.0 % | 15 % | **failed** |\n\n"), "{text}");
        assert!(folded.contains("| get | `time_us` | 100 | 99 | -1.0 % | 15 % | ok |\n"), "{text}");
        let nothing = Results::cannot_judge("gate", "no base".to_owned()).markdown();
        assert_eq!(nothing, "### `cargo bench --bench gate`: CANNOT JUDGE\n\n- no base\n\n");
    }

    #[test]
    fn json_has_the_documented_fields() {
        let value = json!(failed());
        let renew = json!({
            "name": "renew", "quantity": "time_us", "base": 100.0, "tree": 150.0, "ratio": 1.5, "limit_percent": 15.0,
            "verdict": "failed",
        });
        assert_eq!((&value["verdict"], &value["figures"][1]), (&json!("failed"), &renew));
        assert_eq!(json!(Verdict::CannotJudge), "cannot_judge");
    }
}
