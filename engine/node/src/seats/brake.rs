//! The crash brake: a seat that ended three processes waits before it starts again.
//!
//! A process records the seats that it works, before it begins. The next holder of a seat finds the record of a process that
//! died, and counts it. `docs/internals/node.md` has the reasons. Uses the slot `changes`. Tests: `brake/tests.rs`.

mod at_work;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::presence::Presence;
use coordproto::record::brake::{AtWork, Brake, CRASHES_MIN, Ended, Live};
use coordproto::record::change::Kind;
use engine::env::{Env, Instant};
use engine::lease::LeaseView;
use engine::safe_default::OrSafeDefault;
use engine::slots::brakes::Crashes;
use engine::slots::table::{Change, Row};
use parking_lot::Mutex;

use self::at_work::Seats;
pub use self::at_work::Working;
use crate::observe::changes::Changes;
use crate::plane::{Plane, on};
use crate::seats::Seat;
use crate::support::race::unless;

/// How often a waiting seat looks whether an operator lifted the wait, if it missed the message.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// The brakes of the seats that this node holds. Clones share them.
#[derive(Clone)]
pub struct Brakes(Arc<Shared>);

struct Shared {
    env: Env,
    plane: Plane,
    changes: Changes,
    seats: Seats,
    /// What was read last, and when that began.
    crashes: tokio::sync::Mutex<Option<(Instant, Arc<Crashes>)>>,
    /// The seats that count ended processes, with the revision of their brake. A whole turn clears them.
    suspects: Mutex<BTreeMap<String, u64>>,
}

impl Brakes {
    /// The brakes of a node that holds no seat yet.
    pub fn new(env: Env, plane: Plane, changes: Changes) -> Brakes {
        let seats = Seats::new(env.clone(), plane.clone());
        let crashes = tokio::sync::Mutex::default();
        let suspects = Mutex::default();
        Brakes(Arc::new(Shared { env, plane, changes, seats, crashes, suspects }))
    }

    /// Waits until a seat may start. Returns `false` when the node gives the seat up before.
    pub async fn pass(&self, seat: &Seat) -> bool {
        let mut state = seat.watch();
        unless(state.wait_for(|state| state.end.is_some()), Box::pin(self.0.wait(seat.handle()))).await.is_some()
    }

    /// Records that this process starts a seat up, or runs a turn of it, until the result is dropped.
    pub async fn begin(&self, seat: &str) -> Working {
        self.0.seats.begin(seat).await
    }

    /// Whether a process has ended during this seat's work, and no whole turn has cleared it since.
    pub(crate) fn suspects(&self, seat: &str) -> bool {
        self.0.suspects.lock().contains_key(seat)
    }

    /// Clears a seat after a whole turn: it did not end this process.
    pub async fn clear(&self, seat: &str) {
        let Some(revision) = self.0.suspects.lock().remove(seat) else { return };
        let cleared = on!(&self.0.plane, store => store.brakes().set(&Brake::none(seat), revision).await);
        if let Err(error) = cleared {
            tracing::debug!(seat, %error, "seat_brake_not_cleared");
            self.0.suspects.lock().insert(seat.to_owned(), revision);
        }
    }

    /// Waits until the fleet's store no longer says that this process works the seat. The next holder would count it.
    pub async fn end(&self, seat: &str) {
        self.0.suspects.lock().remove(seat);
        self.0.seats.settle().await;
    }
}

