//! The work of the duty's holder: it lists the records, and runs the attempts that are due, several at once.
//!
//! A listing never waits for an attempt, so a slow sender delays no request. Uses `plan` and `attempt`.
//! Tests: `integrations/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use crewlet_state::applied::Applied;
use crewlet_state::observe::faults::Faults;
use engine::tasks;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use nodeproto::fault::Kind;
use nodeproto::record::registration::Phase;
use tokio::sync::Notify;

use super::attempt::{self, Stored};
use super::wanted::{Sent, is_registered, registered};
use super::{Parts, Surface, TICK, list, plan};

/// The most attempts at once.
pub(super) const ATTEMPTS_MAX: usize = 16;

/// What one listing found, and what the attempts since have changed.
struct Pass {
    applied: Arc<Applied>,
    sent: Sent,
    /// Whether the pointer named `applied` after the listing.
    is_current: bool,
    /// The integrations that need work, by the time when they do.
    queue: BTreeMap<(Timestamp, String), Stored>,
    failing: BTreeSet<String>,
}

/// The integrations with a running attempt, each with the record that a later listing showed.
type Running = BTreeMap<String, Stored>;

/// Reconciles until the company has no `register` and no record is left. `wake` asks for a new listing.
pub(super) async fn hold(parts: &Parts, surface: &Arc<dyn Surface>, wake: &Notify) {
    let env = &parts.env;
    let mut company = parts.runtime.watch();
    let mut fault = Fault { faults: &parts.faults, named: None };
    let mut running = Running::new();
    let mut attempts = FuturesUnordered::new();
    let mut pass = None::<Pass>;
    let mut list_at = env.now();
    let mut outages = 0_u32;
    let sent = Sent::default();
    let after_outage = |error: &Unknown, outages: &mut u32| {
        tracing::warn!(%error, "integration_pass_unknown");
        *outages = outages.saturating_add(1);
        env.now() + plan::backoff(*outages, env).min(TICK)
    };
    loop {
        if env.now() >= list_at {
            let Some(applied) = company.borrow_and_update().clone() else { return };
            // A pass that lasted until now has met no outage.
            if pass.take().is_some() {
                outages = 0;
            }
            match Pass::begin(parts, applied, sent.clone(), &mut running).await {
                Ok(None) => return,
                Ok(found) => (pass, list_at) = (found, env.now() + parts.fleet_store.bursts().align(TICK)),
                Err(unknown) => list_at = after_outage(&unknown, &mut outages),
            }
        }
        let mut wake_at = list_at;
        if let Some(pass) = &mut pass {
            while running.len() < ATTEMPTS_MAX
                && let Some(first) = pass.queue.first_entry()
            {
                let wait = Duration::try_from(first.key().0.duration_since(env.wall())).unwrap_or_default();
                if !wait.is_zero() {
                    wake_at = wake_at.min(env.now() + wait);
                    break;
                }
                let ((_, name), stored) = first.remove_entry();
                running.insert(name.clone(), None);
                let parts = parts.clone();
                let surface = surface.clone();
                let applied = pass.applied.clone();
                let sent = sent.clone();
                let attempt = tasks::spawn(async move {
                    let result = Box::pin(attempt::run(&parts, &*surface, &sent, &applied, &name, stored)).await;
                    (name, result)
                });
                attempts.push(attempt.join());
            }
            fault.show(&pass.failing);
            if running.is_empty() && pass.queue.is_empty() && pass.is_current && pass.has_no_register() {
                return;
            }
        }
        tokio::select! {
            Some((name, result)) = attempts.next() => {
                let listed = running.remove(&name).flatten();
                match (result, &mut pass) {
                    (Ok(stored), Some(pass)) => pass.note(name, newer(stored, listed), env.wall()),
                    // Only a new listing tells what was stored.
                    (Err(Error::Unknown(unknown)), Some(_)) => {
                        (pass, list_at) = (None, after_outage(&unknown, &mut outages));
                    }
                    (Err(error), _) => tracing::warn!(integration = name, %error, "integration_pass_unknown"),
                    (Ok(_), None) => {}
                }
            }
            Ok(()) = company.changed() => list_at = env.now(),
            () = wake.notified() => list_at = env.now(),
            () = env.sleep_until(wake_at) => {}
        }
    }
}

/// The later of two states of one record.
fn newer(one: Stored, other: Stored) -> Stored {
    [one, other].into_iter().flatten().max_by_key(|row| row.revision)
}

impl Pass {
    /// Lists the records, and finds what is due. `None`: the company has no `register`, and nothing is left to do.
    async fn begin(
        parts: &Parts,
        applied: Arc<Applied>,
        sent: Sent,
        running: &mut Running,
    ) -> Result<Option<Pass>, Unknown> {
        let rows = list(&parts.fleet_store).await?;
        let mut pass = Pass { applied, sent, is_current: false, queue: BTreeMap::new(), failing: BTreeSet::new() };
        if rows.is_empty() && running.is_empty() && pass.has_no_register() {
            return Ok(None);
        }
        // After the listing, so that no listed record comes from a newer company.
        let target = Box::pin(parts.fleet_store.config().target_by_quorum()).await?;
        pass.is_current = target.is_some_and(|target| target.epoch == pass.applied.epoch);
        let mut busy = running.clone();
        let now = parts.env.wall();
        // Each converged record costs two digests, and a company may have 100,000.
        let (pass, busy) = tasks::blocking(move || {
            let mut all: Running = registered(&pass.applied).map(|name| (name.clone(), None)).collect();
            all.extend(rows.into_iter().map(|row| (row.record.integration.clone(), Some(row))));
            for (name, stored) in all {
                match busy.get_mut(&name) {
                    Some(listed) => {
                        pass.count(&name, &stored);
                        *listed = stored;
                    }
                    None => pass.note(name, stored, now),
                }
            }
            (pass, busy)
        })
        .await;
        *running = busy;
        Ok(Some(pass))
    }

    fn has_no_register(&self) -> bool {
        registered(&self.applied).next().is_none()
    }

    /// Takes note of an integration's record, and queues its next work.
    fn note(&mut self, name: String, stored: Stored, now: Timestamp) {
        self.count(&name, &stored);
        let record = stored.as_ref().map(|row| &row.record);
        if let Some(at) = plan::due(&self.applied, &self.sent, self.is_current, &name, record, now) {
            self.queue.insert((at, name), stored);
        }
    }

    fn count(&mut self, name: &str, stored: &Stored) {
        if stored.as_ref().is_some_and(|row| row.record.phase == Phase::Failing) && is_registered(&self.applied, name) {
            self.failing.insert(name.to_owned());
        } else {
            self.failing.remove(name);
        }
    }
}

/// The holder's one fault for all failing integrations. It ends with the duty.
struct Fault<'a> {
    faults: &'a Faults,
    named: Option<String>,
}

impl Fault<'_> {
    fn show(&mut self, failing: &BTreeSet<String>) {
        let detail = failing.first().map(|first| match failing.len() - 1 {
            0 => format!("the integration {first} fails; `crewlet integrations` says why"),
            more => format!("the integration {first} and {more} more fail; `crewlet integrations` says why"),
        });
        if detail != self.named {
            self.faults.set(Kind::IntegrationFailing, detail.clone().map(|detail| (String::new(), detail)));
            self.named = detail;
        }
    }
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        self.show(&BTreeSet::new());
    }
}
