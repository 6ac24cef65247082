//! The crash brake: a seat whose work has killed three processes waits before it starts again.
//!
//! A turn can kill its process. The seat then moves to the next node and kills that too, until no node is left. The
//! dying process cannot count its own crash, and a count in memory would die with it.
//!
//! So each process records in the store which seats it works, before it begins (`at_work`). The next holder of a seat
//! finds the record that a dead process left, and adds that crash to the seat's brake. A completed turn clears the
//! brake. `docs/internals/node.md` explains which crashes count.
//!
//! Uses the slot `changes`. Tests: `brake/tests.rs`.

mod at_work;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::changes::Changes;
use crewlet_state::slots::brakes::Crashes;
use crewlet_state::support::race::unless;
use engine::env::{Env, Instant};
use engine::lease::LeaseView;
use engine::safe_default::OrSafeDefault;
use engine::slots::table::{ChangeAnswer, Row};
use nodeproto::presence::Presence;
use nodeproto::record::brake::{AtWork, Brake, CRASHES_MIN, Ended, Live};
use nodeproto::record::change::Kind;
use parking_lot::Mutex;

use self::at_work::SeatsAtWork;
pub use self::at_work::Working;
use crate::seats::Seat;

/// How often a waiting seat reads its brake, in case it missed the message of an operator's retry.
const BRAKE_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The brakes of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub struct Brakes(Arc<SharedBrakes>);

struct SharedBrakes {
    env: Env,
    fleet_store: FleetStore,
    changes: Changes,
    at_work: SeatsAtWork,
    last_read: tokio::sync::Mutex<Option<CrashesRead>>,
    /// The held seats whose brake counts a crash, each with the revision of that brake.
    suspects: Mutex<BTreeMap<String, u64>>,
}

/// One read of the fleet's brakes and records of seats at work.
#[derive(Clone)]
struct CrashesRead {
    began_at: Instant,
    crashes: Arc<Crashes>,
}

impl Brakes {
    /// The brakes of a node that holds no seat yet.
    pub fn new(env: Env, fleet_store: FleetStore, changes: Changes) -> Brakes {
        let at_work = SeatsAtWork::new(env.clone(), fleet_store.clone());
        let last_read = tokio::sync::Mutex::default();
        let suspects = Mutex::default();
        Brakes(Arc::new(SharedBrakes { env, fleet_store, changes, at_work, last_read, suspects }))
    }

    /// Waits until a seat may start. Returns `false` if the node gives the seat up first.
    pub async fn pass(&self, seat: &Seat) -> bool {
        let mut state = seat.watch();
        unless(state.wait_for(|state| state.end.is_some()), Box::pin(self.0.wait_out_brake(seat.handle())))
            .await
            .is_some()
    }

    /// Records that this process starts a seat up, or runs a turn of it, until the result is dropped.
    pub async fn begin(&self, seat: &str) -> Working {
        self.0.at_work.begin(seat).await
    }

    /// Whether a process has ended during this seat's work, and no turn has completed since.
    pub(crate) fn suspects(&self, seat: &str) -> bool {
        self.0.suspects.lock().contains_key(seat)
    }

    /// Clears a seat's crashes after a completed turn.
    pub async fn clear(&self, seat: &str) {
        let Some(revision) = self.0.suspects.lock().remove(seat) else { return };
        let cleared = self.0.fleet_store.brakes().set(&Brake::none(seat), revision).await;
        if let Err(error) = cleared {
            tracing::debug!(seat, %error, "seat_brake_not_cleared");
            self.0.suspects.lock().insert(seat.to_owned(), revision);
        }
    }

    /// Waits until the store no longer lists the seat as at work in this process.
    ///
    /// Call it before the seat's release. Otherwise the next holder would take the record for a crash.
    pub async fn end(&self, seat: &str) {
        self.0.suspects.lock().remove(seat);
        self.0.at_work.flush().await;
    }
}

impl SharedBrakes {
    /// Adds new crashes to the seat's brake, and waits for as long as the brake holds.
    async fn wait_out_brake(&self, seat: &str) {
        let claimed_at = self.env.now();
        loop {
            let CrashesRead { began_at, crashes } = self.read_crashes().await;
            let found = crashes.brake(seat);
            let process = self.fleet_store.owner();
            if began_at < claimed_at && crashes.unjudged(process, &found).next().is_some() {
                // A read from before the claim proves no crash. The earlier holder may have finished its work since.
                self.forget_last_read().await;
                continue;
            }
            let Row { record: brake, revision } = match self.count_new_crashes(&crashes, &found).await {
                Ok(Some(counted)) => counted,
                // An operator has just replaced the brake.
                Ok(None) => {
                    self.forget_last_read().await;
                    continue;
                }
                Err(error) => {
                    tracing::warn!(seat, %error, "seat_brake_not_written");
                    return;
                }
            };
            if !brake.ended.is_empty() {
                self.suspects.lock().insert(seat.to_owned(), revision);
            }
            let now = self.fleet_store.time(&self.env);
            let Some(until) = brake.until.filter(|_| brake.holds(now)) else { return };
            if revision != found.revision {
                let ended: Vec<&str> = brake.ended.iter().map(|ended| &*ended.process).collect();
                tracing::error!(seat, %until, ?ended, "seat_braked");
                let why = format!("{} processes ended while they worked it. It waits until {until}", ended.len());
                self.changes.note(Kind::SeatBraked, [seat], why);
            }
            let left = now.duration_until(until).try_into().unwrap_or_default();
            let was_replaced = unless(self.env.sleep(left), self.until_replaced(seat, revision)).await.is_some();
            if !was_replaced {
                return;
            }
            self.forget_last_read().await;
        }
    }

