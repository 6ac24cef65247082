//! The poll loop: reads the activation pointer, applies a new epoch, and keeps the node's own record in step.
//!
//! A poll cannot miss anything, because it asks. A nudge only starts the next poll earlier, and carries nothing that the node
//! acts on. Uses `apply` and `boot`. Tests: `control/tests`.

use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::posture::track::Event;
use engine::env::Instant;
use engine::slots::config::Target;

use super::{BootError, Reconciler, Shared};
use crate::local::{Active, LocalError};
use crate::plane::ask::{Topic, TopicEvent};
use crate::plane::on;

/// The subject of the message after an activation.
pub(crate) const ACTIVATED: &str = "config.activated";

/// The shortest time between two polls. A storm of activations ends in a few applies.
const POLLS_APART: Duration = Duration::from_millis(500);

impl Reconciler {
    /// Keeps this node on the fleet's revision. Ends only when the node cannot start.
    ///
    /// # Errors
    /// The pointer cannot be read for longer than [`Options::boot_within`](super::Options), or holds what this build cannot read.
    pub async fn run(self) -> Result<(), BootError> {
        let shared = &*self.0;
        Box::pin(shared.boot()).await?;
        let _answering = shared.deps.runtime.doubts().answer(shared.deps.plane.broadcast().clone());
        let poll = Box::pin(shared.poll());
        let observe = Box::pin(shared.observe());
        let rehearse = Box::pin(shared.answer_rehearsals());
        let explain = Box::pin(shared.answer_explains());
        let record = Box::pin(shared.record_events());
        tokio::join!(
            poll,
            observe,
            rehearse,
            explain,
            record,
            shared.listen(),
            shared.limit_waits(),
            Box::pin(shared.follow()),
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

impl Shared {
    async fn poll(&self) {
        let env = &self.deps.env;
        loop {
            let began = env.now();
            let signs = self.deps.runtime.doubts().signs();
            let polled = self.tick().await;
            self.confirm(signs, &polled);
            if let Err(unknown) = polled {
                tracing::warn!(%unknown, "reconcile_tick_failed");
            }
            self.polled.send_replace(true);
            let next = env.now() + self.interval();
            self.note(Event::PollAt(next.since(self.started)));
            self.wait(began, next).await;
        }
    }

    /// The wait before the next poll. Its jitter spreads nodes that started together over the fleet's common ticks.
    pub(super) fn interval(&self) -> Duration {
        let random = u32::try_from(self.deps.env.below(1 << 32)).expect("it is below 2^32");
        let timing = self.options.timing;
        let bursts = self.deps.plane.bursts();
        let aligned = bursts.align(timing.jittered(random));
        // The tick may lie before the shortest interval.
        if aligned < timing.jittered(0) { bursts.align(timing.interval) } else { aligned }
    }

    /// Waits until `next`, a nudge, or a turn that needs a poll. The interval after a nudge is a full one again.
    async fn wait(&self, began: Instant, next: Instant) {
        let env = &self.deps.env;
        tokio::select! {
            () = env.sleep_until(next) => {}
            () = self.wake.notified() => env.sleep_until(began + POLLS_APART).await,
            _ = self.deps.runtime.doubts().asked() => env.sleep_until(began + POLLS_APART).await,
        }
    }

    /// One poll.
    async fn tick(&self) -> Result<(), Unknown> {
        let target = match on!(&self.deps.plane, store => store.config().target().await) {
            Ok(target) => target,
            Err(unknown) => {
                self.note(Event::PointerUnknown);
                self.doubt(&unknown);
                self.look.notify_one();
                return Err(unknown);
            }
        };
        // A restore begins only in a store without a pointer, so only the first apply must ask.
        if target.is_some()
            && self.deps.runtime.current().is_none()
            && Box::pin(crate::cluster::backup::gate::unfinished(&self.deps.plane)).await?.is_some()
        {
            return Ok(());
        }
        self.see(target.as_ref());
        let due = self.state.lock().tracker.due();
        match target {
            // A late reply can name an older epoch than this node knows. The next poll reads again.
            Some(target) if due == Some(target.epoch) => Box::pin(self.attempt(&target)).await,
            Some(target) if !self.is_behind() => self.realign(&target).await,
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Records the fleet's revision as the node's own, after this node has applied it.
    pub(super) async fn realign(&self, target: &Target) {
        let current = self.deps.runtime.current();
        let Some(current) = current.filter(|current| current.epoch == target.epoch) else { return };
        let revision = current.revision.clone();
        let activated_at = current.activated_at;
        let own = Active { revision, activated_at, epoch: Some(current.epoch) };
        if let Err(error) = self.remember(target, &own).await {
            tracing::warn!(%error, "local_revision_not_aligned");
        }
    }

    async fn remember(&self, target: &Target, own: &Active) -> Result<(), LocalError> {
        let local = &self.deps.local;
        let active = local.active().await?;
        let applied = local.applied().await?;
        if active.as_ref() == Some(own) && applied.as_ref() == Some(own) {
            return Ok(());
        }
        self.ensure_stored(target).await?;
        local.set_applied(own).await?;
        // An activation on this node may have made a newer revision its own.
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
    async fn listen(&self) {
        if !self.options.nudges {
            return;
        }
        let heard = |event| match event {
            // The first poll follows anyway.
            TopicEvent::Subscribed => {}
            TopicEvent::Reconnected | TopicEvent::Message(..) => self.wake.notify_one(),
        };
        let failed = |unknown| tracing::warn!(subject = ACTIVATED, %unknown, "broadcast_unavailable");
        self.topic(ACTIVATED).hear(heard, failed).await;
    }

    pub(super) fn topic(&self, subject: &'static str) -> Topic<'_> {
        Topic(&self.deps.env, self.deps.plane.broadcast(), subject)
    }
}
