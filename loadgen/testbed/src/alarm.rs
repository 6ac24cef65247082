//! Wakes tasks at precise times. The runtime's timer counts whole milliseconds.
//!
//! When an operation of 0.3 ms starts up to 2 ms late, its corrected latency measures mostly the generator. On Linux, a kernel
//! timer therefore wakes the task within some tens of microseconds. All tasks share it, because each timer is an open file. The
//! runtime's timer ([`Env::sleep_until`]) always runs too. It decides alone on other systems and under simulated time.

use std::collections::BTreeMap;
use std::future::pending;

use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use tokio::sync::{mpsc, oneshot};

type Request = (Instant, oneshot::Sender<()>);

pub struct Alarm {
    env: Env,
    requests: mpsc::UnboundedSender<Request>,
    _ringing: Task<()>,
}

impl Alarm {
    pub fn new(env: &Env) -> Alarm {
        let (requests, requested) = mpsc::unbounded_channel();
        Alarm { env: env.clone(), requests, _ringing: tasks::spawn(ring(env.clone(), requested)) }
    }

    /// Waits until `at`; returns at once when it has passed. Cancel-safe.
    pub async fn wait_until(&self, at: Instant) {
        if at <= self.env.now() {
            return;
        }
        let (wake, woken) = oneshot::channel();
        // The task that rings ends only with its runtime.
        if self.requests.send((at, wake)).is_err() || woken.await.is_err() {
            pending().await
        }
    }
}

/// Wakes each task at its time.
async fn ring(env: Env, mut requested: mpsc::UnboundedReceiver<Request>) {
    #[cfg(target_os = "linux")]
    let timer = kernel::timer();
    let mut waiting: BTreeMap<(Instant, u64), oneshot::Sender<()>> = BTreeMap::new();
    for number in 0.. {
        let next = waiting.first_key_value().map(|((at, _), _)| *at);
        let due = async {
            let Some(at) = next else { return pending().await };
            #[cfg(target_os = "linux")]
            tokio::select! {
                Some(()) = kernel::expired(timer.as_ref(), at.since(env.now())) => {
                    // The two clocks may differ slightly, and by any amount under simulated time.
                    if env.now() >= at {
                        return;
                    }
                }
                () = env.sleep_until(at) => return,
            }
            env.sleep_until(at).await;
        };
        tokio::select! {
            request = requested.recv() => {
                let Some((at, wake)) = request else { return };
                waiting.insert((at, number), wake);
            }
            () = due => {
                // The waiting task may have been cancelled.
                let _unheard = waiting.pop_first().map(|(_, wake)| wake.send(()));
            }
        }
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    #[expect(
        deprecated,
        reason = "its successor is unsafe, and asks for what an OwnedFd is: one descriptor, kept open"
    )]
    pub(super) fn timer() -> Option<AsyncFd<OwnedFd>> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, flags).ok()?).ok()
    }

    /// Returns after `wait`; `None` when the system provides no timer, or it fails.
    pub(super) async fn expired(timer: Option<&AsyncFd<OwnedFd>>, wait: Duration) -> Option<()> {
        let timer = timer?;
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec {
                tv_sec: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: wait.subsec_nanos().into(),
            },
        };
        // Setting the timer again also clears an unread expiry.
        timerfd_settime(timer, TimerfdTimerFlags::empty(), &once).ok()?;
        loop {
            let mut ready = timer.readable().await.ok()?;
            // A cancelled wait may leave the descriptor marked as ready. Only a successful read proves an expiry.
            let mut expiries = [0; 8];
            if let Ok(read) = ready.try_io(|timer| Ok(rustix::io::read(timer, &mut expiries)?)) {
                return read.ok().map(drop);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn alarm_never_rings_early() {
        let env = Env::seeded(1);
        let alarm = Alarm::new(&env);
        for micros in [0, 1, 50, 999, 1_000, 2_500] {
            let at = env.now() + Duration::from_micros(micros);
            alarm.wait_until(at).await;
            assert!(env.now() >= at, "{micros}");
        }
        // A cancelled wait leaves nothing to the next.
        assert_eq!(alarm.wait_until(env.now() + Duration::from_secs(5)).now_or_never(), None);
        let at = env.now() + Duration::from_millis(20);
        alarm.wait_until(at).await;
        assert!(env.now() >= at);
    }

    #[tokio::test(start_paused = true)]
    async fn every_task_wakes_at_its_own_time() {
        let env = Env::seeded(1);
        let (start, alarm) = (env.now(), Alarm::new(&env));
        let wait = async |seconds: u64| {
            alarm.wait_until(start + Duration::from_secs(seconds)).await;
            env.now().since(start).as_secs()
        };
        assert_eq!(tokio::join!(wait(5), wait(0), wait(3_600), wait(5)), (5, 0, 3_600, 5));
    }
}
