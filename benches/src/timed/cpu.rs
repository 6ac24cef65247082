//! Reads the CPU time of processes in nanoseconds. The 10 ms ticks of `/proc/PID/stat` are too coarse for a slice.
//!
//! Uses `/proc/PID/task/*/schedstat`. Tests: in this file.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

/// The CPU time of each thread at one instant.
#[derive(Debug)]
pub(super) struct Reading(HashMap<PathBuf, u64>);

impl Reading {
    /// Reads all threads of these processes.
    pub(super) fn of(pids: &[u32]) -> Result<Reading, String> {
        let mut threads = HashMap::new();
        for pid in pids {
            let tasks = format!("/proc/{pid}/task");
            let failed = |why: &dyn std::fmt::Display| format!("cannot read CPU time from {tasks}/*/schedstat: {why}");
            let mut total = 0;
            for thread in fs::read_dir(&tasks).map_err(|error| failed(&error))? {
                let path = thread.map_err(|error| failed(&error))?.path();
                let text = match fs::read_to_string(path.join("schedstat")) {
                    Ok(text) => text,
                    // The thread has just ended.
                    Err(error) if error.kind() == ErrorKind::NotFound || !path.exists() => continue,
                    Err(error) => return Err(failed(&error)),
                };
                let nanos: u64 = text.split(' ').next().unwrap_or_default().parse().map_err(|error| failed(&error))?;
                total += nanos;
                threads.insert(path, nanos);
            }
            if total == 0 {
                return Err(failed(&"this kernel does not count it"));
            }
        }
        Ok(Reading(threads))
    }

    /// The CPU time used since an earlier reading. A thread that ended in between is left out.
    pub(super) fn since(&self, earlier: &Reading) -> Duration {
        let used = |(thread, now): (&PathBuf, &u64)| now.saturating_sub(earlier.0.get(thread).copied().unwrap_or(0));
        Duration::from_nanos(self.0.iter().map(used).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_time_counts_new_threads_and_skips_ended_ones() {
        let reading = |threads: [(&str, u64); 2]| Reading(threads.map(|(name, nanos)| (name.into(), nanos)).into());
        let (earlier, later) = (reading([("kept", 10), ("ended", 900)]), reading([("kept", 15), ("new", 2)]));
        assert_eq!(later.since(&earlier), Duration::from_nanos(7));
    }

    #[test]
    fn missing_process_is_an_error_that_names_the_file() {
        let why = Reading::of(&[u32::MAX]).unwrap_err();
        assert!(why.starts_with("cannot read CPU time from /proc/4294967295/task/*/schedstat: "), "{why}");
    }
}
