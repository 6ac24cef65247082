//! Decides which node reconciles. A node asks for the duty only while its posture admits work, and there is something to do.
//!
//! Only the lease decides; a lost broadcast costs one tick. Uses `pass`. Tests: `integrations/tests.rs`.

use std::sync::Arc;
use std::time::Duration;

use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::ask::Topic;
use crewlet_state::fleet_store::duty::Rule;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use futures_util::future::join;
use nodeproto::posture::gate::Work;
use tokio::sync::{Notify, watch};

use super::wanted::registered;
use super::{Parts, SUBJECT, Surface, TICK, announce, list, pass};

pub(super) const DUTY: &str = "worker:integrations";

/// How long the others wait after the holder died.
pub(super) const TTL: Duration = Duration::from_secs(270);

/// Takes the duty whenever it is free and needed.
pub(super) async fn take(parts: &Parts, surface: Arc<dyn Surface>) {
    let needed = &Notify::new();
    let wake = &Notify::new();
    let listen = async {
        // A company without a `register` costs no subscription.
        needed.notified().await;
        let not_heard = |unknown| tracing::debug!(%unknown, "integration_message_lost");
        Topic(&parts.env, parts.fleet_store.broadcast(), SUBJECT).hear(|_| wake.notify_one(), not_heard).await;
    };
    let log = async {
        loop {
            sheds(parts).await;
            tracing::warn!(posture = %parts.posture.borrow().posture, "integration_reconcile_shed");
            parts.until_admitted(Work::IntegrationPass, true).await;
            tracing::info!("integration_reconcile_resumed");
        }
    };
    let rule = Reconcile { parts, surface, needed, wake, company: parts.runtime.watch() };
    unless(join(listen, log), parts.take(rule)).await;
}

async fn sheds(parts: &Parts) {
    parts.until_admitted(Work::IntegrationPass, false).await;
}

struct Reconcile<'a> {
    parts: &'a Parts,
    surface: Arc<dyn Surface>,
    needed: &'a Notify,
    wake: &'a Notify,
    company: watch::Receiver<Option<Arc<Applied>>>,
}

impl Rule for Reconcile<'_> {
    fn lease(&self) -> (&'static str, Duration) {
        (DUTY, TTL)
    }

    async fn wanted(&mut self) {
        while unless(sheds(self.parts), until_needed(self.parts)).await.is_none() {
            self.parts.until_admitted(Work::IntegrationPass, true).await;
        }
        self.company.mark_unchanged();
        self.needed.notify_one();
    }

    async fn work(&mut self) {
        unless(sheds(self.parts), Box::pin(pass::hold(self.parts, &self.surface, self.wake))).await;
    }

    async fn released(&mut self) {
        announce(&self.parts.fleet_store).await;
    }

    async fn rest(&mut self) {
        tokio::select! {
            () = sheds(self.parts) => {}
            () = self.wake.notified() => {}
            Ok(()) = self.company.changed() => {}
            () = self.parts.env.sleep(self.parts.fleet_store.bursts().align(TICK)) => {}
        }
    }

    fn unknown(&self, error: &engine::Error) {
        tracing::warn!(%error, "integration_duty_unknown");
    }
}

/// Waits until the company has a `register`, or a record is left. Without both, it costs one listing.
async fn until_needed(parts: &Parts) {
    let mut company = parts.runtime.watch();
    let has_register = |applied: &Arc<Applied>| registered(applied).next().is_some();
    let is_left = async {
        drop(parts.runtime.watch().wait_for(Option::is_some).await);
        let failed = |error| tracing::debug!(%error, "integration_records_unknown");
        if Backoff::default().retry(&parts.env, || list(&parts.fleet_store), failed).await.is_empty() {
            std::future::pending::<()>().await;
        }
    };
    unless(company.wait_for(|applied| applied.iter().any(has_register)), is_left).await;
}
