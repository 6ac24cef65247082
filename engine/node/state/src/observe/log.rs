//! The log of this process. A thread writes it to standard error, so a reader that stalls never stops the node.
//!
//! Lines wait in a queue that is bounded in bytes. What does not fit, or cannot be written, is dropped and counted.
//! `tracing-appender` does not serve: when its queue is full, its flush prints to standard output, which may be the same full pipe.
//!
//! Uses [`crate::observe::faults`]. Tests: `engine/node/tests/node/process.rs`.

mod journal;
mod json;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::sync::{LazyLock, OnceLock, mpsc};
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use nodeproto::fault::Kind;
use nodeproto::terminal;
use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;
use tokio::sync::Notify;
use tracing::Level;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

use self::json::Json;
use crate::observe::faults::Faults;

/// The filter of a node without `logging.level`.
pub const NODE_FILTER: &str = "info,async_nats=warn,rmcp=off";

/// How many bytes may wait for the reader.
const WAITING_MAX: usize = 1 << 20;

/// How long a process that ends waits for the reader.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The wait after a full pipe that does not block. The parent chooses that mode.
const FULL_WAIT: Duration = Duration::from_millis(10);

/// The least time between two updates of the fault.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// Whether journald reads the log.
/// A child inherits the variable with another standard error, so systemd names the stream's device and inode.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let own = rustix::fs::fstat(io::stderr()).map(|stream| format!("{}:{}", stream.st_dev, stream.st_ino));
    own.is_ok_and(|own| std::env::var_os("JOURNAL_STREAM").is_some_and(|named| named == *own))
});

/// Set if the log is JSON.
static JSON: OnceLock<Json> = OnceLock::new();
static QUEUE: Mutex<Queue> = Mutex::new(Queue { lines: VecDeque::new(), bytes: 0, dropped: 0, told: 0 });
/// Wakes the writer.
static FILLED: Condvar = Condvar::new();
/// Wakes [`flush`].
static EMPTIED: Condvar = Condvar::new();
/// Wakes [`report`].
static COUNTED: Notify = Notify::const_new();

struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// The size of these lines, and of the one that is being written.
    bytes: usize,
    /// How many lines were dropped, and how many of them the log has named.
    dropped: u64,
    told: u64,
}

/// Writes every later line as JSON, with this node's id. Call it before [`start`].
pub fn use_json(node: &str) {
    JSON.get_or_init(|| Json { node: node.to_owned() });
}

/// The filter of `RUST_LOG`, or else `default`.
///
/// # Errors
/// An invalid filter, with the name of its setting.
pub fn filter(default: &str) -> Result<EnvFilter, String> {
    match engine::input::variable("RUST_LOG").map_err(|error| error.to_string())? {
        Some(given) if !given.is_empty() => parse(&given).map_err(|error| format!("RUST_LOG: {error}")),
        _ => parse(default).map_err(|error| format!("logging.level: {error}")),
    }
}

/// Reads a filter.
pub fn parse(text: &str) -> Result<EnvFilter, String> {
    let directives = coordproto::input::log_filter(text).map_err(|error| error.rule)?;
    EnvFilter::builder().parse(directives).map_err(|error| error.to_string())
}

/// Starts the log.
pub fn start(filter: EnvFilter) {
    let log = tracing_subscriber::fmt().fmt_fields(OneLine).with_env_filter(filter).with_writer(Event(Level::INFO));
    match JSON.get() {
        Some(json) => log.with_ansi(false).event_format(json.clone()).init(),
        None => log.with_ansi(io::stderr().is_terminal()).init(),
    }
    // The standard hook writes to standard error itself.
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
        let text = format!("thread '{}' {panic}{trace}", thread.name().unwrap_or("<unnamed>"));
        say_as(Level::ERROR, "panic", &text);
        if thread.name() == Some("main") {
            flush();
        }
    }));
}

/// Writes a line after those that wait, at every level. It says why the process ends, so it may exceed the queue's limit.
pub fn say(text: &str) {
    say_as(Level::ERROR, "process_failed", text);
}

/// As [`say`], for a doubtful variable.
pub fn warn(text: &str) {
    say_as(Level::WARN, "variable_warning", &format!("crewlet: warning: {text}"));
}

/// As [`say`]. A line of JSON gets this level and this name.
pub fn say_as(level: Level, event: &str, text: &str) {
    let line = match JSON.get() {
        Some(json) => json.said(level, event, text),
        None => format!("{}\n", terminal::message(text)),
    };
    push(journal::with_priority(level, line.as_bytes()), 2 * WAITING_MAX);
}

/// How many lines were dropped.
pub fn dropped() -> u64 {
    QUEUE.lock().dropped
}

/// Waits until every line is written, but not for a reader that stalls.
pub fn flush() {
    // The watchdog calls this while other threads may stand still.
    if let Some(mut queue) = QUEUE.try_lock_for(FLUSH_WITHIN) {
        EMPTIED.wait_while_for(&mut queue, |queue| queue.bytes > 0, FLUSH_WITHIN);
    }
}

