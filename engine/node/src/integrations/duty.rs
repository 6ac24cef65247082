//! Decides which node reconciles. A node asks for the duty only while its posture admits work, and there is something to do.
//!
//! Only the lease decides; a lost broadcast costs one tick. Uses `pass`. Tests: `integrations/tests.rs`.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coordproto::posture::Decision;
use coordproto::posture::gate::{Admission, Work};
use engine::store::Store;
use engine::{Acquire, Coordination};
use tokio::sync::{Notify, watch};

use super::wanted::registered;
use super::{Options, SUBJECT, Surface, TICK, announce, list, pass};
use crate::plane::on;
use crate::retry::Retry;

pub(super) const DUTY: &str = "worker:integrations";

/// How long the others wait after the holder died.
pub(super) const TTL: Duration = Duration::from_secs(270);

/// How long a release may take. Without it, the duty ends after its TTL.
const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// Takes the duty whenever it is free and needed, until `stop`.
pub(super) async fn take(options: &Options, surface: Arc<dyn Surface>, stop: impl Future<Output = ()>) {
    let mut stop = pin!(stop);
    let mut posture = options.posture.clone();
    loop {
        let is_stopped = {
            let mut is_stopped = false;
            let ends = async {
                tokio::select! {
                    biased;
                    () = &mut stop => is_stopped = true,
                    () = until_admission(&mut posture, Admission::Skip) => {}
                }
            };
            on!(&options.plane, store => Box::pin(serve(options, store, &surface, ends)).await);
            is_stopped
        };
        if is_stopped {
            return;
        }
        let now = posture.borrow().posture;
        tracing::warn!(posture = %now, "integration_reconcile_shed");
        tokio::select! {
            () = &mut stop => return,
            () = until_admission(&mut posture, Admission::Admit) => tracing::info!("integration_reconcile_resumed"),
        }
    }
}

async fn until_admission(posture: &mut watch::Receiver<Decision>, admission: Admission) {
    // The posture's sender ends before the node has stopped.
    if posture.wait_for(|decision| decision.posture.admission(Work::IntegrationPass) == admission).await.is_err() {
        pending::<()>().await;
    }
}

/// Competes for the duty until `ends`. It polls `ends` before every claim.
async fn serve<S: Store>(
    options: &Options,
    store: &Coordination<S>,
    surface: &Arc<dyn Surface>,
    ends: impl Future<Output = ()>,
) {
    let (env, mut ends, wake) = (&options.env, pin!(ends), Notify::new());
    // It subscribes at its first poll, which a company without a `register` never reaches.
    let mut listening = pin!(listen(options, &wake));
    loop {
        tokio::select! {
            biased;
            () = &mut ends => return,
            () = until_needed(options) => {}
        }
        let mut company = options.runtime.watch();
        // A claim that is cut off could block the duty for its TTL, so it runs to its end.
        match Box::pin(store.acquire(DUTY, TTL)).await {
            Ok(Acquire::Held(lease)) => {
                let has_ended = tokio::select! {
                    biased;
                    () = &mut ends => true,
                    () = lease.lost() => false,
                    () = &mut listening => false,
                    () = Box::pin(pass::hold(options, surface, &wake)) => false,
                };
                if !matches!(env.within(env.now() + RELEASE_WITHIN, Box::pin(lease.release())).await, Ok(Ok(_))) {
                    tracing::debug!(duty = DUTY, "duty_not_released");
                }
                announce(&options.plane).await;
                if has_ended {
                    return;
                }
            }
            Ok(Acquire::Refused(_)) => {}
            Err(error) => tracing::warn!(%error, "integration_duty_unknown"),
        }
        tokio::select! {
            biased;
            () = &mut ends => return,
            () = &mut listening => {}
            () = wake.notified() => {}
            Ok(()) = company.changed() => {}
            () = env.sleep(store.bursts().align(TICK)) => {}
        }
    }
}

/// Waits until the company has a `register`, or a record is left. Without both, it costs one listing.
async fn until_needed(options: &Options) {
    let (mut company, mut retry, mut is_empty) = (options.runtime.watch(), Retry::default(), false);
    loop {
        let has_register = company.borrow_and_update().as_ref().map(|applied| registered(applied).next().is_some());
        match has_register {
            Some(true) => return,
            Some(false) if !is_empty => match list(&options.plane).await {
                Ok(rows) if rows.is_empty() => is_empty = true,
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(%error, "integration_records_unknown");
                    retry.wait(&options.env).await;
                }
            },
            // `options` keeps the sender.
            _ => drop(company.changed().await),
        }
    }
}

/// Passes each broadcast on to `wake`. It never ends.
async fn listen(options: &Options, wake: &Notify) {
    let mut retry = Retry::default();
    loop {
        match options.plane.broadcast().listen(SUBJECT).await {
            Ok(mut messages) => {
                // A message before this moment was missed.
                wake.notify_one();
                while messages.next().await.is_some() {
                    wake.notify_one();
                }
            }
            Err(unknown) => tracing::debug!(%unknown, "integration_message_lost"),
        }
        retry.wait(&options.env).await;
    }
}
