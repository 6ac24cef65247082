//! For tests: captures the log of the current thread.

use std::io;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tracing::Dispatch;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::{DefaultGuard, set_default};

/// With one subscriber in the process, `tracing` lets the first thread that reaches an event disable it for all threads.
static SECOND_SUBSCRIBER: LazyLock<Dispatch> =
    LazyLock::new(|| tracing_subscriber::fmt().with_max_level(LevelFilter::OFF).into());

/// The log of one thread, until the guard created with it is dropped.
#[derive(Clone, Default)]
pub(crate) struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl CapturedLog {
    pub(crate) fn begin() -> (CapturedLog, DefaultGuard) {
        LazyLock::force(&SECOND_SUBSCRIBER);
        let log = CapturedLog::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        (log, set_default(subscriber))
    }

    /// The lines since the last call that contain `event`.
    pub(crate) fn take(&self, event: &str) -> Vec<String> {
        let written = String::from_utf8(std::mem::take(&mut *self.0.lock())).unwrap();
        written.lines().filter(|line| line.contains(event)).map(str::to_owned).collect()
    }
}

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_that_another_thread_reached_first_is_captured() {
        let event = || tracing::info!("reached twice");
        let (log, _logged) = CapturedLog::begin();
        crate::tasks::thread("other-test", event).unwrap().join().unwrap();
        event();
        assert_eq!(log.take("reached twice").len(), 1);
    }
}
