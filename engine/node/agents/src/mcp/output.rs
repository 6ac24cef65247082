//! Copies what a server writes to its standard error into the log, without secrets and with a limit.
//!
//! Tests: in this file.

use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};

use super::spec::Spec;

/// The longest part of a line that is logged.
const LINE_MAX: usize = 1024;
/// How many lines are logged in each [`WINDOW`].
const LINES_MAX: usize = 60;
const WINDOW: Duration = Duration::from_secs(60);

/// Logs the lines of `from` until it closes.
pub(super) async fn log(env: Env, server: String, spec: Arc<Spec>, from: impl AsyncRead + Unpin) {
    copy(&env, &spec, from, |line| match line {
        Line::Text(text) => tracing::info!(server, text, "mcp_server_output"),
        Line::Dropped(lines) => tracing::warn!(server, lines, "mcp_server_output_dropped"),
    })
    .await;
}

#[derive(Debug, PartialEq)]
enum Line {
    Text(String),
    /// So many lines were above the limit.
    Dropped(usize),
}

async fn copy(env: &Env, spec: &Spec, from: impl AsyncRead + Unpin, mut to: impl FnMut(Line)) {
    let mut from = BufReader::new(from);
    let mut line = Vec::new();
    let mut since = env.now();
    let mut lines = 0_usize;
    while read_line(&mut from, &mut line, LINE_MAX + spec.secrets.longest()).await {
        if env.now().since(since) >= WINDOW {
            if lines > LINES_MAX {
                to(Line::Dropped(lines - LINES_MAX));
            }
            since = env.now();
            lines = 0;
        }
        lines += 1;
        if lines <= LINES_MAX {
            to(Line::Text(spec.secrets.redact(&line, LINE_MAX)));
        }
    }
    if lines > LINES_MAX {
        to(Line::Dropped(lines - LINES_MAX));
    }
}

/// Reads a line, and keeps its first `most` bytes. Returns false at the end.
async fn read_line(from: &mut (impl AsyncBufReadExt + Unpin), line: &mut Vec<u8>, most: usize) -> bool {
    line.clear();
    let mut begun = false;
    loop {
        let Ok(read) = from.fill_buf().await else { return begun };
        if read.is_empty() {
            return begun;
        }
        begun = true;
        let end = read.iter().position(|byte| *byte == b'\n');
        let text = &read[..end.unwrap_or(read.len())];
        line.extend_from_slice(&text[..text.len().min(most - line.len())]);
        let used = end.map_or(read.len(), |end| end + 1);
        from.consume(used);
        if end.is_some() {
            return true;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::AsyncWriteExt;

    use super::super::spec::tests::spec;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_is_logged_up_to_its_limits() {
        let (env, spec) = (Env::seeded(1), spec(json!({"command": "wiki", "env": {"KEY": "${KEY}"}}), "hunter2"));
        let (mut server, ours) = tokio::io::duplex(64);
        let writes = async {
            // The cut would divide the secret.
            let long = format!("{}hunter2{}\n", "x".repeat(LINE_MAX - 3), "y".repeat(1 << 20));
            server.write_all(long.as_bytes()).await.unwrap();
            server.write_all("line\n".repeat(LINES_MAX + 4).as_bytes()).await.unwrap();
            env.sleep(WINDOW).await;
            server.write_all(b"later, without an end").await.unwrap();
            drop(server);
        };
        let mut lines = Vec::new();
        tokio::join!(copy(&env, &spec, ours, |line| lines.push(line)), writes);
        assert_eq!(lines[0], Line::Text(format!("{}***", "x".repeat(LINE_MAX - 3))));
        assert_eq!(lines[1], Line::Text("line".to_owned()));
        let rest = [Line::Dropped(5), Line::Text("later, without an end".to_owned())];
        assert_eq!((lines.len(), &lines[LINES_MAX..]), (LINES_MAX + 2, &rest[..]));
    }
}
