//! What a user gives to a program passes `engine::input`, which decodes it and limits its size.
//!
//! The test looks for the usual calls, line by line. It does not see a file that is opened and read in two steps.

use super::tree;

/// Calls that read a whole file, a variable or standard input.
const READS: [&str; 4] = ["env::var(", "fs::read(", "fs::read_to_string(", "io::stdin()"];

/// The files that may use them, and what they read. A line that names `/proc` needs no entry.
const ALLOWED: [(&str, &str); 17] = [
    ("engine/src/input.rs", "the reader itself"),
    ("engine/node/cluster/src/broker/blocks.rs", "the broker's data"),
    ("engine/node/cluster/src/broker/damage.rs", "the broker's data"),
    ("engine/src/broker/directory.rs", "files below /proc"),
    ("engine/src/broker/kept.rs", "the broker's own notes"),
    ("engine/node/cluster/src/broker/replica.rs", "the broker's data"),
    ("engine/node/cluster/src/broker/survivor.rs", "the broker's data"),
    ("engine/node/cluster/src/backup/cold.rs", "the node's own note"),
    ("engine/node/cluster/src/backup/leases.rs", "the node's own export"),
    ("engine/node/src/duties/backups.rs", "the node's own note"),
    ("engine/node/src/cli/guard.rs", "a pipe from its parent"),
    ("engine/node/src/run/earlier.rs", "the node's own note"),
    ("loadgen/src/nodes/logs.rs", "the logs of its nodes"),
    ("loadgen/src/measure/sampler.rs", "files below /proc"),
    ("loadgen/src/scenarios/size/waits.rs", "files below /proc"),
    ("loadgen/src/cli/remote.rs", "the requests of a test"),
    ("loadgen/src/nodes/tool.rs", "the requests of a node"),
];

#[test]
fn input_passes_the_one_reader() {
    let is_program =
        |path: &str| path.contains("/src/") && path.starts_with("engine/") || path.starts_with("loadgen/src/");
    let is_test = |path: &str| path.ends_with("/tests.rs") || path.contains("/tests/");
    let mut readers = Vec::new();
    for file in tree::files(&[".rs"]).into_iter().filter(|file| is_program(&file.path) && !is_test(&file.path)) {
        let code = file.text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let mut lines = code.lines().filter(|line| !line.trim_start().starts_with("//") && !line.contains("\"/proc/"));
        if let Some(line) = lines.find(|line| READS.iter().any(|read| line.contains(read))) {
            let is_allowed = ALLOWED.iter().any(|(path, _)| *path == file.path);
            assert!(is_allowed, "{}: use engine::input for what a user gives: {}", file.path, line.trim());
            readers.push(file.path);
        }
    }
    for (path, what) in ALLOWED {
        assert!(readers.iter().any(|reader| reader == path), "{path} no longer reads {what}: remove its entry");
    }
}
