//! Ends the process when its seat host stands still for longer than its leases last.
//!
//! Other nodes then hold its seats, and a late write could follow. The watchdog is an OS thread, because the runtime may be
//! what stands still. Tests: in this file, and `engine/node/tests/node/run/frozen.rs`.

use std::io;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use engine::env::{Env, Instant};
use engine::tasks;

use crate::observe::log;

/// The exit status of a process that the watchdog ended.
pub const STATUS: u8 = 75;

/// The longest time between two looks at the beats.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The value of a beat that has ended.
const ENDED: u64 = u64::MAX;

/// When a duty last said that it is alive. Clones share it.
#[derive(Clone)]
pub struct Beat(Arc<Inner>);

struct Inner {
    env: Env,
    started: Instant,
    last_ms: AtomicU64,
}

impl Beat {
    /// A duty that begins now.
    pub fn new(env: Env) -> Beat {
        let started = env.now();
        Beat(Arc::new(Inner { env, started, last_ms: AtomicU64::new(0) }))
    }

    /// Says that the duty is alive.
    pub fn now(&self) {
        self.0.last_ms.store(millis(self.since_start()), Ordering::Relaxed);
    }

    /// Says that the duty has ended. It cannot stand still any more.
    pub fn end(&self) {
        self.0.last_ms.store(ENDED, Ordering::Relaxed);
    }

    /// The time since the last sign of life. `None` for a duty that has ended.
    pub fn age(&self) -> Option<Duration> {
        self.last().map(|last| self.since_start().saturating_sub(last))
    }

    fn since_start(&self) -> Duration {
        self.0.env.now().since(self.0.started)
    }

    fn last(&self) -> Option<Duration> {
        let last = self.0.last_ms.load(Ordering::Relaxed);
        (last != ENDED).then(|| Duration::from_millis(last))
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(ENDED - 1)
}

/// What the watchdog does after a look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Looks again.
    Watch,
    /// Stops looking, because the duty has ended.
    StandDown,
    /// Ends the process, which stood still for this long.
    End(Duration),
}

/// Judges the last beat at `now`. The look before was at `looked`.
fn judge(beat: Option<Duration>, looked: Duration, now: Duration, most: Duration) -> Verdict {
    let Some(beat) = beat else { return Verdict::StandDown };
    // A process that was frozen wakes with a fresh beat, so the watchdog's own gap counts too.
    let lag = now.saturating_sub(beat.min(looked));
    if lag > most { Verdict::End(lag) } else { Verdict::Watch }
}

/// The running watchdog. Dropping it disarms it.
pub struct Watchdog {
    disarm: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Ends the process when the beat is older than `most`, the TTL of the leases.
    ///
    /// # Errors
    /// When the system cannot create a thread.
    pub fn start(beat: Beat, most: Duration) -> io::Result<Watchdog> {
        let (disarm, disarmed) = mpsc::channel::<()>();
        let mut looked = beat.since_start();
        let every = LOOK_EVERY.min(most / 5);
        let mut look = move || {
            let now = beat.since_start();
            judge(beat.last(), std::mem::replace(&mut looked, now), now, most)
        };
        #[cfg(all(test, target_os = "linux"))]
        if crate::sim::is_running() {
            let is_armed = move || disarmed.try_recv() == Err(mpsc::TryRecvError::Empty);
            crate::sim::end_when(every, move || is_armed() && matches!(look(), Verdict::End(_)));
            return Ok(Watchdog { disarm: Some(disarm), thread: None });
        }
        let watch = move || {
            while disarmed.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                match look() {
                    Verdict::Watch => {}
                    Verdict::StandDown => return tracing::info!("watchdog_stood_down"),
                    Verdict::End(lag) => end(lag, most),
                }
            }
        };
        let thread = tasks::thread("watchdog", watch)?;
        Ok(Watchdog { disarm: Some(disarm), thread: Some(thread) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.disarm = None;
        if let Some(thread) = self.thread.take() {
            // A panic of that thread changes nothing any more.
            let _ended = thread.join();
        }
    }
}

/// Ends the process without unwinding, because a destructor could wait for what stands still.
fn end(lag: Duration, most: Duration) -> ! {
    let lag = lag.as_secs_f32();
    let most = most.as_secs_f32();
    let text = format!(
        "crewlet: watchdog_ended_the_process: no progress for {lag:.1} s, longer than the lease TTL of {most:.1} s"
    );
    log::say_as(tracing::Level::ERROR, "watchdog_ended_the_process", &text);
    log::flush();
    process::exit(STATUS.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_ends_after_an_old_beat_or_a_gap_between_two_looks() {
        let s = Duration::from_secs;
        let judged = |beat, looked, now| judge(beat, s(looked), s(now), s(45));
        assert_eq!(judged(Some(s(100)), 144, 145), Verdict::Watch);
        assert_eq!(judged(Some(s(100)), 145, 146), Verdict::End(s(46)));
        assert_eq!(judged(Some(s(160)), 100, 160), Verdict::End(s(60)));
        assert_eq!(judged(None, 100, 160), Verdict::StandDown);
    }

    #[test]
    fn watchdog_stands_down_when_its_duty_ends_and_when_it_is_disarmed() {
        let beat = Beat::new(Env::seeded(1));
        beat.now();
        assert!(beat.last().is_some());
        let watchdog = Watchdog::start(beat.clone(), Duration::from_secs(3600)).unwrap();
        drop(watchdog);
        beat.end();
        let watchdog = Watchdog::start(beat, Duration::from_millis(5)).unwrap();
        let ended = watchdog.thread.as_ref().unwrap();
        while !ended.is_finished() {
            std::thread::yield_now();
        }
    }
}
