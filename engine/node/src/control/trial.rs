//! Undoes a revision: on request, or because no operator confirmed it in time.
//!
//! Every node watches the trial. The undo expects the tried revision, so of several nodes one succeeds, and a newer activation
//! cancels it. Uses the copy that the activation kept. Tests: `control/tests`.

use std::time::Duration;

use coordproto::record::config::Proposal;
use coordproto::record::kept::{Keep, KeptRecord, Trial};
use coordproto::record::secret::Sealed;
use engine::slots::config::Target;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::activate::{ActivateError, Activated, Author, AuthorKind, Expect};
use super::document::Content;
use super::{Control, Shared, fetch};
use crate::api::config::Undone;
use crate::api::payload::{Payload, RevisionKept, RevisionUndone};
use crate::plane::on;

/// What a digest is sealed for.
pub(super) const PURPOSE: &str = "config-digest";

/// The events after an undo and after a confirmation.
pub(super) const UNDONE: &str = "config_revision_undone";
pub(super) const CONFIRMED: &str = "config_revision_confirmed";

/// For how long a deposed leader may still answer reads.
const DEPOSED_FOR: Duration = Duration::from_secs(30);

/// The nodes spread an undo over this time, so that usually one of them writes.
const SPREAD: Duration = Duration::from_secs(1);

impl Control {
    /// Returns to the revision before the active one. The undone content is refused from then on, until it is asked for again.
    ///
    /// # Errors
    /// As [`Control::activate`]; [`ActivateError::NotFound`] when no earlier revision is kept.
    pub async fn undo(&self, author: &Author) -> Result<Activated, ActivateError> {
        Ok(undo_if(self, author, &Expect::Any).await?.0)
    }

    /// Keeps the active revision, which would be undone otherwise. Returns whether it was on trial.
    ///
    /// # Errors
    /// Unknown.
    pub async fn confirm(&self, author: &Author) -> Result<bool, ActivateError> {
        confirm_if(self, author, &Expect::Any).await
    }

    /// How long the active revision is still on trial. `None` without a trial.
    ///
    /// # Errors
    /// Unknown.
    pub async fn trial(&self) -> Result<Option<Duration>, ActivateError> {
        match self.0.pointer().await? {
            Some(current) => self.0.time_left(&current).await,
            None => Ok(None),
        }
    }
}

/// As [`Control::undo`], if the active revision is the expected one. It also returns what it undid.
pub(crate) async fn undo_if(
    control: &Control,
    author: &Author,
    expect: &Expect,
) -> Result<(Activated, Undone), ActivateError> {
    let Some(current) = control.0.expected(expect).await? else { return Err(ActivateError::none_active()) };
    control.0.undo(&current, author).await
}

/// As [`Control::confirm`], if the active revision is the expected one.
pub(crate) async fn confirm_if(control: &Control, author: &Author, expect: &Expect) -> Result<bool, ActivateError> {
    let shared = &control.0;
    let Some(Target { revision, epoch, .. }) = shared.expected(expect).await? else { return Ok(false) };
    if !on!(&shared.deps.plane, store => store.config().end_trial(&revision).await)? {
        return Ok(false);
    }
    let payload = Payload::Kept(RevisionKept { revision_id: revision.clone(), epoch, by: author.name.clone() });
    shared.record(CONFIRMED, false, format!("{revision} confirmed by {}", author.name), payload).await;
    Ok(true)
}

impl Shared {
    /// The pointer, if it meets the condition.
    pub(super) async fn expected(&self, expect: &Expect) -> Result<Option<Target>, ActivateError> {
        match (expect, self.pointer().await?) {
            (Expect::Revision(expected), Some(current)) if *expected != current.revision => {
                Err(ActivateError::Advanced { current: current.revision })
            }
            (Expect::Revision(_), None) => Err(ActivateError::none_active()),
            (Expect::Absent, Some(current)) => Err(ActivateError::AlreadyConfigured { current: current.revision }),
            (_, current) => Ok(current),
        }
    }

    /// Waits for the trial of each revision that becomes active.
    pub(super) async fn watch_trials(&self) {
        let env = &self.deps.env;
        let mut targets = self.target.subscribe();
        let mut since = env.now();
        loop {
            let target = targets.borrow_and_update().clone();
            let wait = match &target {
                None => None,
                Some(target) => match self.time_left(target).await {
                    Ok(Some(left)) if left.is_zero() => {
                        env.sleep(env.jitter(SPREAD)).await;
                        self.undo_unconfirmed(target).await;
                        Some(self.interval())
                    }
                    // A deposed leader does not know the newest trial.
                    Ok(None) if env.now().since(since) < DEPOSED_FOR => Some(self.interval()),
                    Ok(left) => left,
                    Err(error) => {
                        tracing::warn!(%error, "config_trial_unreadable");
                        Some(self.interval())
                    }
                },
            };
            tokio::select! {
                () = env.sleep(wait.unwrap_or(Duration::MAX)) => {}
                // The sender lives as long as this task.
                _always = targets.changed() => since = env.now(),
            }
        }
    }

