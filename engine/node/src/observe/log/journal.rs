//! Tells journald the priority of each line, for `journalctl -p`. It removes the prefix, see sd-daemon(3).
//!
//! Tests: `engine/node/tests/node/process/manager.rs`.

use std::sync::LazyLock;

use tracing::Level;

/// A child inherits the variable with another standard error, so systemd names the stream's device and inode.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let own = rustix::fs::fstat(std::io::stderr()).map(|stream| format!("{}:{}", stream.st_dev, stream.st_ino));
    own.is_ok_and(|own| std::env::var_os("JOURNAL_STREAM").is_some_and(|named| named == *own))
});

pub(super) fn with_priority(level: Level, text: &[u8]) -> Vec<u8> {
    let prefix = match level {
        _ if !*IS_JOURNAL => return text.to_vec(),
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    text.split_inclusive(|byte| *byte == b'\n').flat_map(|line| prefix.iter().chain(line)).copied().collect()
}
