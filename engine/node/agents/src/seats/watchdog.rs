//! Ends the process when its seat host stands still for longer than its leases last.
//!
//! Other nodes then hold its seats, and a late write could follow. The watchdog is an OS thread, because the runtime
//! may be what stands still. Tests: in this file, and `engine/node/tests/node/run/frozen.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, process};

use crewlet_state::observe::log;
use engine::env::{Env, Instant};
use engine::tasks;

/// The exit status of a process that the watchdog ended.
pub const STATUS: u8 = 75;

/// The longest time between two checks of the beat.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The value of a beat that has ended.
const ENDED: u64 = u64::MAX;

/// The last sign of life of a loop, such as that of the seat host. Clones share it.
#[derive(Clone)]
pub struct Beat(Arc<SharedBeat>);

struct SharedBeat {
    env: Env,
    started: Instant,
    last_ms: AtomicU64,
}

impl Beat {
    /// The beat of a loop that begins now.
    pub fn new(env: Env) -> Beat {
        let started = env.now();
        Beat(Arc::new(SharedBeat { env, started, last_ms: AtomicU64::new(0) }))
    }

    /// Records a sign of life.
    pub fn now(&self) {
        self.0.last_ms.store(millis(self.since_start()), Ordering::Relaxed);
    }

    /// Records that the loop has ended, so that the watchdog expects no further beats.
    pub fn end(&self) {
        self.0.last_ms.store(ENDED, Ordering::Relaxed);
    }

    /// The time since the last sign of life. `None` for a loop that has ended.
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

/// What the watchdog does after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchdogAction {
    /// Checks again later.
    Watch,
    /// Stops checking, because the loop has ended.
    StandDown,
    /// Ends the process, which stood still for this long.
    End(Duration),
}

/// Judges the last beat. All times count from the creation of the [`Beat`].
fn judge(beat: Option<Duration>, last_check: Duration, now: Duration, lag_max: Duration) -> WatchdogAction {
    let Some(beat) = beat else { return WatchdogAction::StandDown };
    // After the whole process was frozen, the host may beat before this thread wakes.
    // So the gap between two checks counts too.
    let lag = now.saturating_sub(beat.min(last_check));
    if lag > lag_max { WatchdogAction::End(lag) } else { WatchdogAction::Watch }
}

/// The running watchdog. Dropping it disarms it.
pub struct Watchdog {
    disarm: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Ends the process when the beat is older than `lag_max`, the TTL of the leases.
    ///
    /// # Errors
    /// When the system cannot create a thread.
    pub fn start(beat: Beat, lag_max: Duration) -> io::Result<Watchdog> {
        let (disarm, disarmed) = mpsc::channel::<()>();
        let mut last_check = beat.since_start();
        let interval = CHECK_INTERVAL_MAX.min(lag_max / 5);
        let mut check = move || {
            let now = beat.since_start();
            judge(beat.last(), std::mem::replace(&mut last_check, now), now, lag_max)
        };
        #[cfg(feature = "simulation")]
        if let Some(simulation) = crewlet_state::support::simulation::running() {
            let is_armed = move || disarmed.try_recv() == Err(mpsc::TryRecvError::Empty);
            simulation.end_when(interval, Box::new(move || is_armed() && matches!(check(), WatchdogAction::End(_))));
            return Ok(Watchdog { disarm: Some(disarm), thread: None });
        }
        let watch = move || {
            while disarmed.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                match check() {
                    WatchdogAction::Watch => {}
                    WatchdogAction::StandDown => return tracing::info!("watchdog_stood_down"),
                    WatchdogAction::End(lag) => end(lag, lag_max),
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
fn end(lag: Duration, lag_max: Duration) -> ! {
    let lag = lag.as_secs_f32();
    let lag_max = lag_max.as_secs_f32();
    let text = format!(
        "crewlet: watchdog_ended_the_process: no progress for {lag:.1} s, longer than the lease TTL of {lag_max:.1} s"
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
        let judged = |beat, last_check, now| judge(beat, s(last_check), s(now), s(45));
        assert_eq!(judged(Some(s(100)), 144, 145), WatchdogAction::Watch);
        assert_eq!(judged(Some(s(100)), 145, 146), WatchdogAction::End(s(46)));
        assert_eq!(judged(Some(s(160)), 100, 160), WatchdogAction::End(s(60)));
        assert_eq!(judged(None, 100, 160), WatchdogAction::StandDown);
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
