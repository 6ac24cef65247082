//! The gauges of a member's disk and memory. It reads them in the background, because a disk can hang.
//!
//! Uses [`crate::broker::System`]. Tests: in this file, and `engine/node/tests/node/aged.rs`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::observe::metrics::node::{BROKER_MEMORY, DISK_FREE, DISK_USED, MEMORY_LIMIT};
use crewlet_state::observe::metrics::{Metric, Sources};
use engine::env::Env;
use engine::tasks;
use parking_lot::Mutex;

use crate::broker::System;

const READ_INTERVAL: Duration = Duration::from_secs(60);
const FILE_BYTES_MAX: usize = 1 << 16;

/// Runs as long as the member.
pub async fn export(env: Env, system: System, directory: PathBuf, sources: Sources) {
    let latest = Arc::new(Mutex::new((env.now(), Vec::<(&Metric, u64)>::new())));
    let shown = latest.clone();
    let clock = env.clone();
    let _shown = sources.add(move |page| {
        let (read_at, samples) = &*shown.lock();
        for (metric, bytes) in samples.iter().filter(|_| clock.now().since(*read_at) < READ_INTERVAL * 3) {
            page.set(metric, &[], *bytes as f64);
        }
    });
    loop {
        let directory = directory.clone();
        let (disk, limit) = tasks::blocking(move || (rustix::fs::statvfs(directory), memory_limit(read_text))).await;
        let mut samples = Vec::from_iter(limit.map(|bytes| (&MEMORY_LIMIT, bytes)));
        samples.extend(system.memory().await.map(|bytes| (&BROKER_MEMORY, bytes)));
        if let Ok(disk) = disk {
            let blocks = [(&DISK_USED, disk.f_blocks.saturating_sub(disk.f_bfree)), (&DISK_FREE, disk.f_bavail)];
            samples.extend(blocks.map(|(metric, blocks)| (metric, blocks.saturating_mul(disk.f_frsize))));
        }
        *latest.lock() = (env.now(), samples);
        env.sleep(READ_INTERVAL).await;
    }
}

/// Empty for a file that this system lacks.
fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&engine::input::read(path, FILE_BYTES_MAX).unwrap_or_default()).into_owned()
}

/// The least of the host's memory and the limits of this process's cgroup and its parents.
fn memory_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let host = read("/proc/meminfo".as_ref());
    let mut least = host.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<u64>().ok()? << 10;
    for line in read("/proc/self/cgroup".as_ref()).lines() {
        let (root, group, file) = match (line.strip_prefix("0::/"), line.split_once(":memory:/")) {
            (Some(group), _) => ("/sys/fs/cgroup", group, "memory.max"),
            (_, Some((_, group))) => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        for group in Path::new(group).ancestors() {
            least = least.min(read(&Path::new(root).join(group).join(file)).trim().parse().unwrap_or(u64::MAX));
        }
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limit_is_the_least_of_the_host_and_all_parent_cgroups() {
        for (groups, expected) in
            [("", 8192), ("0::/other\n", 8192), ("0::/pod/node\n", 500), ("4:memory:/docker/1\n", 700)]
        {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:  8 kB\nMemFree:  1 kB\n",
                "/proc/self/cgroup" => groups,
                "/sys/fs/cgroup/pod/memory.max" => "500\n",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "700\n",
                _ => "max\n",
            };
            assert_eq!(memory_limit(|path| read(path).to_owned()), Some(expected), "{groups}");
        }
        assert_eq!(memory_limit(|_| String::new()), None);
    }
}
