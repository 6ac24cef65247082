//! Reads leases for observers. Those that wait for the same lease or class share one watch, and each of its reads.
//!
//! Uses [`engine::Coordination`]. A quorum certifies every reply; see `docs/internals/leases.md`. Tests: `tests/watching.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::{KeyClass, KeyFilter};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::support::race::unless;
use engine::env::{Env, Instant};
use engine::lease::LeaseView;
use engine::tasks::{self, Task};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, watch};

use super::{LeaseError, Leases, Name, check_class, check_length, hex};

/// The most requests that wait on a node for a change.
pub(crate) const OBSERVERS_MAX: usize = 512;

/// The most leases and classes that a node watches. Each has a consumer on a broker.
const WATCHES_MAX: usize = 128;

/// The longest `after`, in bytes.
const AFTER_BYTES_MAX: usize = 64;

/// The longest time between two reads. A replica that is cut off delivers no change, and no error.
pub(super) const CONFIRM_EVERY: Duration = Duration::from_secs(5);

/// The shortest pause between two reads.
const READ_PAUSE: Duration = Duration::from_millis(50);

/// For how long a read or a failure also answers later requests.
const REUSE_FOR: Duration = Duration::from_secs(1);

/// How often a waiting observer checks whether the node stops.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What an observer reads.
#[derive(Clone)]
pub(crate) enum Target {
    Lease(Name),
    Class(KeyClass),
}

/// The live leases of a target.
#[derive(Debug, PartialEq)]
pub(crate) struct Snapshot {
    pub(crate) leases: Vec<LeaseView>,
    /// A digest of the names, fencing tokens and values, a dash, and the id of the watch that read them.
    pub(crate) version: String,
}

impl Target {
    fn filter(&self) -> KeyFilter {
        match self {
            Target::Lease(name) => KeyFilter::only(name.0.key()),
            Target::Class(class) => class.filter(),
        }
    }

    async fn read(&self, fleet_store: &FleetStore, watch: u64) -> Result<Arc<Snapshot>, Error> {
        let leases = match self {
            Target::Lease(name) => Vec::from_iter(fleet_store.delegated().get(&name.0).await?),
            Target::Class(class) => fleet_store.list(class.as_str()).await.map_err(|error| match error {
                engine::Error::Unknown(unknown) => unknown,
                error => unreachable!("the class is valid: {error}"),
            })?,
        };
        let mut digest = Sha256::new();
        for lease in &leases {
            digest.update(format!("{} {}\n", lease.resource.key(), lease.epoch));
            if let Some(value) = lease.value() {
                digest.update(format!("{value:?}\n"));
            }
        }
        Ok(Arc::new(Snapshot { leases, version: format!("{}-{watch:x}", hex(&digest.finalize()[..12])) }))
    }
}

type ByFilter = Mutex<BTreeMap<String, (Arc<Watch>, Task<()>)>>;

/// The watches of a node. Clones share them.
#[derive(Clone)]
pub(super) struct Watches(Arc<ByFilter>, Arc<Semaphore>);

impl Default for Watches {
    fn default() -> Watches {
        Watches(Arc::default(), Arc::new(Semaphore::new(OBSERVERS_MAX)))
    }
}

#[derive(Default)]
struct Watch {
    last: watch::Sender<Last>,
    /// How many reads have begun.
    begun: AtomicU64,
    /// Each send asks for a read.
    wanted: watch::Sender<()>,
}

/// The last read with its number and its start, or why the watch has ended.
type Last = Option<Result<(u64, Instant, Arc<Snapshot>), Error>>;

