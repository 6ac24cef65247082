//! Tells the service manager's watchdog that the node makes progress: at boot, at work and in a drain.
//!
//! It shares a task with the node's start and stop, so it ends when that task stands still. Tests:
//! `engine/node/tests/node/process.rs`, and in this file.

use std::convert::Infallible;
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use sd_notify::NotifyState;

/// The seat host beats once a second, so a lag below this never counts as a stall.
const LAG_MIN: Duration = Duration::from_secs(2);

/// Sends `WATCHDOG=1` if the manager asks for it. `lag` is the age of the seat host's last beat, if one runs.
pub(super) async fn run(env: &Env, lag: impl Fn() -> Option<Duration>) -> Infallible {
    match sd_notify::watchdog_enabled() {
        Some(timeout) => pulse(env, timeout, lag, || super::notify_manager(&[NotifyState::Watchdog])).await,
        None => std::future::pending().await,
    }
}

async fn pulse(env: &Env, timeout: Duration, lag: impl Fn() -> Option<Duration>, send: impl Fn()) -> Infallible {
    loop {
        // Proves that a worker of the runtime still takes tasks.
        tasks::spawn(async {}).join().await;
        if lag().is_none_or(|lag| lag < LAG_MIN.max(timeout / 2)) {
            send();
        }
        env.sleep(timeout / 4).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pulse_stops_while_the_seat_host_stands_still() {
        let (env, timeout) = (Env::seeded(1), Duration::from_secs(60));
        for (lag, expected) in [(None, 4), (Some(Duration::from_secs(1)), 4), (Some(timeout / 2), 0)] {
            let sent = Cell::new(0);
            let pulses = pulse(&env, timeout, || lag, || sent.set(sent.get() + 1));
            let Err(_elapsed) = env.within(env.now() + timeout * 9 / 10, pulses).await;
            assert_eq!(sent.get(), expected, "{lag:?}");
        }
    }
}
