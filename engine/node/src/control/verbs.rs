//! What `crewlet config import`, `export` and `activate` need beyond an activation.
//!
//! Uses `activate`, `history` and `reload`. Tests: `engine/node/tests/node/together/texts.rs`.

use coordproto::record::config::ActivationProposal;
use engine::slots::config::ActiveRevision;
use nodeproto::api::payload::{Payload, RevisionKept, SecretUsed};
use nodeproto::company::{self, Company};
use serde_json::Value;

use super::activate::{ActivateError, Activated, Author, Expect, seal_document};
use super::document::Content;
use super::reload::RELOADED;
use super::secrets::REVEALED;
use super::{Control, SharedControl, fetch};

/// The active revision, if it has this document and meets the condition.
pub(crate) async fn unchanged(
    control: &Control,
    document: &Value,
    expect: &Expect,
) -> Result<Option<String>, ActivateError> {
    let shared = &control.0;
    // A leader that is cut off returns a stale pointer, and no write follows that would expose it.
    // So this reads by a quorum.
    let current = shared.deps.fleet_store.config().target_by_quorum().await?;
    let is_expected = |current: &ActiveRevision| match expect {
        Expect::Any => true,
        Expect::Revision(expected) => *expected == current.revision,
        Expect::Absent => false,
    };
    let Some(current) = current.filter(is_expected) else { return Ok(None) };
    match shared.open_active(&current).await.map(|active| active.content) {
        Ok(Ok(active)) => Ok((active.text == Content::new("", document).text).then_some(current.revision)),
        // The document replaces a revision that this node cannot open, or that has just been replaced.
        Ok(Err(_)) | Err(ActivateError::Advanced { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The id and the document of a revision, by default of the active one.
///
/// Credentials are masked, unless a `reader` is given. An event then records who has read them.
pub(crate) async fn export(
    control: &Control,
    revision: Option<String>,
    reader: Option<&Author>,
) -> Result<(String, Value), ActivateError> {
    let shared = &control.0;
    let (id, mut document) = match revision {
        Some(id) => {
            let (_, document) = shared.stored(&id).await?;
            (id, document)
        }
        None => {
            let current = shared.read_pointer().await?.ok_or_else(ActivateError::none_active)?;
            let document = shared.open_active(&current).await?.content?.document()?;
            (current.revision, document)
        }
    };
    let Some(reader) = reader else {
        company::redact(&mut document);
        return Ok((id, document));
    };
    let payload = Payload::Secret(SecretUsed { name: id.clone(), by: reader.name.clone() });
    shared
        .record_event(REVEALED, false, format!("{} exported revision {id} without masks", reader.name), payload)
        .await;
    Ok((id, document))
}

/// Activates a revision again, at a new epoch. It keeps its id and its first author.
pub(crate) async fn reactivate(
    control: &Control,
    id: &str,
    author: &Author,
    expect: &Expect,
) -> Result<Activated, ActivateError> {
    let shared = &control.0;
    let activated = loop {
        let activated = match shared.read_expected_pointer(expect).await? {
            Some(current) if current.revision == id => Box::pin(shared.reload(&current, author)).await,
            current => Box::pin(shared.point_back(id, current.as_ref(), author)).await,
        };
        match activated {
            Err(ActivateError::Lost { .. } | ActivateError::Advanced { .. }) if *expect == Expect::Any => {}
            activated => break activated?,
        }
    };
    let revision_id = id.to_owned();
    let by = author.name.clone();
    let payload = Payload::Kept(RevisionKept { revision_id, epoch: activated.epoch, by });
    shared.record_event(RELOADED, false, format!("{id} activated again by {}", author.name), payload).await;
    Ok(activated)
}

impl SharedControl {
    /// Moves the pointer from `current` to a revision of this node's history.
    async fn point_back(
        &self,
        id: &str,
        current: Option<&ActiveRevision>,
        by: &Author,
    ) -> Result<Activated, ActivateError> {
        let stored = self.stored_revision(id).await?;
        let content = Content::open(&self.deps.keyring, &stored.body)?;
        let document = content.document()?;
        let mut warnings: Vec<_> = Company::adopt(&document)?.warnings().iter().map(ToString::to_string).collect();
        self.check_builds(company::version(&document)).await?;
        drop(document);
        // The history may have it under a key that other nodes have dropped.
        let body = seal_document(&self.deps.keyring, &content)?;
        // A trial that outlived its first activation would undo this one at once.
        self.deps.fleet_store.revisions().end_trial(id).await?;
        if let Some(current) = current
            && let Err(error) = self.keep_for_undo(current, id).await
        {
            warnings.push(format!("`crewlet config undo` will not know revision {}: {error}", current.revision));
        }
        let proposal = ActivationProposal {
            expect: current.map(|current| current.revision.clone()),
            expect_absent: current.is_none(),
            ..ActivationProposal::new(id, fetch::origin(&stored))
        };
        let activated =
            self.move_and_announce(&proposal, body, self.deps.env.wall(), &content.summary, &by.name).await?;
        Ok(Activated { warnings, ..activated })
    }
}
