//! The store's record of the seats that this process works.
//!
//! A seat begins only after the record names it, and seats that begin together share one write. The end of a seat's
//! work can wait, so it usually shares the write of the next beginning.
//!
//! Uses the slot `changes`. Tests: `brake/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use engine::tasks::{self, Task};
use nodeproto::record::brake::AtWork;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// How long a seat waits for the write. It then begins anyway, and a crash may go uncounted.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the end of a turn waits for the next change, to share its write.
const END_WRITE_DELAY: Duration = Duration::from_secs(1);

/// The seats at work, and the task that records them.
pub(super) struct SeatsAtWork {
    env: Env,
    state: Arc<SharedRecord>,
    _writer: Task<()>,
}

#[derive(Default)]
struct SharedRecord {
    current: Mutex<WorkCounts>,
    /// Signals a change whose caller waits for the write.
    urgent: Notify,
    /// Signals a change whose write can wait.
    later: Notify,
    /// The number of the last change in the record.
    written: watch::Sender<u64>,
}

/// The seats at work now, which the record may not show yet.
#[derive(Default)]
struct WorkCounts {
    /// How many start-ups and turns each seat runs.
    by_seat: BTreeMap<String, usize>,
    /// The number of the last change.
    change: u64,
}

/// Keeps a seat recorded as at work until it is dropped.
#[must_use = "the seat is at work only as long as this lives"]
pub struct Working {
    seat: String,
    state: Arc<SharedRecord>,
}

impl Drop for Working {
    fn drop(&mut self) {
        let mut current = self.state.current.lock();
        current.change += 1;
        if let Some(count) = current.by_seat.get_mut(&self.seat) {
            *count -= 1;
            if *count == 0 {
                current.by_seat.remove(&self.seat);
            }
        }
        self.state.later.notify_one();
    }
}

impl SeatsAtWork {
    pub(super) fn new(env: Env, fleet_store: FleetStore) -> SeatsAtWork {
        let state = Arc::<SharedRecord>::default();
        let writer = tasks::spawn(write_record(env.clone(), fleet_store, state.clone()));
        SeatsAtWork { env, state, _writer: writer }
    }

    pub(super) async fn begin(&self, seat: &str) -> Working {
        let change = {
            let mut current = self.state.current.lock();
            *current.by_seat.entry(seat.to_owned()).or_default() += 1;
            current.change += 1;
            current.change
        };
        let working = Working { seat: seat.to_owned(), state: self.state.clone() };
        self.until_written(change).await;
        working
    }

    /// Waits until the record has every change so far.
    pub(super) async fn flush(&self) {
        let change = self.state.current.lock().change;
        self.until_written(change).await;
    }

    async fn until_written(&self, change: u64) {
        self.state.urgent.notify_one();
        let mut written = self.state.written.subscribe();
        let is_written = written.wait_for(|written| *written >= change);
        if self.env.within(self.env.now() + WRITE_TIMEOUT, is_written).await.is_err() {
            tracing::debug!(change, "seats_at_work_not_written");
        }
    }
}

/// Writes the record after each change. It never ends.
async fn write_record(env: Env, fleet_store: FleetStore, state: Arc<SharedRecord>) {
    let process = fleet_store.owner().to_owned();
    let mut recorded = BTreeSet::new();
    loop {
        let seats: BTreeSet<String>;
        let change;
        {
            let current = state.current.lock();
            seats = current.by_seat.keys().cloned().collect();
            change = current.change;
        }
        if seats != recorded {
            let at_work = AtWork { process: process.clone(), seats, at: env.wall() };
            if let Err(error) = fleet_store.brakes().begin(&at_work).await {
                tracing::debug!(%error, "seats_at_work_not_written");
                // The write is in doubt. No seat has an empty handle, so this value forces the next write.
                recorded = [String::new()].into();
                env.sleep(END_WRITE_DELAY / 2 + env.jitter(END_WRITE_DELAY / 2)).await;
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
                    () = delay_end_write(&env, &fleet_store) => {}
                }
            }
        }
    }
}

/// Waits for a turn whose write this one can share. On a busy node, turns begin with the burst of the next second.
async fn delay_end_write(env: &Env, fleet_store: &FleetStore) {
    if fleet_store.bursts().is_busy() {
        fleet_store.bursts().next_second().await
    } else {
        env.sleep(END_WRITE_DELAY).await
    }
}
