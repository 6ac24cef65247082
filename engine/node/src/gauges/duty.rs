//! Decides which node exports the gauges. The holder sends a message each round, so the other nodes ask nothing at rest.
//!
//! Only the lease decides; a lost message costs a request. Uses the fleet's broadcast. Tests: `gauges/tests.rs`.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use engine::store::Store;
use engine::{Acquire, Coordination, Lease};
use futures_util::future::BoxFuture;

use super::{Options, export};

const DUTY: &str = "worker:gauges";

/// The broadcast subject of the holder, and its two messages.
const SUBJECT: &str = "gauges";
const HELD: &[u8] = b"held";
const RELEASED: &[u8] = b"released";

/// How long a release may take. Without it, the duty ends after a lease TTL.
const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// Takes the duty whenever it is free, until `stop`.
pub(super) async fn take<S: Store>(options: &Options, store: &Coordination<S>, stop: impl Future<Output = ()>) {
    let (mut stop, mut posture) = (pin!(stop), options.posture.clone());
    // A node that sheds has an outdated company. It offers the duty to its peers once, and keeps it if none takes it.
    let mut has_offered = false;
    loop {
        let acquired = tokio::select! {
            () = &mut stop => return,
            acquired = Box::pin(store.acquire(DUTY, store.lease_ttl())) => acquired,
        };
        match acquired {
            Ok(Acquire::Held(lease)) => {
                let offers = async {
                    if has_offered {
                        drop(posture.wait_for(|decision| decision.posture.admits_work()).await);
                    }
                    // The posture's sender ends before the node has stopped.
                    if posture.wait_for(|decision| !decision.posture.admits_work()).await.is_err() {
                        pending::<()>().await;
                    }
                };
                let (stops, offered) = tokio::select! {
                    biased;
                    () = &mut stop => (true, false),
                    () = lease.lost() => (false, false),
                    () = offers => (false, true),
                    () = hold(options) => (false, false),
                };
                release(options, lease).await;
                if stops {
                    return;
                }
                has_offered = offered;
            }
            Ok(Acquire::Refused(_)) => {}
            Err(error) => tracing::warn!(duty = DUTY, %error, "duty_unknown"),
        }
        tokio::select! {
            () = &mut stop => return,
            has_heard = until_silent(options) => has_offered &= !has_heard && options.sheds(),
        }
    }
}

/// The holder's work. It never ends.
fn hold(options: &Options) -> BoxFuture<'_, ()> {
    let announce = async move {
        loop {
            let began = options.env.now();
            send(options, HELD).await;
            options.next_round(began).await;
        }
    };
    Box::pin(async move {
        tokio::join!(announce, export(options));
    })
}

/// The message follows every end of the lease. Without it, the other nodes would wait for two silent rounds.
async fn release<S: Store>(options: &Options, lease: Lease<S>) {
    let env = &options.env;
    if !matches!(env.within(env.now() + RELEASE_WITHIN, Box::pin(lease.release())).await, Ok(Ok(_))) {
        tracing::debug!(duty = DUTY, "duty_not_released");
    }
    send(options, RELEASED).await;
}

async fn send(options: &Options, message: &'static [u8]) {
    if let Err(unknown) = options.plane.broadcast().send(SUBJECT, Bytes::from_static(message)).await {
        tracing::debug!(%unknown, "gauges_message_lost");
    }
}

/// Waits until the duty may be free. Returns whether this node has heard a holder.
async fn until_silent(options: &Options) -> bool {
    let (env, round) = (&options.env, options.round());
    // Nodes that shed ask last. The jitter keeps a large fleet from asking all at once.
    let after = |wait: Duration| {
        let wait = if options.sheds() { wait.max(round) } else { wait };
        env.now() + options.plane.bursts().align(wait + env.jitter(wait.min(round / 3)))
    };
    let (mut ask_at, mut has_heard) = (after(round / 3), false);
    match options.plane.broadcast().listen(SUBJECT).await {
        Ok(mut messages) => {
            while let Ok(Some(message)) = env.within(ask_at, messages.next()).await {
                let is_held = message.payload != RELEASED;
                has_heard |= is_held;
                ask_at = after(if is_held { 2 * round } else { round / 30 });
            }
        }
        Err(unknown) => tracing::debug!(%unknown, "gauges_message_lost"),
    }
    env.sleep_until(ask_at).await;
    has_heard
}
