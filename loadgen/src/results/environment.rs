//! The environment of a run. Two runs are comparable only in the same environment.
//!
//! Host names and addresses are left out on purpose, because people share reports.

use std::fs;

use serde::{Deserialize, Serialize};

/// The environment block of a report. Null means that the value could not be determined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Environment {
    pub cpu_model: Option<String>,
    pub cores: Option<usize>,
    pub kernel: Option<String>,
    pub git_commit: Option<String>,
    pub profile: String,
    #[serde(flatten)]
    pub store: Store,
}

/// The measured store, as described by the code that started or reached it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Store {
    pub nats_server_version: Option<String>,
    pub replicas: Option<usize>,
    pub storage: Option<String>,
    pub sync_interval: Option<String>,
}

impl Environment {
    /// Inspects this machine. Blocking: reads two files.
    pub fn of(store: Store) -> Environment {
        Environment {
            cpu_model: fs::read_to_string("/proc/cpuinfo").ok().and_then(|text| cpu_model(&text)),
            cores: std::thread::available_parallelism().ok().map(usize::from),
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease").ok().map(|text| text.trim().to_owned()),
            // `build.rs` sets it in release builds.
            git_commit: option_env!("LOADGEN_COMMIT").map(str::to_owned),
            profile: if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
            store,
        }
    }
}

fn cpu_model(cpuinfo: &str) -> Option<String> {
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name"))?;
    Some(model.split_once(':')?.1.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_the_name_and_not_the_number() {
        let text = "processor\t: 0\nmodel\t\t: 17\nmodel name\t: AMD EPYC 9R14 : dual\nmodel name\t: other\n";
        assert_eq!(cpu_model(text).as_deref(), Some("AMD EPYC 9R14 : dual"));
        assert_eq!(cpu_model("BogoMIPS\t: 100\n"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_machine_is_described_without_its_name() {
        let environment = Environment::of(Store::default());
        assert!(environment.cores >= Some(1));
        assert!(environment.kernel.as_ref().is_some_and(|kernel| !kernel.is_empty() && !kernel.contains('\n')));
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        assert!(!serde_json::to_string(&environment).unwrap().contains(&format!("\"{}\"", host.trim())));
    }
}