    /// Reads the crashes, or returns a recent read. So seats that are claimed together share one read.
    async fn read_crashes(&self) -> CrashesRead {
        let mut last_read = self.last_read.lock().await;
        let now = self.env.now();
        // A dead process's leases last for at least two thirds of the TTL after its last record. So when this node can
        // claim one of its seats, a read that is younger than that has the record.
        let age_max = self.fleet_store.lease_ttl() / 4;
        if let Some(read) = &*last_read
            && now.since(read.began_at) < age_max
        {
            return read.clone();
        }
        let crashes = Arc::new(self.fleet_store.brakes().crashes().await.or_safe_default());
        let read = CrashesRead { began_at: now, crashes };
        *last_read = Some(read.clone());
        read
    }

    async fn forget_last_read(&self) {
        *self.last_read.lock().await = None;
    }

    /// Adds the processes that died since the brake was written.
    /// Returns the current brake, or `None` if another write replaced it.
    async fn count_new_crashes(&self, crashes: &Crashes, found: &Row<Brake>) -> Result<Option<Row<Brake>>, Error> {
        let process = self.fleet_store.owner();
        let mut unjudged = crashes.unjudged(process, found).peekable();
        if unjudged.peek().is_none() {
            return Ok(Some(found.clone()));
        }
        let mut live = self.live_processes().await?;
        let mut brake = found.record.clone();
        let mut ended: Vec<&AtWork> = unjudged.filter(|at_work| at_work.is_evidence(&live)).collect();
        let reaches_limit = !ended.is_empty() && brake.ended.len() + ended.len() >= CRASHES_MIN;
        if reaches_limit {
            // Right after a power cut, dead nodes are still listed, and would make the cut look like the crash of one
            // node. Their presence leases all end within a third of the TTL,
            // so a listing after half a TTL has only live nodes.
            let ttl = self.fleet_store.lease_ttl();
            tokio::select! {
                () = self.env.sleep(ttl / 2) => {}
                () = self.until_replaced(&brake.seat, found.revision) => return Ok(None),
            }
            live = self.live_processes().await?;
            let is_live = |process: &str| live.iter().any(|live| live.process == process);
            brake.ended.retain(|ended| !is_live(&ended.process));
            ended.retain(|at_work| at_work.is_evidence(&live) && !is_live(&at_work.process));
        }
        if !ended.is_empty() {
            for AtWork { process, at, .. } in ended {
                brake.add(Ended { process: process.clone(), at: *at });
            }
            // One crash can brake several seats.
            // Jitter restarts them one by one, so the next crash identifies the cause.
            let until =
                |wait: Duration| self.fleet_store.time(&self.env).saturating_add(wait + self.env.jitter(wait / 4));
            brake.until = brake.wait().and_then(|wait| until(wait).ok());
        } else if !reaches_limit {
            return Ok(Some(found.clone()));
        }
        Ok(match self.fleet_store.brakes().set(&brake, found.revision).await? {
            ChangeAnswer::Applied(revision) => Some(Row { record: brake, revision }),
            ChangeAnswer::Conflict(_) | ChangeAnswer::Absent => None,
        })
    }

    async fn live_processes(&self) -> Result<Vec<Live>, Error> {
        let leases = self.fleet_store.list("node").await;
        let leases = leases.map_err(|error| match error {
            engine::Error::Unknown(unknown) => Error::Unknown(unknown),
            error => unreachable!("listing a class of this build: {error}"),
        })?;
        let live = |lease: LeaseView| Live {
            started_at: Presence::read(lease.meta.as_ref()).started_at,
            process: lease.owner,
        };
        Ok(leases.into_iter().map(live).collect())
    }

    /// Waits until the brake was replaced.
    async fn until_replaced(&self, seat: &str, revision: u64) {
        // If the subscription fails, the poll still finds the change.
        let mut messages = self.fleet_store.broadcast().listen(&retry_subject(seat)).await.ok();
        let mut reconnects = self.fleet_store.broadcast().reconnects();
        loop {
            match self.fleet_store.brakes().get(seat).await {
                Ok(row) if row.as_ref().map_or(0, |row| row.revision) != revision => return,
                Ok(_) => {}
                Err(error) => tracing::debug!(seat, %error, "seat_brake_not_read"),
            }
            let message = async {
                match &mut messages {
                    Some(messages) => drop(messages.next().await),
                    None => std::future::pending().await,
                }
            };
            unless(unless(reconnects.next(), message), self.env.sleep(BRAKE_POLL_INTERVAL)).await;
        }
    }
}

/// The subject on which [`retry`] notifies the seat's holder.
fn retry_subject(seat: &str) -> String {
    format!("brakes.{seat}")
}

/// Ends the wait of a seat, and clears its crashes. Returns `true` if it waited, or if one more crash would brake it.
///
/// # Errors
/// An empty or too long handle, before anything is sent. Unknown.
pub async fn retry(env: &Env, fleet_store: &FleetStore, seat: &str) -> Result<bool, Error> {
    loop {
        let Some(row) = fleet_store.brakes().get(seat).await? else { return Ok(false) };
        // One crash below the limit, the seat may be waiting too: its holder takes half a TTL to verify the next crash.
        if !row.record.holds(env.wall()) && row.record.ended.len() + 1 < CRASHES_MIN {
            return Ok(false);
        }
        if let ChangeAnswer::Applied(_) = fleet_store.brakes().set(&Brake::none(seat), row.revision).await? {
            if let Err(unknown) = fleet_store.broadcast().send(&retry_subject(seat), bytes::Bytes::new()).await {
                tracing::debug!(seat, %unknown, "seat_retry_not_announced");
            }
            return Ok(true);
        }
    }
}
