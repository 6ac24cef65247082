//! The end of a turn's deliveries: the outcome is stored, an asker gets its answer, and then they leave the inbox.
//!
//! These steps go on if the node loses the seat, because the deliveries must not run again. Tests: `inbox/tests.rs` and
//! `inbox/tests/arrivals.rs`.

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::channels;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::table::Row;
use engine::{failover, tasks};
use futures_util::future::try_join_all;
use nodeproto::record::delivery::Waiting;
use nodeproto::record::outcome::Outcome;
use tokio::sync::oneshot;

/// The removals of one seat that wait for a burst.
#[derive(Default)]
pub(super) struct PendingRemovals(Vec<PendingRemoval>);

struct PendingRemoval {
    /// Dropping it sends the removal at once.
    _hold: oneshot::Sender<()>,
    /// Closed when the deliveries are removed.
    removed: oneshot::Receiver<()>,
}

impl PendingRemovals {
    /// Stores the outcome, and starts the removal. With `later`, both wait for a burst, and this waits for the outcome only.
    pub(super) async fn finish(
        &mut self,
        env: &Env,
        fleet_store: &FleetStore,
        rows: Vec<Row<Waiting>>,
        outcome: Outcome,
        later: bool,
    ) {
        let env = env.clone();
        let fleet_store = fleet_store.clone();
        // An asker waits for the answer.
        let later = later && !rows.iter().any(|row| channels::is_message(&row.record.delivery));
        let (stores, stored) = oneshot::channel::<()>();
        let (_hold, held) = oneshot::channel::<()>();
        let (removes, removed) = oneshot::channel::<()>();
        tasks::detach(async move {
            let seat = rows.first().map(|row| &*row.record.seat);
            let failed = |error| tracing::warn!(seat, %error, "turn_not_recorded");
            if later {
                fleet_store.bursts().next_step().await;
            }
            let store_outcome = || failover::wait_for_successor(&env, conclude(&fleet_store, &rows, &outcome));
            Backoff::default().retry(&env, store_outcome, failed).await;
            drop((stores, outcome));
            if later {
                unless(held, fleet_store.bursts().next_second()).await;
            }
            Backoff::default().retry(&env, || remove(&env, &fleet_store, &rows), failed).await;
            drop(removes);
        });
        self.0.push(PendingRemoval { _hold, removed });
        let _ended = stored.await;
        if !later {
            self.flush().await;
        }
    }

    /// Takes those of one turn.
    pub(super) fn extend(&mut self, more: PendingRemovals) {
        self.0.retain_mut(|earlier| earlier.removed.try_recv() == Err(oneshot::error::TryRecvError::Empty));
        self.0.extend(more.0);
    }

    /// Sends the removals now, and waits for them.
    pub(super) async fn flush(&mut self) {
        let pending: Vec<_> = std::mem::take(&mut self.0).into_iter().map(|removal| removal.removed).collect();
        for removed in pending {
            let _ended = removed.await;
        }
    }
}

async fn conclude(fleet_store: &FleetStore, rows: &[Row<Waiting>], outcome: &Outcome) -> Result<(), Error> {
    let record = rows.iter().map(|Row { record, .. }| async move {
        let outcome = outcome.clone().of_delivery(record.conversation.as_ref(), &record.delivery);
        super::fate::conclude(fleet_store, &record.seat, &record.delivery.id, &outcome).await
    });
    try_join_all(record).await.map(drop)
}

/// Removes deliveries that have an outcome. An ask stays until it is answered, so the next holder answers after a crash.
pub(super) async fn remove(env: &Env, fleet_store: &FleetStore, rows: &[Row<Waiting>]) -> Result<(), Error> {
    for Row { record, .. } in rows {
        channels::settle(env, fleet_store, &record.seat, &record.delivery, None).await?;
    }
    let remove = rows.iter().map(|row| async move { fleet_store.inbox().remove(row).await });
    try_join_all(remove).await.map(drop)
}