/// Prints a text to standard output, which may be the same full pipe. Waits for it only briefly.
pub fn print(text: String) {
    // A collector often reads both outputs as one.
    if JSON.get().is_some() {
        return say_as(Level::INFO, "node_greeting", text.trim_end());
    }
    let (written, is_written) = mpsc::channel();
    if tasks::thread("output", move || written.send(write_all(io::stdout(), terminal::lines(&text).as_bytes()))).is_ok()
    {
        // The node works as well without a reader.
        let _unheard = is_written.recv_timeout(REPORT_EVERY);
    }
}

/// Shows dropped lines as a fault until the reader is back. It never ends.
pub async fn report(env: Env, faults: Faults) {
    loop {
        let (dropped, told) = {
            let queue = QUEUE.lock();
            (queue.dropped, queue.told)
        };
        if dropped > told {
            let detail =
                format!("standard error takes no lines, and {} were dropped: check its reader", dropped - told);
            faults.raise(Kind::LogDropped, "", detail);
        } else {
            faults.clear(Kind::LogDropped, "");
        }
        env.sleep(REPORT_EVERY).await;
        COUNTED.notified().await;
    }
}

/// Writes the fields of an event on one line, so that no text can forge another event or command a terminal.
struct OneLine;

impl<'a> FormatFields<'a> for OneLine {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::line(&text))
    }
}

/// Takes one event. The formatter writes it in one call.
struct Event(Level);

impl MakeWriter<'_> for Event {
    type Writer = Event;

    fn make_writer(&self) -> Event {
        Event(self.0)
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> Event {
        Event(*event.level())
    }
}

impl io::Write for Event {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        push(journal::with_priority(self.0, line), WAITING_MAX);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn push(line: Vec<u8>, most: usize) {
    static HAS_WRITER: OnceLock<bool> = OnceLock::new();
    if !*HAS_WRITER.get_or_init(|| tasks::thread("log", write_lines).is_ok()) {
        // This may block, but a process without threads must still say why it ends.
        let _unheard = write_all(io::stderr(), &line);
        return;
    }
    let mut queue = QUEUE.lock();
    if queue.bytes >= most {
        queue.dropped += 1;
        drop(queue);
        COUNTED.notify_one();
    } else {
        queue.bytes += line.len();
        queue.lines.push_back(line);
        FILLED.notify_one();
    }
}

fn write_lines() {
    loop {
        let mut queue = QUEUE.lock();
        FILLED.wait_while(&mut queue, |queue| queue.lines.is_empty());
        let line = queue.lines.pop_front().unwrap_or_default();
        drop(queue);
        let written = write_all(io::stderr(), &line);

        let mut queue = QUEUE.lock();
        let lines = queue.dropped - queue.told;
        if written.is_err() {
            queue.dropped += 1;
            COUNTED.notify_one();
        } else if lines > 0 && queue.bytes - line.len() <= WAITING_MAX / 2 {
            // The reader is back, and the queue has room for this event.
            queue.told = queue.dropped;
            drop(queue);
            tracing::error!(lines, "log_lines_dropped");
            COUNTED.notify_one();
            queue = QUEUE.lock();
        }
        queue.bytes -= line.len();
        if queue.bytes == 0 {
            EMPTIED.notify_all();
        }
    }
}

/// Writes without the lock of the standard handle, which a blocked write would keep.
fn write_all(to: impl std::os::fd::AsFd, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match rustix::io::write(&to, bytes) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => bytes = &bytes[written..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => std::thread::park_timeout(FULL_WAIT),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs itself again, because a process has one log.
    #[test]
    fn panic_is_one_line_of_json_at_every_level() {
        if std::env::var_os("TEST_ALONE").is_some() {
            use_json("n1");
            start(EnvFilter::new("off"));
            tasks::thread("worker", || panic!("two\n\"lines\"")).unwrap().join().unwrap_err();
            return flush();
        }
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        alone.args(["--exact", "observe::log::tests::panic_is_one_line_of_json_at_every_level"]);
        let log =
            alone.env("TEST_ALONE", "1").env("RUST_BACKTRACE", "1").env_remove("RUST_LOG").output().unwrap().stderr;
        let line: serde_json::Value = serde_json::from_slice(&log).unwrap();
        assert_eq!([&line["level"], &line["event"], &line["node"]], ["error", "panic", "n1"]);
        let message = line["message"].as_str().unwrap();
        assert!(message.starts_with("thread 'worker' panicked") && message.contains("two\n\"lines\"\n"), "{message}");
        assert_eq!(log.split_inclusive(|byte| *byte == b'\n').count(), 1);
    }

    /// ESC, CR and a line end in a provider's error.
    #[test]
    fn event_with_any_text_is_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().fmt_fields(OneLine).with_ansi(false).with_writer(file.reopen().unwrap());
        let error = "a\u{1b}[2J\r\nERROR forged\u{202e}";
        tracing::subscriber::with_default(log.finish(), || tracing::warn!(%error, seat = "ada", "setting_warning"));
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert!(
            text.ends_with("setting_warning error=a\\u{1b}[2J\\r\\nERROR forged\\u{202e} seat=\"ada\"\n"),
            "{text}"
        );
    }
}
