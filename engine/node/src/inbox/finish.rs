//! The end of a turn's deliveries: the outcome is stored, an asker gets its answer, and then they leave the inbox.
//!
//! These steps go on if the node loses the seat, because the deliveries must not run again. Tests: `inbox/tests.rs` and
//! `inbox/tests/arrivals.rs`.

use coordproto::answer::Error;
use coordproto::record::delivery::Waiting;
use coordproto::record::outcome::Outcome;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::slots::table::Row;
use engine::{election, tasks};
use futures_util::future::try_join_all;
use tokio::sync::oneshot;

use crate::mail::channels;
use crate::plane::{Plane, on};
use crate::support::race::unless;

/// The removals of one seat that wait for a burst.
#[derive(Default)]
pub(super) struct Removals(Vec<Removal>);

struct Removal {
    /// Dropping it sends the removal at once.
    _hold: oneshot::Sender<()>,
    /// Closed when the deliveries are removed.
    removed: oneshot::Receiver<()>,
}

impl Removals {
    /// Stores the outcome, and starts the removal. With `later`, both wait for a burst, and this waits for the outcome only.
    pub(super) async fn finish(
        &mut self,
        env: &Env,
        plane: &Plane,
        rows: Vec<Row<Waiting>>,
        outcome: Outcome,
        later: bool,
    ) {
        let env = env.clone();
        let plane = plane.clone();
        // An asker waits for the answer.
        let later = later && !rows.iter().any(|row| channels::is_message(&row.record.delivery));
        let (stores, stored) = oneshot::channel::<()>();
        let (_hold, held) = oneshot::channel::<()>();
        let (removes, removed) = oneshot::channel::<()>();
        tasks::detach(async move {
            let seat = rows.first().map(|row| &*row.record.seat);
            let failed = |error| tracing::warn!(seat, %error, "turn_not_recorded");
            if later {
                plane.bursts().next_step().await;
            }
            let store_outcome = || election::wait_for_successor(&env, conclude(&plane, &rows, &outcome));
            Backoff::default().retry(&env, store_outcome, failed).await;
            drop((stores, outcome));
            if later {
                unless(held, plane.bursts().next_second()).await;
            }
            Backoff::default().retry(&env, || remove(&env, &plane, &rows), failed).await;
            drop(removes);
        });
        self.0.push(Removal { _hold, removed });
        let _ended = stored.await;
        if !later {
            self.flush().await;
        }
    }

    /// Takes those of one turn.
    pub(super) fn extend(&mut self, more: Removals) {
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

async fn conclude(plane: &Plane, rows: &[Row<Waiting>], outcome: &Outcome) -> Result<(), Error> {
    let record = rows.iter().map(|Row { record, .. }| async move {
        let outcome = outcome.clone().of_delivery(record.conversation.as_ref(), &record.delivery);
        super::fate::conclude(plane, &record.seat, &record.delivery.id, &outcome).await
    });
    try_join_all(record).await.map(drop)
}

/// Removes deliveries that have an outcome. An ask stays until it is answered, so the next holder answers after a crash.
pub(super) async fn remove(env: &Env, plane: &Plane, rows: &[Row<Waiting>]) -> Result<(), Error> {
    for Row { record, .. } in rows {
        channels::settle(env, plane, &record.seat, &record.delivery, None).await?;
    }
    let remove = rows.iter().map(|row| async move { on!(plane, store => store.inbox().remove(row).await) });
    try_join_all(remove).await.map(drop)
}
