//! A test program, as cargo reports it, and the jobs that run its tests.
//!
//! Uses cargo's JSON messages. Tests: in this file.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde_json::Value;

/// The program with the node's unit tests. Those that match `sim::` run whole fleets on simulated time.
const WITH_SIMULATION: &str = "lib crewlet";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Program {
    /// The kind and the name of its target, such as `test node`.
    pub(crate) name: String,
    pub(crate) executable: String,
    /// Cargo runs a test in the directory of its package.
    pub(crate) package_dir: PathBuf,
}

/// One run of a test program.
pub(crate) struct Job {
    pub(crate) program: Program,
    /// The arguments that choose its tests.
    pub(crate) filter: &'static [&'static str],
    /// Whether its tests run on simulated time, and so at low priority. Their only real deadline detects a hang.
    pub(crate) only_computes: bool,
}

impl Program {
    /// `None` for every other message, such as that of a library or an example. An unreadable message is an error, because it
    /// could hide a test program.
    pub(crate) fn from_cargo_message(line: &str) -> io::Result<Option<Program>> {
        let unreadable = || io::Error::other(format!("cannot read this message of cargo: {line}"));
        let message: Value = serde_json::from_str(line).map_err(|_| unreadable())?;
        if message["profile"]["test"] != true {
            return Ok(None);
        }
        Program::from_artifact(&message).map(Some).ok_or_else(unreadable)
    }

    fn from_artifact(message: &Value) -> Option<Program> {
        let target = &message["target"];
        Some(Program {
            name: format!("{} {}", target["kind"][0].as_str()?, target["name"].as_str()?),
            executable: message["executable"].as_str()?.to_owned(),
            package_dir: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        })
    }

    /// Each of the program's tests is in exactly one job.
    pub(crate) fn into_jobs(self) -> Vec<Job> {
        if self.name != WITH_SIMULATION {
            return vec![Job { program: self, filter: &[], only_computes: false }];
        }
        vec![
            Job { program: self.clone(), filter: &["sim::"], only_computes: true },
            Job { program: self, filter: &["--skip", "sim::"], only_computes: false },
        ]
    }
}

impl fmt::Display for Job {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.program.name)?;
        self.filter.iter().try_for_each(|argument| write!(formatter, " {argument}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reported(kind: &str, name: &str, is_test: bool) -> Option<Program> {
        let message = json!({
            "reason": "compiler-artifact",
            "manifest_path": "/project/node/Cargo.toml",
            "target": {"kind": [kind], "name": name},
            "profile": {"test": is_test},
            "executable": "/project/target/program",
        });
        Program::from_cargo_message(&message.to_string()).unwrap()
    }

    #[test]
    fn only_test_programs_are_taken_from_the_messages() {
        let expected = Program {
            name: "test http".to_owned(),
            executable: "/project/target/program".to_owned(),
            package_dir: "/project/node".into(),
        };
        assert_eq!(reported("test", "http", true), Some(expected));
        assert_eq!(reported("bin", "crewlet", false), None);
        assert_eq!(Program::from_cargo_message(r#"{"reason":"build-finished","success":true}"#).unwrap(), None);
        assert!(Program::from_cargo_message(r#"{"profile":{"test":true}}"#).is_err());
    }

    #[test]
    fn simulation_is_a_job_of_its_own_and_other_programs_run_whole() {
        let jobs = |kind, name| {
            let jobs = reported(kind, name, true).unwrap().into_jobs();
            Vec::from_iter(jobs.iter().map(|job| (job.to_string(), job.only_computes)))
        };
        let simulation = ("lib crewlet sim::".to_owned(), true);
        let others = ("lib crewlet --skip sim::".to_owned(), false);
        assert_eq!(jobs("lib", "crewlet"), [simulation, others]);
        assert_eq!(jobs("lib", "engine"), [("lib engine".to_owned(), false)]);
    }
}
