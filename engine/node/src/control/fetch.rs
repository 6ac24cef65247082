//! Fetches the body of the current revision, and adopts it into the node's own history with its first author.
//!
//! Uses [`crewlet_state::database`] and the fleet's configuration slot. Tests: `control/tests`.

use bytes::Bytes;
use coordproto::record::config::RevisionOrigin;
use crewlet_state::database::{DatabaseError, Revision};
use crewlet_state::seal::{fleet, sealed_with};
use engine::slots::config::{ActiveRevision, RevisionBody};

use super::SharedControl;
use super::apply::{ApplyError, is_about_the_record};
use super::document::Content;

impl SharedControl {
    /// The body of the current revision, and its content.
    pub(super) async fn fetch(&self, target: &ActiveRevision) -> Result<(Bytes, Content), ApplyError> {
        let id = &*target.revision;
        let keyring = &self.deps.keyring;
        match self.deps.local.revision(id).await {
            Ok(Some(own)) => {
                // If the node's copy does not open, the fleet's may, because a rekey seals it with a newer key.
                if let Ok(content) = Content::open(keyring, &own.body) {
                    return Ok((own.body, content));
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, revision = id, "local_revision_unreadable"),
        }
        let body = match self.deps.fleet_store.config().payload(id).await {
            Ok(RevisionBody::Body(body)) => body,
            // The node now knows the newer pointer, and polls again at once.
            Ok(RevisionBody::NotCurrent(newer)) => {
                self.note_pointer(newer.as_ref());
                let cause = coordproto::answer::Cause::Stale { answered: target.epoch, known: target.epoch + 1 };
                return Err(ApplyError::Undecided(coordproto::answer::Unknown::settled("fetch revision", id, cause)));
            }
            Err(unknown) if is_about_the_record(&unknown.cause) => {
                return Err(ApplyError::early(&format!("fetch revision {id}"), vec![unknown.to_string()]));
            }
            Err(unknown) => return Err(ApplyError::Undecided(unknown)),
        };
        if sealed_with(&body).is_some_and(|key| !keyring.key_ids().iter().any(|own| own == key)) {
            // The fleet may have added the key a moment ago.
            let learnt = Box::pin(fleet::refresh(self.deps.fleet_store.keys(), keyring)).await;
            if let Err(coordproto::answer::Error::Unknown(unknown)) = learnt
                && !is_about_the_record(&unknown.cause)
            {
                return Err(ApplyError::Undecided(unknown));
            }
        }
        let content = Content::open(keyring, &body)
            .map_err(|error| ApplyError::early(&format!("open revision {id}"), vec![error.to_string()]))?;
        // A full disk must not keep a node on an old company. The next poll adopts the revision.
        if let Err(error) = self.adopt(target, &content, body.clone()).await {
            tracing::warn!(%error, revision = id, "revision_not_adopted");
        }
        Ok((body, content))
    }

    /// Stores the current revision in the node's history, if it is not there.
    pub(super) async fn ensure_stored(&self, target: &ActiveRevision) -> Result<(), DatabaseError> {
        if self.deps.local.revision(&target.revision).await?.is_none()
            && let Ok(RevisionBody::Body(body)) = self.deps.fleet_store.config().payload(&target.revision).await
            && let Ok(content) = Content::open(&self.deps.keyring, &body)
        {
            self.adopt(target, &content, body).await?;
        }
        Ok(())
    }

    async fn adopt(&self, target: &ActiveRevision, content: &Content, body: Bytes) -> Result<(), DatabaseError> {
        self.deps.local.add_revision(revision(&target.revision, &target.origin, &content.summary, body)).await
    }
}

/// A revision of another node. The pointer names no parent, because this node may never have had it.
pub(super) fn revision(id: &str, origin: &RevisionOrigin, summary: &str, body: Bytes) -> Revision {
    let RevisionOrigin { author, author_kind, source, created_at } = origin.clone();
    let id = id.to_owned();
    let summary = summary.to_owned();
    Revision { id, author, author_kind, source, summary, parent: None, created_at, body }
}

/// What the pointer says about a revision.
pub(super) fn origin(revision: &Revision) -> RevisionOrigin {
    RevisionOrigin {
        author: revision.author.clone(),
        author_kind: revision.author_kind.clone(),
        source: revision.source.clone(),
        created_at: revision.created_at,
    }
}
