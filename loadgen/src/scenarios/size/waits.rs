//! How many threads of the brokers wait for the disk. On Linux, `/proc/PID/task/TID/stat` shows such a thread in the state `D`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::time::Duration;

use engine::env::Env;
use engine::tasks;

const EVERY: Duration = Duration::from_millis(200);

/// Looks at the brokers' threads.
pub(super) struct DiskWaits {
    env: Env,
    pids: Vec<(String, u32)>,
    /// How many threads waited at each look.
    looks: BTreeMap<String, Vec<u32>>,
}

impl DiskWaits {
    pub(super) fn new(env: &Env, pids: Vec<(String, u32)>) -> DiskWaits {
        DiskWaits { env: env.clone(), pids, looks: BTreeMap::new() }
    }

    /// Looks at intervals until dropped.
    pub(super) async fn watch(&mut self) -> Infallible {
        loop {
            let pids = self.pids.clone();
            let look = move || pids.into_iter().map(|(name, pid)| (name, waiting(pid))).collect::<Vec<_>>();
            for (name, waiting) in tasks::blocking(look).await {
                self.looks.entry(name).or_default().extend(waiting);
            }
            self.env.sleep(EVERY).await;
        }
    }

    /// The average number of waiting threads of a process; `None` when it was never seen.
    pub(super) fn mean(&self, name: &str) -> Option<f64> {
        let looks = self.looks.get(name).filter(|looks| !looks.is_empty())?;
        let mean = f64::from(looks.iter().sum::<u32>()) / looks.len() as f64;
        Some((mean * 100.0).round() / 100.0)
    }
}

/// `None` when the process has ended, or the system does not tell.
fn waiting(pid: u32) -> Option<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    // A thread may end between the listing and the read.
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    Some(stats.filter(|stat| waits_for_disk(stat)).count() as u32)
}

fn waits_for_disk(stat: &str) -> bool {
    // The command is in parentheses and may itself contain parentheses.
    stat.rsplit_once(')').is_some_and(|(_, fields)| fields.trim_start().starts_with('D'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_in_state_d_waits_for_the_disk() {
        let stats = ["12 (nats) server) D 1 12", "12 (D) S 1 12", ""];
        assert_eq!(stats.map(waits_for_disk), [true, false, false]);
    }

    #[test]
    fn mean_is_over_all_looks() {
        let mut waits = DiskWaits::new(&Env::seeded(1), Vec::new());
        waits.looks.insert("n1".to_owned(), vec![0, 3, 1, 0]);
        waits.looks.insert("n2".to_owned(), Vec::new());
        assert_eq!(["n1", "n2", "n3"].map(|name| waits.mean(name)), [Some(1.0), None, None]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn process_that_ended_has_no_waits() {
        assert!(waiting(std::process::id()).is_some() && waiting(u32::MAX >> 1).is_none());
    }
}
