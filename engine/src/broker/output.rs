//! Copies a server's output to this process's log, and finds the lines that report a failed store.
//!
//! Tests: in this file.

use std::collections::VecDeque;
use std::path::PathBuf;

/// The number of lines to keep for the report of an unexpected exit.
const LAST_LINES_MAX: usize = 20;

/// The prefixes of harmless warnings that every start or stop causes. They are logged at a lower level. The readiness check
/// reports missing members and leaders itself. The server repeats the warning if a route stays down.
const ROUTINE_WARNINGS: [&str; 5] = [
    "Plaintext passwords detected",
    "Error trying to connect to route (attempt 1)",
    "Waiting for routing to be established",
    "JetStream has not established contact with a meta leader",
    "Metalayer blocking snapshot",
];

/// Parts of the lines after which a server refuses writes until its next start. It takes its storage limit from the free
/// space at its start.
const FATAL_WRITE_ERRORS: [&str; 4] =
    [CRITICAL_WRITE_ERROR, "will be DISABLED", "permission denied while writing", "file resource limits exceeded"];

/// It lacks its first letter, so that it matches in either case. The cause follows it.
const CRITICAL_WRITE_ERROR: &str = "ritical write error: ";

/// A line that calls for action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerAlarm {
    /// A write failed, in these words.
    Write(String),
    /// This file has a broken record. Its path is below the server's directory.
    Damage(PathBuf),
}

impl ServerAlarm {
    /// The alarm in a line of the server's output, if it has one.
    pub fn of(line: &str) -> Option<ServerAlarm> {
        let (ServerLogLevel::Error | ServerLogLevel::Warn, text) = parse(line) else { return None };
        if FATAL_WRITE_ERRORS.iter().any(|part| text.contains(part)) {
            let cause = match text.split_once(CRITICAL_WRITE_ERROR) {
                Some((_, cause)) => cause,
                None => text,
            };
            return Some(ServerAlarm::Write(cause.to_owned()));
        }
        let (_, rest) = text.split_once("corrupt record state in ")?;
        let (file, _) = rest.split_once(": ")?;
        Some(ServerAlarm::Damage(file.into()))
    }
}

/// The words of a line about a route that TLS refused. A probe of the port ends in EOF, and does not count.
pub fn failed_handshake(line: &str) -> Option<&str> {
    line.split_once("TLS route handshake error: ").map(|(_, words)| words).filter(|words| words.contains("tls: "))
}

/// The last lines of one server run.
#[derive(Default)]
pub(super) struct LastLines(VecDeque<String>);

impl LastLines {
    /// Logs a line with the target `nats_server`, and keeps it.
    pub(super) fn log(&mut self, member: &str, line: String) {
        let (level, text) = parse(&line);
        match level {
            ServerLogLevel::Error => tracing::error!(target: "nats_server", member, "{text}"),
            ServerLogLevel::Warn => tracing::warn!(target: "nats_server", member, "{text}"),
            ServerLogLevel::Debug => tracing::debug!(target: "nats_server", member, "{text}"),
            ServerLogLevel::Trace => tracing::trace!(target: "nats_server", member, "{text}"),
        }
        if self.0.len() == LAST_LINES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(line);
    }

