//! Tells journald the priority of each line, for `journalctl -p`. It removes the prefix, see sd-daemon(3).
//!
//! Tests: `engine/node/tests/node/process/manager.rs`.

use tracing::Level;

use super::IS_JOURNAL;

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
