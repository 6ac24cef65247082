//! Undoes a revision: on request, or because no operator confirmed it in time.
//!
//! A bad revision can break the node that activated it, so a timer on that node would not be enough. The trial is
//! therefore a record in the store, and every node watches it. The undo is a compare-and-set that expects the revision
//! on trial. So only one node succeeds, and a newer activation cancels the undo.
//!
//! Uses the copy of the earlier revision that `activate` keeps. Tests: `control/tests/trial.rs`.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::config::ActivationProposal;
use coordproto::record::secret::SealedValue;
use crewlet_state::database::REVISION_UNDONE;
use engine::slots::config::ActiveRevision;
use nodeproto::api::config::{UndoTarget, Undone};
use nodeproto::api::payload::{Payload, RevisionKept, RevisionUndone};
use nodeproto::record::kept::{Keep, KeptRecord, Trial};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::activate::{ActivateError, Activated, Author, AuthorKind, Expect};
use super::apply::is_about_the_record;
use super::document::Content;
use super::{Control, SharedControl, fetch};

/// The purpose under which the keyring seals a document's digest.
pub(super) const DIGEST_PURPOSE: &str = "config-digest";

/// The event after a confirmation.
pub(super) const CONFIRMED: &str = "config_revision_confirmed";

/// For how long a deposed leader may still answer reads.
const STALE_LEADER_TIME: Duration = Duration::from_secs(30);

/// The nodes spread an undo over this time, so that usually one of them writes.
const UNDO_JITTER: Duration = Duration::from_secs(1);

/// The revision before one activation.
pub(super) struct KnownUndoTarget {
    activation: ActiveRevision,
    earlier: UndoTarget,
}

impl Control {
    /// Returns to the revision before the active one, if that is the expected one. It also returns what it undid.
    /// The undone content is refused from then on, until it is asked for again.
    ///
    /// # Errors
    /// As [`Control::activate`]; [`ActivateError::NotFound`] when no earlier revision is kept.
    pub(crate) async fn undo(&self, author: &Author, expect: &Expect) -> Result<(Activated, Undone), ActivateError> {
        let Some(current) = self.0.read_expected_pointer(expect).await? else {
            return Err(ActivateError::none_active());
        };
        self.0.undo(&current, author).await
    }

    /// Keeps the active revision, which would be undone otherwise. Returns whether it was on trial.
    ///
    /// # Errors
    /// Unknown, or the active revision is not the expected one.
    pub(crate) async fn confirm(&self, author: &Author, expect: &Expect) -> Result<bool, ActivateError> {
        let shared = &self.0;
        let Some(ActiveRevision { revision, epoch, .. }) = shared.read_expected_pointer(expect).await? else {
            return Ok(false);
        };
        if !shared.deps.fleet_store.revisions().end_trial(&revision).await? {
            return Ok(false);
        }
        let payload = Payload::Kept(RevisionKept { revision_id: revision.clone(), epoch, by: author.name.clone() });
        shared.record_event(CONFIRMED, false, format!("{revision} confirmed by {}", author.name), payload).await;
        Ok(true)
    }
}

impl SharedControl {
    /// Reads the pointer, and refuses one that does not meet the condition.
    pub(super) async fn read_expected_pointer(&self, expect: &Expect) -> Result<Option<ActiveRevision>, ActivateError> {
        let current = self.read_pointer().await?;
        expect.check(current.as_ref())?;
        Ok(current)
    }

    /// Undoes each active revision whose trial runs out. It never returns.
    pub(super) async fn watch_trials(&self) {
        let env = &self.deps.env;
        let mut targets = self.target.subscribe();
        let mut seen_at = env.now();
        loop {
            let target = targets.borrow_and_update().clone();
            let wait = match &target {
                None => None,
                Some(target) => match self.trial_time_left(target).await {
                    Ok(Some(left)) if left.is_zero() => {
                        env.sleep(env.jitter(UNDO_JITTER)).await;
                        self.undo_unconfirmed(target).await;
                        Some(self.next_poll_interval())
                    }
                    // A deposed leader would not know the trial yet, so the node asks again for a while.
                    Ok(None) if env.now().since(seen_at) < STALE_LEADER_TIME => Some(self.next_poll_interval()),
                    Ok(left) => left,
                    Err(error) => {
                        tracing::warn!(%error, "config_trial_unreadable");
                        Some(self.next_poll_interval())
                    }
                },
            };
            tokio::select! {
                () = env.sleep(wait.unwrap_or(Duration::MAX)) => {}
                // The sender lives as long as this task.
                _always = targets.changed() => seen_at = env.now(),
            }
        }
    }