    /// The kept lines, the oldest first.
    pub(super) fn into_lines(self) -> Vec<String> {
        self.0.into()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum ServerLogLevel {
    Error,
    Warn,
    Debug,
    Trace,
}

/// Splits a line into level and text. Lines without a level tag are errors: a refused configuration or a crash.
fn parse(line: &str) -> (ServerLogLevel, &str) {
    let Some((tag, text)) = split_tag(line) else {
        return (ServerLogLevel::Error, line);
    };
    let level = match tag {
        "INF" | "DBG" => ServerLogLevel::Debug,
        "TRC" => ServerLogLevel::Trace,
        _ if ROUTINE_WARNINGS.iter().any(|start| text.trim_start().starts_with(start)) || is_end_of_route(text) => {
            ServerLogLevel::Debug
        }
        // A probe of the port for clients.
        _ if text.contains(" - cid:") && text.ends_with("TLS handshake error: EOF") => ServerLogLevel::Debug,
        "WRN" => ServerLogLevel::Warn,
        _ => ServerLogLevel::Error,
    };
    (level, text.trim())
}

/// The tag and the text of a line of the form `[pid] [TAG] text`.
fn split_tag(line: &str) -> Option<(&str, &str)> {
    let (pid, rest) = line.strip_prefix('[')?.split_once("] [")?;
    if !pid.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    rest.split_once(']')
}

/// Whether a line reports a route (`rid`) that closed with unsent data. Members cause this when both dial, and at every
/// stop. Real failures are reported elsewhere.
fn is_end_of_route(text: &str) -> bool {
    text.contains(" - rid:") && text.contains(" - Error flushing: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_follow_the_tag() {
        assert_eq!(parse("[12] [INF] Server is ready"), (ServerLogLevel::Debug, "Server is ready"));
        assert_eq!(parse("[12] [WRN] slow"), (ServerLogLevel::Warn, "slow"));
        assert_eq!(parse("[12] [ERR] [x] y"), (ServerLogLevel::Error, "[x] y"));
        assert_eq!(parse("[12] [FTL] gone"), (ServerLogLevel::Error, "gone"));
        assert_eq!(parse("[12] [WRN] Plaintext passwords detected, use nkeys or bcrypt").0, ServerLogLevel::Debug);
        let route = "[12] [ERR] Error trying to connect to route (attempt";
        assert_eq!(parse(&format!("{route} 1): dial tcp")).0, ServerLogLevel::Debug);
        assert_eq!(parse(&format!("{route} 3600): dial tcp")).0, ServerLogLevel::Error);
        let flush = |what| format!("[12] [ERR] 127.0.0.1:1 - {what}:11 - Error flushing: writev tcp: broken pipe");
        assert_eq!((parse(&flush("rid")).0, parse(&flush("cid")).0), (ServerLogLevel::Debug, ServerLogLevel::Error));
        let refused = "nats-server: nats.conf:3:1: unknown field";
        assert_eq!(parse(refused), (ServerLogLevel::Error, refused));
        assert_eq!(parse("panic: [1] [INF] x").0, ServerLogLevel::Error);
    }

    #[test]
    fn failed_write_and_broken_record_are_alarms_and_a_lost_quorum_is_not() {
        let write = ServerAlarm::of("[1] [ERR] RAFT [a - b] Critical write error: write data/2.blk: file too large");
        assert_eq!(write, Some(ServerAlarm::Write("write data/2.blk: file too large".to_owned())));
        let full = "JetStream out of resources, will be DISABLED";
        assert_eq!(ServerAlarm::of(&format!("[1] [ERR] {full}")), Some(ServerAlarm::Write(full.to_owned())));
        let broken =
            ServerAlarm::of("[1] [WRN] Filestore [S] indexCacheBuf corrupt record state in data/1.blk: dlen 111");
        assert_eq!(broken, Some(ServerAlarm::Damage("data/1.blk".into())));
        assert_eq!(ServerAlarm::of("[1] [WRN] JetStream cluster stream 'CREWLET > S' has NO quorum, stalled"), None);
        assert_eq!(ServerAlarm::of("[1] [WRN] Filestore [S] Stream state too short (1 bytes)"), None);
    }

    #[test]
    fn the_last_lines_are_kept() {
        let mut tail = LastLines::default();
        (0..50).for_each(|n| tail.log("n1", format!("[1] [INF] {n}")));
        let lines = tail.into_lines();
        assert_eq!((lines.len(), lines[0].as_str(), lines[19].as_str()), (20, "[1] [INF] 30", "[1] [INF] 49"));
    }
}
