//! The fleet's record of the seats that this process works. Seats that begin together share one write. Tests: `brake/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::record::brake::AtWork;
use engine::env::Env;
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::plane::{Plane, on};

/// How long a seat waits for the write. Without it, a crash is not counted.
const WRITE_WITHIN: Duration = Duration::from_secs(2);

/// How long the end of a turn waits for the next change, to share its write.
const LINGER: Duration = Duration::from_secs(1);

/// The seats at work, and the task that records them.
pub(super) struct Seats {
    env: Env,
    state: Arc<State>,
    _writer: Task<()>,
}

#[derive(Default)]
struct State {
    /// The seats, each with how often it began, and the number of the last change.
    now: Mutex<(BTreeMap<String, usize>, u64)>,
    /// A change that waits for its write.
    urgent: Notify,
    /// A change that can wait.
    later: Notify,
    /// The number of the last change in the record.
    written: watch::Sender<u64>,
}

/// A seat at work. Dropping it ends that.
#[must_use = "the seat is at work only as long as this lives"]
pub struct Working {
    seat: String,
    state: Arc<State>,
}

impl Drop for Working {
    fn drop(&mut self) {
        let (seats, change) = &mut *self.state.now.lock();
        *change += 1;
        let count = seats.get_mut(&self.seat).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if count == 0 {
            seats.remove(&self.seat);
        }
        self.state.later.notify_one();
    }
}

impl Seats {
    pub(super) fn new(env: Env, plane: Plane) -> Seats {
        let state = Arc::<State>::default();
        let writer = tasks::spawn(write(env.clone(), plane, state.clone()));
        Seats { env, state, _writer: writer }
    }

    pub(super) async fn begin(&self, seat: &str) -> Working {
        let change = {
            let (seats, change) = &mut *self.state.now.lock();
            *seats.entry(seat.to_owned()).or_default() += 1;
            *change += 1;
            *change
        };
        let working = Working { seat: seat.to_owned(), state: self.state.clone() };
        self.until_written(change).await;
        working
    }

    /// Waits until the record has every change so far.
    pub(super) async fn settle(&self) {
        let change = self.state.now.lock().1;
        self.until_written(change).await;
    }

    async fn until_written(&self, change: u64) {
        self.state.urgent.notify_one();
        let mut written = self.state.written.subscribe();
        let is_written = written.wait_for(|written| *written >= change);
        if self.env.within(self.env.now() + WRITE_WITHIN, is_written).await.is_err() {
            tracing::debug!(change, "seats_at_work_not_written");
        }
    }
}

/// Writes the record after each change. It never ends.
async fn write(env: Env, plane: Plane, state: Arc<State>) {
    let process = on!(&plane, store => store.owner().to_owned());
    let mut recorded = BTreeSet::new();
    loop {
        let (seats, change) = {
            let (seats, change) = &*state.now.lock();
            (seats.keys().cloned().collect::<BTreeSet<_>>(), *change)
        };
        if seats != recorded {
            let at_work = AtWork { process: process.clone(), seats, at: env.wall() };
            if let Err(error) = on!(&plane, store => store.brakes().begin(&at_work).await) {
                tracing::debug!(%error, "seats_at_work_not_written");
                // The write may have arrived, so the next one is sent in any case.
                recorded = [String::new()].into();
                env.sleep(LINGER / 2 + env.jitter(LINGER / 2)).await;
                continue;
            }
            recorded = at_work.seats;
        }
        state.written.send_replace(change);
        tokio::select! {
            () = state.urgent.notified() => {}
            () = state.later.notified() => {
                tokio::select! {
                    () = state.urgent.notified() => {}
                    () = linger(&env, &plane) => {}
                }
            }
        }
    }
}

/// On a busy node, the next turns begin with the burst of the next second.
async fn linger(env: &Env, plane: &Plane) {
    if plane.bursts().is_busy() { plane.bursts().next_second().await } else { env.sleep(LINGER).await }
}