impl Leases {
    /// Reads the target once its holders or their values differ from those of the version `after`, or near the end of `wait`.
    pub(crate) async fn observe(
        &self,
        target: &Target,
        after: &str,
        wait: Duration,
        is_stopping: impl Fn() -> bool,
    ) -> Result<Arc<Snapshot>, LeaseError> {
        check_length("after", after, 0..=AFTER_BYTES_MAX)?;
        let can_watch = match target {
            Target::Class(class) => check_class(class.as_str()),
            Target::Lease(_) => Ok(()),
        };
        if wait.is_zero() || (after.is_empty() && can_watch.is_err()) {
            return Ok(Box::pin(target.read(&self.fleet_store, 0)).await?);
        }
        can_watch?;
        let full = |_| LeaseError::Crowded { most: OBSERVERS_MAX, what: "requests that wait for a change" };
        let _place = self.watches.1.try_acquire().map_err(full)?;
        let env = &self.env;
        let (watch, mut reads) = self.watch(target)?;
        let earlier = watch.begun.load(Ordering::SeqCst);
        let until = env.now() + wait;
        // A read near the end of a wait ends it, so that observers need no read of their own.
        let ends_from = env.now() + (wait / 2).max(wait.saturating_sub(CONFIRM_EVERY));
        let (holders, source) = after.split_once('-').unwrap_or_default();
        while !is_stopping() {
            let last = reads.borrow_and_update().clone();
            if let Some((number, began, snapshot)) = last.transpose()? {
                let (found, id) = snapshot.version.split_once('-').unwrap_or_default();
                // A read from before the request may be older than a reply of another watch.
                let is_current = number > earlier || (id == source && env.now() < began + REUSE_FOR);
                if is_current && (found != holders || began >= ends_from) {
                    return Ok(snapshot);
                }
                if (found != holders || env.now() >= until) && watch.begun.load(Ordering::SeqCst) == number {
                    watch.wanted.send_replace(());
                }
            }
            let again = env.now() + STOP_CHECK_INTERVAL;
            let _either = env.within(if env.now() < until { again.min(until) } else { again }, reads.changed()).await;
        }
        Err(LeaseError::Stopping)
    }

    fn watch(&self, target: &Target) -> Result<(Arc<Watch>, watch::Receiver<Last>), LeaseError> {
        let mut all = self.watches.0.lock();
        let filter = target.filter();
        if all.len() >= WATCHES_MAX && !all.contains_key(filter.as_str()) {
            return Err(LeaseError::Crowded { most: WATCHES_MAX, what: "watched leases and classes" });
        }
        let (watch, _) = all.entry(filter.as_str().to_owned()).or_insert_with(|| {
            let watch = Arc::<Watch>::default();
            let all = Arc::downgrade(&self.watches.0);
            (watch.clone(), tasks::spawn(watch.run(self.env.clone(), self.fleet_store.clone(), target.clone(), all)))
        });
        Ok((watch.clone(), watch.last.subscribe()))
    }
}

impl Watch {
    async fn run(self: Arc<Watch>, env: Env, fleet_store: FleetStore, target: Target, all: Weak<ByFilter>) {
        let filter = target.filter();
        // Observers subscribe under this lock, so none is left with a watch that has ended without an error.
        let close = |has_failed: bool| {
            let Some(all) = all.upgrade() else { return true };
            let mut all = all.lock();
            (has_failed || self.last.is_closed()) && all.remove(filter.as_str()).is_some()
        };
        if let Err(error) = Box::pin(self.read_on(&env, &fleet_store, &target, || close(false))).await {
            self.last.send_replace(Some(Err(error)));
            env.sleep(REUSE_FOR).await;
            close(true);
        }
    }

    /// Reads whenever a read is wanted or due, until the watch has been unused for a while and `close` succeeds.
    async fn read_on(
        &self,
        env: &Env,
        fleet_store: &FleetStore,
        target: &Target,
        close: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let id = env.random();
        let mut wanted = self.wanted.subscribe();
        let mut used = env.now();
        let mut follower = fleet_store.delegated().follower(target.filter());
        loop {
            follower.until_open().await?;
            wanted.mark_unchanged();
            let began = env.now();
            if !self.last.is_closed() {
                used = began;
            } else if began >= used + CONFIRM_EVERY && close() {
                return Ok(());
            }
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let snapshot = target.read(fleet_store, id).await?;
            let next = follower.next_read((began, &snapshot.leases), CONFIRM_EVERY);
            self.last.send_replace(Some(Ok((number, began, snapshot))));
            env.sleep(READ_PAUSE).await;
            unless(wanted.changed(), follower.until_changed(next)).await.transpose()?;
        }
    }
}