    /// How long a revision is still on trial.
    pub(super) async fn time_left(&self, target: &Target) -> Result<Option<Duration>, ActivateError> {
        let trial = on!(&self.deps.plane, store => store.config().trial(&target.revision).await)?;
        Ok(trial.and_then(|trial| match trial.record.state {
            Trial::Armed(seconds) => Some(Duration::from_secs(seconds.into()).saturating_sub(trial.age)),
            Trial::Undone => None,
        }))
    }

    async fn undo_unconfirmed(&self, target: &Target) {
        // An operator may have confirmed it, or another node may have undone it.
        if !matches!(self.time_left(target).await, Ok(Some(left)) if left.is_zero()) {
            return;
        }
        let author = Author { name: self.options.node.clone(), kind: AuthorKind::Node };
        match self.undo(target, &author).await {
            Ok((activated, _)) => {
                tracing::warn!(undone = target.revision, revision = activated.revision, "config_not_confirmed");
            }
            Err(ActivateError::Lost { .. }) => {}
            Err(error) => tracing::error!(%error, revision = target.revision, "config_undo_failed"),
        }
    }

    async fn undo(&self, current: &Target, author: &Author) -> Result<(Activated, Undone), ActivateError> {
        let undone = &current.revision;
        let copy = on!(&self.deps.plane, store => store.config().kept(Keep::Before(undone)).await)?;
        let Some(KeptRecord { was, body }) = copy else {
            let why =
                format!("no revision before {undone} is kept; `crewlet config revisions` lists this node's history");
            return Err(ActivateError::NotFound(why));
        };
        let summary = Content::open(&self.deps.keyring, &body)?.summary;
        // A node that cannot open the content marks the revision without it. No document has the digest of `null`.
        let content = self.content(current).await?.1.unwrap_or_else(|_| Content::new("", &Value::Null));
        let earlier = fetch::revision(&was.revision, &was.origin, &summary, body.clone());
        // The next apply adopts it. A full disk must not keep the fleet on a bad revision.
        if let Err(error) = self.deps.local.add_revision(earlier).await {
            tracing::warn!(%error, revision = was.revision, "revision_not_adopted");
        }
        let proposal = Proposal { expect: Some(undone.clone()), ..Proposal::new(&*was.revision, was.origin.clone()) };
        let target = self.move_pointer(&proposal, body, self.deps.env.wall(), &author.name).await?;
        // `--wait` expects the mark soon, so it does not wait for the cleanup.
        let marked = self.arm(undone, &content, Trial::Undone);
        let (marked, activated) = tokio::join!(marked, self.announce(target, &summary));
        if let Err(error) = marked {
            tracing::warn!(%error, revision = undone, "config_undo_not_marked");
        }
        let Activated { revision, epoch, .. } = &activated;
        let revision_id = revision.clone();
        let by = author.name.clone();
        let payload = Payload::Undone(RevisionUndone { undone: undone.clone(), revision_id, epoch: *epoch, by });
        self.record(UNDONE, false, format!("{undone} undone by {}: {revision} is active", author.name), payload).await;
        let created_by = current.origin.author.clone();
        Ok((activated, Undone { revision_id: undone.clone(), created_by, summary: content.summary.clone() }))
    }

    /// The revision with this content that was undone last.
    pub(super) async fn undone(&self, content: &Content) -> Result<Option<String>, ActivateError> {
        let Some(record) = on!(&self.deps.plane, store => store.config().undone().await)? else { return Ok(None) };
        let digest = self.deps.keyring.open(PURPOSE, record.content.bytes());
        // A digest under a lost key recognises nothing.
        Ok(digest.is_ok_and(|digest| digest[..] == Sha256::digest(&content.text)[..]).then_some(record.revision))
    }

    /// A digest that only the fleet's nodes can compare.
    pub(super) fn mark(&self, content: &Content) -> Result<Sealed, ActivateError> {
        let sealed = self.deps.keyring.seal(PURPOSE, &Sha256::digest(&content.text))?;
        Sealed::new(sealed).map_err(ActivateError::BadArgument)
    }
}