    /// How long a revision is still on trial.
    pub(super) async fn trial_time_left(&self, target: &ActiveRevision) -> Result<Option<Duration>, ActivateError> {
        let trial = self.deps.fleet_store.revisions().trial(&target.revision).await?;
        Ok(trial.and_then(|trial| match trial.record.state {
            Trial::Armed(seconds) => Some(Duration::from_secs(seconds.into()).saturating_sub(trial.age)),
            Trial::Undone => None,
        }))
    }

    /// The revision that an undo of `current` returns to. `None` if the fleet keeps none that this node can open.
    ///
    /// A dashboard asks every two seconds, and the record has a whole document. So the node reads it once for each activation.
    pub(super) async fn undo_target(&self, current: &ActiveRevision) -> Result<Option<UndoTarget>, ActivateError> {
        if let Some(known) = &*self.undo_target.lock()
            && known.activation == *current
        {
            return Ok(Some(known.earlier.clone()));
        }
        let copy = match self.deps.fleet_store.revisions().kept(Keep::Before(&current.revision)).await {
            Err(Error::Unknown(unknown)) if is_about_the_record(&unknown.cause) => None,
            copy => copy?,
        };
        let Some(KeptRecord { was, body }) = copy else { return Ok(None) };
        let Ok(content) = Content::open(&self.deps.keyring, &body) else { return Ok(None) };
        let earlier = UndoTarget { revision_id: was.revision, summary: content.summary };
        *self.undo_target.lock() = Some(KnownUndoTarget { activation: current.clone(), earlier: earlier.clone() });
        Ok(Some(earlier))
    }

    async fn undo_unconfirmed(&self, target: &ActiveRevision) {
        // An operator may have confirmed it, or another node may have undone it.
        if !matches!(self.trial_time_left(target).await, Ok(Some(left)) if left.is_zero()) {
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

    async fn undo(&self, current: &ActiveRevision, author: &Author) -> Result<(Activated, Undone), ActivateError> {
        let undone = &current.revision;
        let copy = self.deps.fleet_store.revisions().kept(Keep::Before(undone)).await?;
        let Some(KeptRecord { was, body }) = copy else {
            let why =
                format!("no revision before {undone} is kept; `crewlet config revisions` lists this node's history");
            return Err(ActivateError::NotFound(why));
        };
        let summary = Content::open(&self.deps.keyring, &body)?.summary;
        // If this node cannot open the content, it records the digest of `null`, which matches no document.
        let content = self.open_active(current).await?.content.unwrap_or_else(|_| Content::new("", &Value::Null));
        let earlier = fetch::revision(&was.revision, &was.origin, &summary, body.clone());
        // A full disk must not keep the fleet on a bad revision.
        // After a failure, the next apply adds it to the history.
        if let Err(error) = self.deps.local.add_revision(earlier).await {
            tracing::warn!(%error, revision = was.revision, "revision_not_adopted");
        }
        let proposal = ActivationProposal {
            expect: Some(undone.clone()),
            ..ActivationProposal::new(&*was.revision, was.origin.clone())
        };
        let target = self.move_pointer(&proposal, body, self.deps.env.wall(), &author.name).await?;
        // `rollout` waits only briefly for the record of the undo, so its write runs beside the announcement.
        let marked = self.write_trial(undone, &content, Trial::Undone);
        let (marked, activated) = tokio::join!(marked, self.announce(target, &summary));
        if let Err(error) = marked {
            tracing::warn!(%error, revision = undone, "config_undo_not_marked");
        }
        let Activated { revision, epoch, .. } = &activated;
        let revision_id = revision.clone();
        let by = author.name.clone();
        let payload = Payload::Undone(RevisionUndone { undone: undone.clone(), revision_id, epoch: *epoch, by });
        self.record_event(
            REVISION_UNDONE,
            false,
            format!("{undone} undone by {}: {revision} is active", author.name),
            payload,
        )
        .await;
        let created_by = current.origin.author.clone();
        Ok((activated, Undone { revision_id: undone.clone(), created_by, summary: content.summary.clone() }))
    }

    /// The revision that was undone last, if it had this content.
    pub(super) async fn undone_with_content(&self, content: &Content) -> Result<Option<String>, ActivateError> {
        let Some(record) = self.deps.fleet_store.revisions().undone().await? else { return Ok(None) };
        let digest = self.deps.keyring.open(DIGEST_PURPOSE, record.content.bytes());
        // A digest whose key is lost matches no content.
        Ok(digest.is_ok_and(|digest| digest[..] == Sha256::digest(&content.text)[..]).then_some(record.revision))
    }

    /// The digest of a document, sealed so that only the fleet's nodes can compare it.
    pub(super) fn sealed_digest(&self, content: &Content) -> Result<SealedValue, ActivateError> {
        let sealed = self.deps.keyring.seal(DIGEST_PURPOSE, &Sha256::digest(&content.text))?;
        SealedValue::new(sealed).map_err(ActivateError::BadArgument)
    }
}
