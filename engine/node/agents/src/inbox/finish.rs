//! The end of a turn's deliveries: the outcome is stored, an asker gets its answer, and then they leave the inbox.
//!
//! These steps go on if the node loses the seat, because the deliveries must not run again. Tests: `inbox/tests.rs` and
//! `inbox/tests/arrivals.rs`.

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::channels;
use crewlet_state::mail::post::is_erased;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::table::Row;
use engine::{failover, tasks};
use futures_util::future::try_join_all;
use nodeproto::record::delivery::Waiting;
use nodeproto::record::outcome::Outcome;
use tokio::sync::oneshot;

/// When the outcome and the removal are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteTiming {
    AtOnce,
    /// Together with the writes of other seats, so that the brokers wake up once for all.
    InBurst,
}

/// The removals of one seat that wait for a burst.
#[derive(Default)]
pub(super) struct PendingRemovals(Vec<PendingRemoval>);

struct PendingRemoval {
    /// Dropping it sends the removal at once.
    _delay: oneshot::Sender<()>,
    /// Closed when the deliveries are removed.
    removed: oneshot::Receiver<()>,
}

impl PendingRemovals {
    /// Stores the outcome, and then removes the deliveries. A crash in between leaves deliveries that the next holder
    /// skips.
    ///
    /// In a burst, it returns once the outcome is stored, and the removal stays pending.
    pub(super) async fn conclude_and_remove(
        &mut self,
        env: &Env,
        fleet_store: &FleetStore,
        rows: Vec<Row<Waiting>>,
        outcome: Outcome,
        timing: WriteTiming,
    ) {
        let env = env.clone();
        let fleet_store = fleet_store.clone();
        // The removal also sends the answer to an ask, and the asker must not wait for a burst.
        let waits_for_burst =
            timing == WriteTiming::InBurst && !rows.iter().any(|row| channels::is_ask_or_answer(&row.record.delivery));
        // These channels carry no value. Each signals by the drop of its sender.
        let (signal_stored, stored) = oneshot::channel::<()>();
        let (delay, delay_ended) = oneshot::channel::<()>();
        let (signal_removed, removed) = oneshot::channel::<()>();
        // A task of its own, because the loss of the seat drops this future.
        tasks::detach(async move {
            let seat = rows.first().map(|row| &*row.record.seat);
            let log_failure = |error| tracing::warn!(seat, %error, "turn_not_recorded");
            if waits_for_burst {
                fleet_store.bursts().next_step().await;
            }
            let store = || failover::wait_for_successor(&env, store_outcomes(&fleet_store, &rows, &outcome));
            Backoff::default().retry(&env, store, log_failure).await;
            drop(signal_stored);
            drop(outcome);
            if waits_for_burst {
                unless(delay_ended, fleet_store.bursts().next_second()).await;
            }
            Backoff::default().retry(&env, || remove(&env, &fleet_store, &rows), log_failure).await;
            drop(signal_removed);
        });
        self.0.push(PendingRemoval { _delay: delay, removed });
        let _closed = stored.await;
        if !waits_for_burst {
            self.flush().await;
        }
    }

    /// Takes over the removals of a lane, and forgets those that have ended.
    pub(super) fn extend(&mut self, more: PendingRemovals) {
        self.0.retain_mut(|earlier| earlier.removed.try_recv() == Err(oneshot::error::TryRecvError::Empty));
        self.0.extend(more.0);
    }

    /// Sends the removals now, and waits for them.
    pub(super) async fn flush(&mut self) {
        // Collecting drops every delay before the first wait, so the removals leave together.
        let pending: Vec<_> = std::mem::take(&mut self.0).into_iter().map(|removal| removal.removed).collect();
        for removed in pending {
            let _closed = removed.await;
        }
    }
}

/// Stores the turn's outcome in the ledger, once for each delivery.
async fn store_outcomes(fleet_store: &FleetStore, rows: &[Row<Waiting>], outcome: &Outcome) -> Result<(), Error> {
    let writes = rows.iter().map(|Row { record, .. }| async move {
        let outcome = outcome.clone().of_delivery(record.conversation.as_ref(), &record.delivery);
        store_outcome(fleet_store, &record.seat, &record.delivery.id, &outcome).await
    });
    try_join_all(writes).await.map(drop)
}

async fn store_outcome(fleet_store: &FleetStore, seat: &str, id: &str, outcome: &Outcome) -> Result<(), Error> {
    let is_stored = fleet_store.outcomes().conclude(seat, id, outcome).await?;
    if is_stored {
        return Ok(());
    }
    let Some(key) = &outcome.conversation else { return Ok(()) };
    // Another outcome came first. If an erasure stored it, this turn has written the history back, and must delete it.
    Box::pin(async {
        if is_erased(fleet_store, seat, id).await? {
            fleet_store.histories().delete_current((seat, Some(key))).await?;
        }
        Ok(())
    })
    .await
}

/// Removes deliveries that have an outcome. An ask stays until it is answered, so the next holder answers after a crash.
pub(super) async fn remove(env: &Env, fleet_store: &FleetStore, rows: &[Row<Waiting>]) -> Result<(), Error> {
    for Row { record, .. } in rows {
        channels::settle(env, fleet_store, &record.seat, &record.delivery, None).await?;
    }
    let removals = rows.iter().map(|row| fleet_store.inbox().remove(row));
    try_join_all(removals).await.map(drop)
}