impl Shared {
    async fn wait(&self, seat: &str) {
        let began = self.env.now();
        loop {
            let (looked, crashes) = self.crashes().await;
            let found = crashes.brake(seat);
            let process = on!(&self.plane, store => store.owner());
            if looked < began && crashes.unjudged(process, &found).next().is_some() {
                // That process may have given the seat up in order since then.
                *self.crashes.lock().await = None;
                continue;
            }
            let Row { record: brake, revision } = match self.judge(&crashes, &found).await {
                Ok(Some(judged)) => judged,
                // An operator lifted the wait at this moment.
                Ok(None) => {
                    *self.crashes.lock().await = None;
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
            let now = self.plane.time(&self.env);
            let Some(until) = brake.until.filter(|_| brake.holds(now)) else { return };
            if revision != found.revision {
                let ended: Vec<&str> = brake.ended.iter().map(|ended| &*ended.process).collect();
                tracing::error!(seat, %until, ?ended, "seat_braked");
                let why = format!("{} processes ended while they worked it. It waits until {until}", ended.len());
                self.changes.note(Kind::SeatBraked, [seat], why);
            }
            let left = now.duration_until(until).try_into().unwrap_or_default();
            let Some(()) = unless(self.env.sleep(left), self.lifted(seat, revision)).await else { return };
            *self.crashes.lock().await = None;
        }
    }

    /// What the fleet knows, and when this node asked. Seats that are claimed together share one look.
    async fn crashes(&self) -> (Instant, Arc<Crashes>) {
        let mut last = self.crashes.lock().await;
        let now = self.env.now();
        // A lease outlives the last record of its process by at least two thirds of the TTL.
        let fresh_for = on!(&self.plane, store => store.lease_ttl()) / 4;
        if let Some((began, crashes)) = &*last
            && now.since(*began) < fresh_for
        {
            return (*began, crashes.clone());
        }
        let crashes = Arc::new(on!(&self.plane, store => store.brakes().crashes().await).or_safe_default());
        *last = Some((now, crashes.clone()));
        (now, crashes)
    }

    /// Counts the processes that ended since the brake was written. Returns the current brake, or `None` if another
    /// write replaced it.
    async fn judge(&self, crashes: &Crashes, found: &Row<Brake>) -> Result<Option<Row<Brake>>, Error> {
        let process = on!(&self.plane, store => store.owner());
        let mut unjudged = crashes.unjudged(process, found).peekable();
        if unjudged.peek().is_none() {
            return Ok(Some(found.clone()));
        }
        let mut live = self.live().await?;
        let mut brake = found.record.clone();
        let mut ended: Vec<&AtWork> = unjudged.filter(|at_work| at_work.is_evidence(&live)).collect();
        let reaches_limit = !ended.is_empty() && brake.ended.len() + ended.len() >= CRASHES_MIN;
        if reaches_limit {
            // After a power cut, the presence leases of all nodes end within a third of the TTL of one another. So after half a TTL,
            // only live nodes are listed.
            let ttl = on!(&self.plane, store => store.lease_ttl());
            tokio::select! {
                () = self.env.sleep(ttl / 2) => {}
                () = self.lifted(&brake.seat, found.revision) => return Ok(None),
            }
            live = self.live().await?;
            let is_live = |process: &str| live.iter().any(|live| live.process == process);
            brake.ended.retain(|ended| !is_live(&ended.process));
            ended.retain(|at_work| at_work.is_evidence(&live) && !is_live(&at_work.process));
        }
        if !ended.is_empty() {
            for AtWork { process, at, .. } in ended {
                brake.add(Ended { process: process.clone(), at: *at });
            }
            // Jitter starts the braked seats at different times, so the next crash identifies the guilty seat.
            let until = |wait: Duration| self.plane.time(&self.env).saturating_add(wait + self.env.jitter(wait / 4));
            brake.until = brake.wait().and_then(|wait| until(wait).ok());
        } else if !reaches_limit {
            return Ok(Some(found.clone()));
        }
        Ok(match on!(&self.plane, store => store.brakes().set(&brake, found.revision).await)? {
            Change::Applied(revision) => Some(Row { record: brake, revision }),
            Change::Conflict(_) | Change::Absent => None,
        })
    }

    async fn live(&self) -> Result<Vec<Live>, Error> {
        let leases = on!(&self.plane, store => store.list("node").await);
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
    async fn lifted(&self, seat: &str, revision: u64) {
        // Without a listener, the seat only looks less often.
        let mut messages = self.plane.broadcast().listen(&subject(seat)).await.ok();
        let mut reconnects = self.plane.broadcast().reconnects();
        loop {
            match on!(&self.plane, store => store.brakes().get(seat).await) {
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
            unless(unless(reconnects.next(), message), self.env.sleep(LOOK_EVERY)).await;
        }
    }
}

/// The subject of the message to the holder of a seat whose wait was lifted.
fn subject(seat: &str) -> String {
    format!("brakes.{seat}")
}

/// Ends the wait of a seat, and clears its crashes. Returns `true` if it waited, or if one more crash would brake it.
///
/// # Errors
/// An empty or too long handle, before anything is sent. Unknown.
pub async fn retry(env: &Env, plane: &Plane, seat: &str) -> Result<bool, Error> {
    loop {
        let Some(row) = on!(plane, store => store.brakes().get(seat).await)? else { return Ok(false) };
        // While a node checks the next crash, the seat waits, although `until` is unset or past.
        if !row.record.holds(env.wall()) && row.record.ended.len() + 1 < CRASHES_MIN {
            return Ok(false);
        }
        if let Change::Applied(_) = on!(plane, store => store.brakes().set(&Brake::none(seat), row.revision).await)? {
            if let Err(unknown) = plane.broadcast().send(&subject(seat), bytes::Bytes::new()).await {
                tracing::debug!(seat, %unknown, "seat_retry_not_announced");
            }
            return Ok(true);
        }
    }
}
