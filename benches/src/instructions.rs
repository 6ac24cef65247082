//! Compares counted instructions with the checked-in counts, or with those of a base commit.
//!
//! Gungraun counts each path once, under callgrind. A count is exact for the same code, compiler, C library and valgrind. If
//! one of the tools differs from the table's, the gate counts a base commit with today's tools, and compares with that.
//!
//! Tests: in this file, and `benches/prove`.

use std::path::Path;

use serde_json::Value;

use crate::base::{Base, output};
use crate::baseline::{Baseline, Fact, MODE, Table, first_line};
use crate::plant::PLANT;
use crate::results::{Figure, Results, Verdict};

/// The gate's name for `cargo bench`.
pub const GATE: &str = "instructions";

/// The table's path in the workspace.
const TABLE_PATH: &str = "benches/instructions.txt";

/// The table of counts, one for each path.
pub const INSTRUCTIONS: Table = Table { file: "instructions.txt", each: 1 };

/// The allowed difference to the baseline in percent, up and down.
const PERCENT: f64 = 3.0;

/// Everything apart from the code that influences a count.
pub fn here() -> Vec<Fact> {
    let fact = |name: &str, value: String| (name.to_owned(), value);
    vec![
        fact("rustc", first_line("rustc", &["--version"])),
        fact("target", std::env::consts::ARCH.to_owned()),
        fact("valgrind", first_line("valgrind", &["--version"])),
        fact("libc", libc(&first_line("ldd", &["--version"]))),
        fact("cpu picks", features().join(" ")),
    ]
}

/// The version of the C library, from the first line of `ldd`. Ignores the distribution's patch level.
fn libc(line: &str) -> String {
    line.split_whitespace().next_back().unwrap_or("unknown").to_owned()
}

/// The processor features that the C library and `memchr` check to choose their code.
#[cfg(target_arch = "x86_64")]
fn features() -> Vec<&'static str> {
    let known = [
        ("sse4.2", is_x86_feature_detected!("sse4.2")),
        ("avx", is_x86_feature_detected!("avx")),
        ("avx2", is_x86_feature_detected!("avx2")),
        ("bmi2", is_x86_feature_detected!("bmi2")),
        ("lzcnt", is_x86_feature_detected!("lzcnt")),
    ];
    known.into_iter().filter(|(_, there)| *there).map(|(name, _)| name).collect()
}

/// On other processors, the target alone determines the code.
#[cfg(not(target_arch = "x86_64"))]
fn features() -> Vec<&'static str> {
    vec!["nothing"]
}

/// Reads gungraun's summaries: the number of each path, and its count.
///
/// # Errors
/// An invalid line.
pub fn read(summaries: &str) -> Result<Vec<(usize, u64)>, String> {
    summaries.lines().filter(|line| !line.trim().is_empty()).map(summary).collect()
}

fn summary(line: &str) -> Result<(usize, u64), String> {
    let summary: Value = serde_json::from_str(line).map_err(|error| format!("no summary: {error}: {line}"))?;
    let id = summary["id"].as_str().unwrap_or_default();
    let number = id.rsplit('_').next().and_then(|number| number.parse().ok());
    let number = number.ok_or_else(|| format!("a summary of {id:?}, which has no number"))?;
    let metrics = &summary["profiles"][0]["data"]["total"]["metrics"];
    let count = metrics["Ir"]["values"]["new"].as_u64();
    let count = count.ok_or_else(|| format!("a summary of {id} without its instructions: {metrics}"))?;
    let [Some(root), Some(dir), Some(function)] =
        ["project_root", "output_dir", "function_name"].map(|key| summary[key].as_str())
    else {
        return Ok((number, count));
    };
    let path = Path::new(root).join(dir).join(format!("callgrind.{function}.{id}.out"));
    let profile = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok((number, count.saturating_sub(of_tokio_clock(&profile))))
}

/// The instructions of tokio's clock in a profile, without the real clock that it calls.
///
/// `cargo bench` without `-p` builds a test clock into that module, because the tests of other packages need it. No program has
/// that clock. Inlining decides which function holds it, so this counts all of them.
fn of_tokio_clock(profile: &str) -> u64 {
    let functions = profile.split("\nfn=tokio::time::instant::").skip(1);
    functions.filter_map(|function| function.lines().nth(1)?.strip_prefix("0 ")?.parse::<u64>().ok()).sum()
}

/// The counts that the working tree must keep.
#[derive(Debug)]
pub struct Expected {
    counts: Baseline,
    source: Source,
    notes: Vec<String>,
}

#[derive(Debug, PartialEq)]
enum Source {
    /// The table, made with today's tools. A cheaper path fails too, so that the table stays current.
    Table,
    /// A base commit, counted with today's tools.
    Base(Base),
    /// The table, made with other tools. A change is only advice.
    ForeignTable,
}

impl Expected {
    /// The counts of a table that was made with today's tools.
    pub(crate) fn of_table(counts: Baseline) -> Expected {
        Expected { counts, source: Source::Table, notes: Vec::new() }
    }

