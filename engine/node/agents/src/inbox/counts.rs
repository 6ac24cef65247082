//! The stored counts of a seat's attempts. Changes that come during a write share the next one.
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
const SPARE_WITHIN: Duration = Duration::from_secs(3600);

/// What the holder of a seat knows of its counts.
pub(super) struct FailureCounts<'a> {
    fleet_store: &'a FleetStore,
    seat: &'a str,
    known: Mutex<KnownCounts>,
    /// Held during a request.
    requests: tokio::sync::Mutex<()>,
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

/// A repetition changes nothing.
#[derive(Clone, PartialEq)]
enum CountChange {
    Begin(String, u64),
    Spare(u64),
    /// It needs no write of its own.
    Forget(String),
}

impl<'a> FailureCounts<'a> {
    pub(super) fn new(fleet_store: &'a FleetStore, seat: &'a str) -> FailureCounts<'a> {
        FailureCounts { fleet_store, seat, known: Mutex::default(), requests: tokio::sync::Mutex::default() }
    }

    /// The inbox's revision at which the seat's last attempt began. A later delivery was in no turn yet.
    pub(super) async fn last_begun(&self) -> Result<u64, Error> {
        if let Some(stored) = &self.known.lock().stored {
            return Ok(stored.revision);
        }
        let _alone = self.requests.lock().await;
        Ok(self.stored().await?.revision)
    }

    /// Reads the record again. A replay on any node resets a count.
    pub(super) async fn reread(&self) -> Result<(), Error> {
        let _alone = self.requests.lock().await;
        self.read().await.map(drop)
    }

    /// How many attempts with this first delivery are counted.
    pub(super) fn with(&self, first: &str) -> usize {
        let KnownCounts { stored, unstored, .. } = &*self.known.lock();
        let is_gone = unstored.iter().any(|change| matches!(change, CountChange::Forget(id) if id == first));
        stored.as_ref().filter(|_| !is_gone).map_or(0, |stored| stored.record.with(first))
    }

    /// The deliveries that have a count.
    pub(super) fn deliveries(&self) -> Vec<String> {
        let named =
            Vec::from_iter(self.known.lock().stored.iter().flat_map(|it| it.record.deliveries()).map(String::from));
        named.into_iter().filter(|first| self.with(first) > 0).collect()
    }

    pub(super) fn has_suspects(&self) -> bool {
        let suspects = self.known.lock().suspects.clone();
        suspects.iter().any(|first| self.with(first) > 1)
    }

    pub(super) fn trust(&self, first: &str) {
        self.known.lock().suspects.retain(|other| other != first);
    }

    /// Drops the count of a delivery that has left the inbox, with the next write.
    pub(super) fn forget(&self, first: &str) {
        self.trust(first);
        if self.with(first) > 0 {
            self.known.lock().unstored.push(CountChange::Forget(first.to_owned()));
        }
    }

    /// Counts an attempt as failed, in case it ends this process.
    pub(super) async fn begin(&self, first: &str, number: u64) -> Result<(), Error> {
        self.settle(number);
        self.known.lock().running.push(number);
        self.store(CountChange::Begin(first.to_owned(), number)).await
    }

    /// Takes that count back.
    pub(super) async fn spare(&self, number: u64) -> Result<(), Error> {
        self.store(CountChange::Spare(number)).await.inspect(|()| self.settle(number))
    }

    /// The attempt is over, so the end of the seat leaves its count.
    pub(super) fn settle(&self, number: u64) {
        self.known.lock().running.retain(|running| *running != number);
    }

    /// Takes back the counts of the attempts that the loss of the seat cut off. The seat does not wait, because its lease may be over.
    pub(super) fn spare_cut_off(&self, env: &Env) {
        let running = std::mem::take(&mut self.known.lock().running);
        if running.is_empty() {
            return;
        }
        let env = env.clone();
        let fleet_store = self.fleet_store.clone();
        let seat = self.seat.to_owned();
        tasks::detach(async move {
            let spare = || async {
                let known = fleet_store.inbox().failures(&seat).await?;
                let spare = |failures: &mut Failures| running.iter().for_each(|number| failures.spare(*number));
                fleet_store.inbox().change_failures(&known, spare).await
            };
            let failed = |error: Error| tracing::debug!(seat, %error, "failed_turn_not_taken_back");
            unless(env.sleep(SPARE_WITHIN), Backoff::default().retry(&env, spare, failed)).await;
        });
    }

    async fn store(&self, change: CountChange) -> Result<(), Error> {
        let is_unstored = || self.known.lock().unstored.contains(&change);
        if !is_unstored() {
            self.known.lock().unstored.push(change.clone());
        }
        let _alone = self.requests.lock().await;
        if !is_unstored() {
            return Ok(());
        }
        let stored = self.stored().await?;
        let changes = self.known.lock().unstored.clone();
        let apply = |failures: &mut Failures| {
            for change in &changes {
                match change {
                    CountChange::Begin(first, number) => failures.begin(first, *number),
                    CountChange::Spare(number) => failures.spare(*number),
                    CountChange::Forget(first) => failures.forget(first),
                }
            }
        };
        let stored = self.fleet_store.inbox().change_failures(&stored, apply).await?;
        let mut known = self.known.lock();
        known.stored = Some(Box::new(stored));
        known.unstored.drain(..changes.len());
        Ok(())
    }

    async fn stored(&self) -> Result<Row<Failures>, Error> {
        if let Some(stored) = &self.known.lock().stored {
            return Ok(Row::clone(stored));
        }
        let stored = self.read().await?;
        let suspects = stored.record.deliveries().filter(|first| stored.record.with(first) > 1);
        self.known.lock().suspects = suspects.map(String::from).collect();
        Ok(stored)
    }

    async fn read(&self) -> Result<Row<Failures>, Error> {
        let stored = self.fleet_store.inbox().failures(self.seat).await?;
        self.known.lock().stored = Some(Box::new(stored.clone()));
        Ok(stored)
    }
}
