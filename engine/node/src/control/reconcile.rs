//! The poll loop: reads the activation pointer, applies a new epoch, and records it in the node's database.
//!
//! A message about an activation can be lost, so a node that relied on messages could serve an old company forever.
//! Each node therefore polls. The message, called a nudge, only starts the next poll earlier, and the node ignores its
//! content.
//!
//! Uses `apply` and `boot`. Tests: `control/tests`.

use std::time::Duration;

use coordproto::answer::Unknown;
use crewlet_state::database::{Active, DatabaseError};
use crewlet_state::fleet_store::ask::{Topic, TopicEvent};
use engine::env::Instant;
use engine::slots::config::ActiveRevision;
use nodeproto::posture::track::Event;

use super::{BootError, Reconciler, SharedControl};

/// The subject of the message after an activation.
pub(crate) const ACTIVATED: &str = "config.activated";

/// The shortest time between two polls. It merges a burst of activations into a few applies.
const POLL_GAP_MIN: Duration = Duration::from_millis(500);

impl Reconciler {
    /// Keeps this node on the fleet's revision. Ends only when the node cannot start.
    ///
    /// # Errors
    /// The pointer cannot be read for longer than [`Options::boot_within`](super::Options),
    /// or holds what this build cannot read.
    pub async fn run(self) -> Result<(), BootError> {
        let shared = &*self.0;
        Box::pin(shared.boot()).await?;
        let _answering = shared.deps.runtime.doubts().answer(shared.deps.fleet_store.broadcast().clone());
        let poll_loop = Box::pin(shared.poll_loop());
        let posture_loop = Box::pin(shared.posture_loop());
        let rehearsals = Box::pin(shared.answer_rehearsals());
        let explanations = Box::pin(shared.answer_explains());
        let event_log = Box::pin(shared.record_events());
        tokio::join!(
            poll_loop,
            posture_loop,
            rehearsals,
            explanations,
            event_log,
            shared.listen_for_activations(),
            shared.limit_turn_waits(),
            Box::pin(shared.parts_loop()),
            Box::pin(shared.sweep_events()),
            Box::pin(shared.watch_trials()),
            Box::pin(shared.answer_rekeys()),
            Box::pin(shared.answer_drains()),
            Box::pin(shared.changes.run()),
            Box::pin(shared.changes.watch_nodes())
        );
        Ok(())
    }
}

impl SharedControl {
    async fn poll_loop(&self) {
        let env = &self.deps.env;
        loop {
            let began = env.now();
            let signs = self.deps.runtime.doubts().signs();
            let polled = self.poll_once().await;
            self.release_waiting_turns(signs, &polled);
            if let Err(unknown) = polled {
                tracing::warn!(%unknown, "reconcile_tick_failed");
            }
            self.polled.send_replace(true);
            let next = env.now() + self.next_poll_interval();
            self.track(Event::PollAt(next.since(self.started)));
            self.wait_for_next_poll(began, next).await;
        }
    }

    /// The wait before the next poll. Jitter spreads nodes that started together, and the wait ends on one of the
    /// fleet's common ticks.
    pub(super) fn next_poll_interval(&self) -> Duration {
        let random = u32::try_from(self.deps.env.below(1 << 32)).expect("it is below 2^32");
        let timing = self.options.timing;
        let bursts = self.deps.fleet_store.bursts();
        let aligned = bursts.align(timing.jittered(random));
        // Aligning can shorten the wait below the least that jitter allows.
        if aligned < timing.jittered(0) { bursts.align(timing.interval) } else { aligned }
    }

    /// Waits until `next`, a nudge, or a turn that needs a poll. The interval after a nudge is a full one again.
    async fn wait_for_next_poll(&self, began: Instant, next: Instant) {
        let env = &self.deps.env;
        tokio::select! {
            () = env.sleep_until(next) => {}
            () = self.poll_now.notified() => env.sleep_until(began + POLL_GAP_MIN).await,
            _ = self.deps.runtime.doubts().asked() => env.sleep_until(began + POLL_GAP_MIN).await,
        }
    }

    /// Reads the pointer, and applies its epoch if an attempt is due.
    async fn poll_once(&self) -> Result<(), Unknown> {
        let target = match self.deps.fleet_store.config().target().await {
            Ok(target) => target,
            Err(unknown) => {
                self.track(Event::PointerUnknown);
                self.note_failed_read(&unknown);
                self.decide_now.notify_one();
                return Err(unknown);
            }
        };
        // A node must not apply the pointer of an unfinished restore. A restore begins only in a store without a
        // pointer, so only a node that has no company yet needs to check.
        if target.is_some()
            && self.deps.runtime.current().is_none()
            && Box::pin(crewlet_cluster::backup::gate::unfinished(&self.deps.fleet_store)).await?.is_some()
        {
            return Ok(());
        }
        self.note_pointer(target.as_ref());
        let due = self.state.lock().tracker.due();
        match target {
            // A late reply can name an older epoch than this node knows. The next poll reads again.
            Some(target) if due == Some(target.epoch) => Box::pin(self.attempt_apply(&target)).await,
            Some(target) if !self.is_behind() => self.align_local_revision(&target).await,
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Records the fleet's revision as the node's own, after this node has applied it.
    pub(super) async fn align_local_revision(&self, target: &ActiveRevision) {
        let current = self.deps.runtime.current();
        let Some(current) = current.filter(|current| current.epoch == target.epoch) else { return };
        let revision = current.revision.clone();
        let activated_at = current.activated_at;
        let own = Active { revision, activated_at, epoch: Some(current.epoch) };
        if let Err(error) = self.store_as_applied(target, &own).await {
            tracing::warn!(%error, "local_revision_not_aligned");
        }
    }

    async fn store_as_applied(&self, target: &ActiveRevision, own: &Active) -> Result<(), DatabaseError> {
        let local = &self.deps.local;
        let active = local.active().await?;
        let applied = local.applied().await?;
        if active.as_ref() == Some(own) && applied.as_ref() == Some(own) {
            return Ok(());
        }
        self.ensure_stored(target).await?;
        local.set_applied(own).await?;
        // An activation on this node may have marked a newer revision as active meanwhile. That mark must stay.
        let is_newest = self.target.borrow().as_ref().is_some_and(|newest| newest.epoch == target.epoch);
        if !is_newest || !local.replace_active(active.clone(), own).await? {
            return Ok(());
        }
        let from = active.map(|active| active.revision);
        if from.as_deref().is_some_and(|from| from != own.revision) {
            tracing::info!(from, to = own.revision, epoch = own.epoch, "local_revision_realigned");
        }
        Ok(())
    }

    /// Wakes the poll after each activation that this node hears of, or may have missed.
    async fn listen_for_activations(&self) {
        if !self.options.nudges {
            return;
        }
        let heard = |event| match event {
            // The first poll follows anyway.
            TopicEvent::Subscribed => {}
            TopicEvent::Reconnected | TopicEvent::Message(..) => self.poll_now.notify_one(),
        };
        let failed = |unknown| tracing::warn!(subject = ACTIVATED, %unknown, "broadcast_unavailable");
        self.topic(ACTIVATED).hear(heard, failed).await;
    }

    pub(super) fn topic(&self, subject: &'static str) -> Topic<'_> {
        Topic(&self.deps.env, self.deps.fleet_store.broadcast(), subject)
    }
}