    /// The table's counts if it was made with the tools `here`. Otherwise those of the base, if git has one.
    ///
    /// # Errors
    /// `CREWLET_BASE` names a missing commit, or the base cannot be counted.
    pub fn find(table: Baseline, here: &[Fact]) -> Result<Expected, String> {
        let differences = table.elsewhere(here);
        if differences.is_empty() {
            return Ok(Expected::of_table(table));
        }
        let mut notes = vec![format!("the table comes from other tools: {}", differences.join("; "))];
        // The code of that commit has the table's counts.
        let base = match Base::named()?.map_or_else(|| Base::last_change_of(TABLE_PATH), Ok) {
            Ok(base) => base,
            Err(why) => {
                notes.push(format!("no base can be counted, so a change is only advice: {why}"));
                return Ok(Expected { counts: table, source: Source::ForeignTable, notes });
            }
        };
        println!("{GATE}: the base is {base}");
        let base_table = Baseline::parse(&base.read(TABLE_PATH)?, INSTRUCTIONS.each)?;
        let counts = with_accepted_changes(count_base(&base, here)?, &base_table, &table);
        Ok(Expected { counts, source: Source::Base(base), notes })
    }

    /// Compares counts with these. A path that is missing, or has no instructions, always fails. A new path has no verdict.
    pub fn judge(&self, counted: &[(&'static str, u64)]) -> Results {
        let mut reasons = self.counts.missing(counted.iter().map(|(name, _)| *name));
        let mut notes = self.notes.clone();
        let mut figures = Vec::new();
        for &(name, count) in counted {
            let tree = count as f64;
            let base = self.counts.of(name).and_then(|numbers| numbers.first().copied());
            let (verdict, why) = self.judge_path(tree, base);
            let lines = if verdict == Verdict::Failed { &mut reasons } else { &mut notes };
            lines.extend(why.map(|why| format!("{name}: {why}")));
            let ratio = base.map(|base| tree / base);
            figures.push(Figure { name, quantity: "instructions", base, tree, ratio, limit_percent: PERCENT, verdict });
        }
        let all = figures.len();
        let unjudged = figures.iter().filter(|figure| figure.verdict == Verdict::Advice).count();
        let (verdict, summary) = match unjudged {
            _ if !reasons.is_empty() => (Verdict::Failed, "FAILED".to_owned()),
            0 => (Verdict::Ok, format!("ok, and {all} of {all} with a verdict")),
            _ if unjudged == all => (Verdict::Advice, format!("advice only, and {all} of {all} without a verdict")),
            _ => (Verdict::Ok, format!("not failed, and {unjudged} of {all} without a verdict")),
        };
        let base = match &self.source {
            Source::Base(base) => base.to_string(),
            Source::Table | Source::ForeignTable => format!("the table {TABLE_PATH}"),
        };
        Results { gate: GATE, verdict, summary, base: Some(base), reasons, notes, figures }
    }

    /// The verdict on one path, and what there is to say about it.
    fn judge_path(&self, count: f64, expected: Option<f64>) -> (Verdict, Option<String>) {
        if count == 0.0 || expected.is_some_and(|expected| expected <= 0.0) {
            return (Verdict::Failed, Some("nothing was counted".to_owned()));
        }
        let Some(expected) = expected else {
            return (
                Verdict::Advice,
                Some(format!("new, so there is no count to compare with; {MODE}=write adds it to the table")),
            );
        };
        let change =
            format!("{count} instructions, {expected:.0} expected: {:+.1} %", 100.0 * (count / expected - 1.0));
        // Compare in hundredths, so that a value exactly at the limit passes.
        let why = if count * 100.0 > expected * (100.0 + PERCENT) {
            Some(format!("{change}, at most +{PERCENT} %"))
        } else if count * 100.0 < expected * (100.0 - PERCENT) && self.source == Source::Table {
            Some(format!("{change}, cheaper than the table says: write it down"))
        } else {
            None
        };
        match (&self.source, &why) {
            (Source::ForeignTable, _) => (Verdict::Advice, why),
            (_, Some(_)) => (Verdict::Failed, why),
            (_, None) => (Verdict::Ok, why),
        }
    }
}

/// Lets the base's own gate write its table with the tools `here`.
fn count_base(base: &Base, here: &[Fact]) -> Result<Baseline, String> {
    let table = base.kept("instructions", here, |checkout| {
        let mut cargo = checkout.cargo("bench");
        cargo.args(["--bench", GATE]).env(MODE, "write").env_remove(PLANT);
        output(&mut cargo).map_err(|why| format!("the base cannot be counted: {why}"))?;
        Ok(checkout.sources.join(TABLE_PATH))
    })?;
    INSTRUCTIONS.read_at(&table)
}

/// The base's counts of today's paths. A change that the table has accepted since the base is expected, if both tables come
/// from the same tools.
fn with_accepted_changes(mut counts: Baseline, base_table: &Baseline, table: &Baseline) -> Baseline {
    counts.rows.retain(|(name, _)| table.of(name).is_some());
    for (name, numbers) in counts.rows.iter_mut().filter(|_| table.made_on == base_table.made_on) {
        if let (Some(&[before]), Some(&[now])) = (base_table.of(name), table.of(name)) {
            numbers[0] *= now / before;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn baseline() -> Baseline {
        Baseline::parse("leader read | 2000\nkey | 100\n", 1).unwrap()
    }

    #[test]
    fn a_summary_is_read_as_gungraun_writes_it() {
        let line = |metrics: &str| {
            format!(r#"{{"id":"path_7","profiles":[{{"data":{{"total":{{"metrics":{metrics},"regressions":[]}}}}}}]}}"#)
        };
        let first = line(r#"{"Ir":{"values":{"new":1234}}}"#);
        let again = line(r#"{"Ir":{"change":{"diff_pct":"0"},"values":{"new":1235,"old":1234}}}"#);
        assert_eq!(read(&format!("{first}\n{again}\n")), Ok(vec![(7, 1234), (7, 1235)]));
        for bad in
            [line("{}"), line(r#"{"Ir":{"values":{"old":1234}}}"#), "no JSON".to_owned(), first.replace("_7", "")]
        {
            assert!(read(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn tokio_clock_counts_without_its_caller_and_its_callee_wherever_it_is_inlined() {
        let caller = "fn=caller\n0 128\ncfn=tokio::time::instant::Instant::now\ncalls=130 0\n0 5120\n\n";
        let inlined = "fn=tokio::time::instant::Instant::now\n0 1536\ncfn=real\ncalls=130 0\n0 3584\n";
        let apart = "fn=tokio::time::instant::Instant::now\n0 128\n\nfn=tokio::time::instant::variant::now\n0 1536\n";
        let counts = ["", inlined, apart].map(|clock| of_tokio_clock(&format!("{caller}{clock}")));
        assert_eq!(counts, [0, 1536, 1664]);
    }

    fn expected(source: Source) -> Expected {
        Expected { source, ..Expected::of_table(baseline()) }
    }

    fn base() -> Source {
        Source::Base(Base { commit: "abc".to_owned(), name: "main".to_owned() })
    }

    const CHANGED: [(&str, u64); 2] = [("leader read", 2061), ("key", 96)];
    const MORE: &str = "leader read: 2061 instructions, 2000 expected: +3.0 %, at most +3 %";

    #[test]
    fn table_lets_three_percent_pass_either_way_and_no_more() {
        let table = expected(Source::Table);
        assert_eq!(table.judge(&[("leader read", 2060), ("key", 97)]).summary, "ok, and 2 of 2 with a verdict");
        let fewer = "key: 96 instructions, 100 expected: -4.0 %, cheaper than the table says: write it down";
        assert_eq!(table.judge(&CHANGED).reasons, [MORE, fewer]);
    }

    #[test]
    fn base_fails_a_dearer_path_and_a_table_of_other_tools_only_advises() {
        let judged = expected(base()).judge(&CHANGED);
        assert_eq!((judged.verdict, judged.base.as_deref()), (Verdict::Failed, Some("main, commit abc")));
        assert_eq!(judged.reasons, [MORE]);
        let advice = expected(Source::ForeignTable).judge(&CHANGED);
        assert_eq!((advice.verdict, &*advice.summary), (Verdict::Advice, "advice only, and 2 of 2 without a verdict"));
        assert_eq!(advice.notes, [MORE]);
    }

    #[test]
    fn missing_or_empty_path_fails_with_any_tools_and_a_new_one_has_no_verdict() {
        for source in [Source::Table, base(), Source::ForeignTable] {
            let reasons = expected(source).judge(&[("leader read", 0), ("new", 5), ("newer", 0)]).reasons;
            let missing = "key: in the baseline, and missing from this run";
            assert_eq!(reasons, [missing, "leader read: nothing was counted", "newer: nothing was counted"]);
        }
        let new = expected(Source::Table).judge(&[("leader read", 2000), ("key", 100), ("new", 5)]);
        assert_eq!((new.verdict, &*new.summary), (Verdict::Ok, "not failed, and 1 of 3 without a verdict"));
    }

    #[test]
    fn change_that_the_table_has_accepted_is_expected_of_the_base() {
        let table = |text: &str| Baseline::parse(text, 1).unwrap();
        let counted = table("same | 1000\ndearer | 1000\nremoved | 1000");
        let before = table("@ rustc | 1\nsame | 10\ndearer | 10\nremoved | 10");
        let rows = |now: &str| with_accepted_changes(counted.clone(), &before, &table(now)).rows;
        assert_eq!(rows("@ rustc | 1\nsame | 10\ndearer | 15\nnew | 10"), table("same | 1000\ndearer | 1500").rows);
        assert_eq!(rows("@ rustc | 2\nsame | 12\ndearer | 15"), table("same | 1000\ndearer | 1000").rows);
    }

    #[test]
    fn a_patch_of_the_distribution_is_no_other_library() {
        assert_eq!(libc("ldd (Debian GLIBC 2.36-9+deb12u14) 2.36"), "2.36");
        assert_eq!(libc("ldd (Ubuntu GLIBC 2.39-0ubuntu8.6) 2.39"), "2.39");
        assert_eq!(libc(""), "unknown");
    }
}
