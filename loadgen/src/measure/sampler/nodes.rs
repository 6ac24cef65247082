//! The CPU of the nodes that a run starts, with that of their children. Uses `/proc`. Tests: `sampler/tests.rs`.

use std::time::Duration;

use engine::env::Instant;
use testbed::process;

use super::{Process, Reading, Sampler, tenths};

impl Sampler {
    /// Counts process `pid` and its children as the run's node `name`, and not as other work.
    #[cfg(any(test, feature = "rollout"))]
    pub(crate) fn set_node(&self, name: &str, pid: Option<u32>) {
        let at = self.now();
        self.state.lock().nodes.entry(name.to_owned()).or_default().set_pid(pid, at);
    }

    /// The process of a node; `None` while it has none.
    #[cfg(feature = "rollout")]
    pub(crate) fn node_pid(&self, name: &str) -> Option<u32> {
        self.state.lock().nodes.get(name)?.pid
    }

    /// The most resident memory that one node had in a sample, without its children.
    #[cfg(feature = "rollout")]
    pub(crate) fn node_rss_bytes_max(&self) -> Option<u64> {
        self.state.lock().nodes.values().filter_map(|node| node.rss_bytes_max).max()
    }

    /// The mean CPU of all nodes together between `from` and `to`; 100 is one fully used core. `None` without samples.
    pub(crate) fn nodes_cpu_percent(&self, from: Instant, to: Instant) -> Option<f64> {
        let from = from.since(self.origin);
        let to = to.since(self.origin);
        let state = self.state.lock();
        state.nodes.values().filter_map(|node| node.cpu_percent(from, to)).reduce(|sum, more| sum + more).map(tenths)
    }
}

impl Process {
    /// Samples the process together with its descendants.
    pub(super) fn sample_with_children(&mut self, at: Duration) {
        if let Some(pid) = self.pid {
            self.push(at, Reading::of(pid).and_then(|own| Some(Reading { cpu_ticks: ticks(pid)?, ..own })));
        }
    }
}

/// The CPU time of a process and of its descendants, also of those that have ended. See proc(5).
fn ticks(pid: u32) -> Option<u64> {
    let stat = process::stat(pid)?;
    let own = stat.utime + stat.stime + (stat.cutime + stat.cstime).cast_unsigned();
    Some(own + process::children(pid).into_iter().filter_map(ticks).sum::<u64>())
}
