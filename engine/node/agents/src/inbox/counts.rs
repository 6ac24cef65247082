//! The stored counts of a seat's attempts. Changes that come during a write share the next one.
//!
//! A count belongs to the first delivery of a turn. Each attempt has a random number, so that a repeated write counts
//! once.
//!
//! Uses the slot `inbox`. Tests: `inbox/tests.rs` and `inbox/tests/lanes.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::table::Row;
use engine::tasks;
use nodeproto::record::delivery::Failures;
use parking_lot::Mutex;

/// How long a node tries to take back that a turn was counted as failed, after it lost the seat.
const TAKE_BACK_TIMEOUT: Duration = Duration::from_secs(3600);

/// What the holder of a seat knows of its counts.
pub(super) struct FailureCounts<'a> {
    fleet_store: &'a FleetStore,
    seat: &'a str,
    known: Mutex<KnownCounts>,
    /// Held during a request.
    request_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct KnownCounts {
    /// `None` until it is read.
    stored: Option<Box<Row<Failures>>>,
    unstored: Vec<CountChange>,
    /// The attempts that are counted as failed, and may still end well.
    running: Vec<u64>,
    /// The deliveries with several counts of earlier holders, and no attempt of this one. They may end a process.
    suspects: Vec<String>,
}

/// A change of the stored counts. Applying it twice changes nothing more.
#[derive(Clone, PartialEq)]
enum CountChange {
    Begin {
        first_id: String,
        number: u64,
    },
    TakeBack {
        number: u64,
    },
    /// It waits for the write of another change.
    Forget(String),
}

impl<'a> FailureCounts<'a> {
    pub(super) fn new(fleet_store: &'a FleetStore, seat: &'a str) -> FailureCounts<'a> {
        FailureCounts { fleet_store, seat, known: Mutex::default(), request_lock: tokio::sync::Mutex::default() }
    }

    /// The inbox's revision at which the seat's last attempt began. A later delivery was in no turn yet.
    pub(super) async fn last_begun(&self) -> Result<u64, Error> {
        if let Some(stored) = &self.known.lock().stored {
            return Ok(stored.revision);
        }
        let _one_request = self.request_lock.lock().await;
        Ok(self.known_or_read().await?.revision)
    }

    /// Reads the record again. A replay on any node resets a count.
    pub(super) async fn reread(&self) -> Result<(), Error> {
        let _one_request = self.request_lock.lock().await;
        self.read().await.map(drop)
    }

    /// How many attempts with this first delivery are counted.
    pub(super) fn failures_of(&self, first_id: &str) -> usize {
        let KnownCounts { stored, unstored, .. } = &*self.known.lock();
        let is_forgotten = unstored.iter().any(|change| matches!(change, CountChange::Forget(id) if id == first_id));
        match stored {
            Some(stored) if !is_forgotten => stored.record.with(first_id),
            Some(_) | None => 0,
        }
    }

    /// The deliveries that have a count.
    pub(super) fn deliveries(&self) -> Vec<String> {
        let named =
            Vec::from_iter(self.known.lock().stored.iter().flat_map(|it| it.record.deliveries()).map(String::from));
        named.into_iter().filter(|first_id| self.failures_of(first_id) > 0).collect()
    }

    /// Whether a waiting delivery may have killed earlier holders.
    pub(super) fn has_suspects(&self) -> bool {
        let suspects = self.known.lock().suspects.clone();
        suspects.iter().any(|first_id| self.failures_of(first_id) > 1)
    }

    pub(super) fn clear_suspicion(&self, first_id: &str) {
        self.known.lock().suspects.retain(|other| other != first_id);
    }

    /// Drops the count of a delivery that has left the inbox, with the next write.
    pub(super) fn forget(&self, first_id: &str) {
        self.clear_suspicion(first_id);
        if self.failures_of(first_id) > 0 {
            self.known.lock().unstored.push(CountChange::Forget(first_id.to_owned()));
        }
    }

    /// Counts an attempt as failed, in case it ends this process.
    pub(super) async fn begin(&self, first_id: &str, number: u64) -> Result<(), Error> {
        // A repeated call must not list the attempt twice.
        self.end_attempt(number);
        self.known.lock().running.push(number);
        self.store(CountChange::Begin { first_id: first_id.to_owned(), number }).await
    }

    /// Takes that count back.
    pub(super) async fn take_back(&self, number: u64) -> Result<(), Error> {
        self.store(CountChange::TakeBack { number }).await?;
        self.end_attempt(number);
        Ok(())
    }

    /// Notes that an attempt is over, so that the end of the seat does not take its count back.
    pub(super) fn end_attempt(&self, number: u64) {
        self.known.lock().running.retain(|running| *running != number);
    }

    /// Takes back the counts of the attempts that the loss of the seat cut off.
    ///
    /// It runs in the background, because the seat's lease may be over.
    pub(super) fn take_back_interrupted(&self, env: &Env) {
        let running = std::mem::take(&mut self.known.lock().running);
        if running.is_empty() {
            return;
        }
        let env = env.clone();
        let fleet_store = self.fleet_store.clone();
        let seat = self.seat.to_owned();
        tasks::detach(async move {
            let take_back = || async {
                let known = fleet_store.inbox().failures(&seat).await?;
                let change = |failures: &mut Failures| running.iter().for_each(|number| failures.spare(*number));
                fleet_store.inbox().change_failures(&known, change).await
            };
            let log_failure = |error: Error| tracing::debug!(seat, %error, "failed_turn_not_taken_back");
            unless(env.sleep(TAKE_BACK_TIMEOUT), Backoff::default().retry(&env, take_back, log_failure)).await;
        });
    }

    async fn store(&self, change: CountChange) -> Result<(), Error> {
        let is_unstored = || self.known.lock().unstored.contains(&change);
        if !is_unstored() {
            self.known.lock().unstored.push(change.clone());
        }
        let _one_request = self.request_lock.lock().await;
        // The write for which this call has waited may have included the change.
        if !is_unstored() {
            return Ok(());
        }
        let stored = self.known_or_read().await?;
        let changes = self.known.lock().unstored.clone();
        let apply = |failures: &mut Failures| {
            for change in &changes {
                match change {
                    CountChange::Begin { first_id, number } => failures.begin(first_id, *number),
                    CountChange::TakeBack { number } => failures.spare(*number),
                    CountChange::Forget(first_id) => failures.forget(first_id),
                }
            }
        };
        let stored = self.fleet_store.inbox().change_failures(&stored, apply).await?;
        let mut known = self.known.lock();
        known.stored = Some(Box::new(stored));
        known.unstored.drain(..changes.len());
        Ok(())
    }

    async fn known_or_read(&self) -> Result<Row<Failures>, Error> {
        if let Some(stored) = &self.known.lock().stored {
            return Ok(Row::clone(stored));
        }
        let stored = self.read().await?;
        let suspects = stored.record.deliveries().filter(|first_id| stored.record.with(first_id) > 1);
        self.known.lock().suspects = suspects.map(String::from).collect();
        Ok(stored)
    }

    async fn read(&self) -> Result<Row<Failures>, Error> {
        let stored = self.fleet_store.inbox().failures(self.seat).await?;
        self.known.lock().stored = Some(Box::new(stored.clone()));
        Ok(stored)
    }
}
