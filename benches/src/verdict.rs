//! Decides whether the instruction gate fails, or only advises on this machine.
//!
//! Tests: in this file.

use std::fmt;

/// A problem with a benchmark. The text names the benchmark.
#[derive(Clone, Debug, PartialEq)]
pub enum Wrong {
    /// It is slower or faster than the baseline allows. On another machine, or with other tools, this is only advice.
    Changed(String),
    /// It is missing, or was not measured. This fails on every machine.
    Broken(String),
}

impl fmt::Display for Wrong {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Wrong::Changed(why) | Wrong::Broken(why)) = self;
        out.write_str(why)
    }
}

/// The result of a gate's run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// The gate's name in the output and for `cargo bench`.
    pub gate: &'static str,
    /// The number of benchmarks.
    pub all: usize,
    /// The problems.
    pub wrong: Vec<Wrong>,
    /// The benchmarks without a baseline. They do not fail the gate. A unit test checks that the table is complete.
    pub new: Vec<String>,
}

impl Run {
    /// Prints the remarks, and returns the last line. `elsewhere` has the differences to the baseline's machine.
    ///
    /// # Errors
    /// The reasons why the gate fails on this machine, one line for each benchmark.
    pub fn settle(&self, elsewhere: &[String]) -> Result<String, Vec<String>> {
        self.said(elsewhere).iter().for_each(|line| println!("{}: {line}", self.gate));
        let failed = self.failed(elsewhere);
        if failed.is_empty() { Ok(self.end(elsewhere)) } else { Err(failed) }
    }

    /// The remarks beside the verdict.
    fn said(&self, elsewhere: &[String]) -> Vec<String> {
        let listed = |what: &str, those: &[String]| format!("{what}:\n  {}", those.join("\n  "));
        let mut said = Vec::new();
        if !self.new.is_empty() {
            let how = format!("CREWLET_BASELINE=write cargo bench -p benches --bench {}", self.gate);
            said.push(listed(&format!("NEW, so held against nothing; write it down: {how}"), &self.new));
        }
        if !elsewhere.is_empty() {
            said.push(listed("the baseline was made elsewhere, so that a change is advice", elsewhere));
            let changed = self.wrong.iter().filter(|wrong| matches!(wrong, Wrong::Changed(_)));
            let changed: Vec<String> = changed.map(ToString::to_string).collect();
            if !changed.is_empty() {
                said.push(listed("there it would have failed", &changed));
            }
        }
        said
    }

    fn failed(&self, elsewhere: &[String]) -> Vec<String> {
        let here = elsewhere.is_empty();
        let fails = |wrong: &&Wrong| here || matches!(wrong, Wrong::Broken(_));
        self.wrong.iter().filter(fails).map(ToString::to_string).collect()
    }

    /// The last line of a gate that passes. It says "ok" only if every benchmark has a verdict.
    fn end(&self, elsewhere: &[String]) -> String {
        let Run { gate, all, .. } = self;
        let new = self.new.len();
        let word = match new {
            _ if !elsewhere.is_empty() => "advice only",
            0 => "ok",
            _ => "not failed",
        };
        let (count, which) = if new == 0 { (*all, "with") } else { (new, "without") };
        format!("{gate}: {word}, and {count} of {all} {which} a verdict")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run() -> Run {
        Run { gate: "instructions", all: 33, ..Run::default() }
    }

    fn elsewhere() -> Vec<String> {
        vec!["libc: 2.39 here, 2.36 in the baseline".to_owned()]
    }

    #[test]
    fn elsewhere_a_change_is_advice_and_what_is_broken_fails() {
        let wrong = vec![Wrong::Changed("slow".to_owned()), Wrong::Broken("gone".to_owned())];
        let both = Run { wrong, ..run() };
        assert_eq!(both.settle(&[]), Err(vec!["slow".to_owned(), "gone".to_owned()]));
        assert_eq!(both.settle(&elsewhere()), Err(vec!["gone".to_owned()]));
        let slow = Run { wrong: both.wrong[..1].to_vec(), ..run() };
        assert_eq!(slow.settle(&elsewhere()), Ok("instructions: advice only, and 33 of 33 with a verdict".to_owned()));
        assert_eq!(slow.said(&elsewhere())[1], "there it would have failed:\n  slow");
    }

    #[test]
    fn run_is_ok_only_with_the_tools_of_the_baseline() {
        assert_eq!(run().settle(&[]), Ok("instructions: ok, and 33 of 33 with a verdict".to_owned()));
        let told =
            "the baseline was made elsewhere, so that a change is advice:\n  libc: 2.39 here, 2.36 in the baseline";
        assert_eq!(run().said(&elsewhere()), [told]);
    }

    #[test]
    fn what_is_new_is_said_and_does_not_fail_and_is_not_ok_either() {
        let new = Run { new: vec!["bench".to_owned()], ..run() };
        assert!(
            new.said(&[])[0].ends_with("CREWLET_BASELINE=write cargo bench -p benches --bench instructions:\n  bench")
        );
        assert_eq!(new.settle(&[]), Ok("instructions: not failed, and 1 of 33 without a verdict".to_owned()));
    }
}
