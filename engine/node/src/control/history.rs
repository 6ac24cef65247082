//! The revisions that this node knows, as people read them: without credentials.
//!
//! Uses [`crewlet_state::database`]. Tests: `control/tests`.

use crewlet_state::database::RevisionRow;
use nodeproto::company::{self, Preview, may_have_masks, redact, redact_both, restore};
use serde_json::Value;

use super::accept::accept;
use super::activate::{ActivateError, Activated, Author, Change, Expect};
use super::document::Content;
use super::{Control, SharedControl};

/// A revision without its credentials.
#[derive(Clone, Debug, PartialEq)]
pub struct RedactedRevision {
    /// Its id.
    pub revision: String,
    /// The document.
    pub document: Value,
}

impl Control {
    /// The active revision. `None` when none was activated.
    ///
    /// # Errors
    /// As [`Control::activate`].
    pub async fn active(&self) -> Result<Option<RedactedRevision>, ActivateError> {
        let Some(current) = self.0.read_pointer().await? else { return Ok(None) };
        let mut document = self.0.open_active(&current).await?.content?.document()?;
        redact(&mut document);
        Ok(Some(RedactedRevision { revision: current.revision, document }))
    }

    /// A page of this node's history, the newest first, and the number of all its revisions.
    ///
    /// # Errors
    /// See [`DatabaseError`](crewlet_state::database::LocalError).
    pub(crate) async fn revisions(&self, limit: u32, offset: u32) -> Result<(Vec<RevisionRow>, u32), ActivateError> {
        Ok(self.0.deps.local.revision_page(limit, offset).await?)
    }

    /// A revision of this node's history.
    ///
    /// # Errors
    /// [`ActivateError::NotFound`] for one that this node does not know.
    pub async fn revision(&self, id: &str) -> Result<(RevisionRow, RedactedRevision), ActivateError> {
        let (row, mut document) = self.0.stored(id).await?;
        redact(&mut document);
        Ok((row, RedactedRevision { revision: id.to_owned(), document }))
    }

    /// What changes from one revision to another, line by line. Without `from`, from the one before.
    /// The mask of a secret or a note says when its value changed.
    ///
    /// # Errors
    /// As [`Control::revision`].
    pub async fn diff(&self, from: Option<&str>, to: &str) -> Result<String, ActivateError> {
        let (row, mut new) = self.0.stored(to).await?;
        // A revision of another node names no parent.
        let parent = match (from, row.parent) {
            (Some(from), _) => Some(from.to_owned()),
            (None, Some(parent)) => Some(parent),
            (None, None) => self.0.deps.local.revision_before(to).await?,
        };
        let old = match parent {
            Some(parent) => {
                let (_, mut old) = self.0.stored(&parent).await.map_err(|error| match error {
                    ActivateError::NotFound(_) if from.is_none() => ActivateError::NotFound(format!(
                        "this node lacks revision {parent}, which {to} replaced; `--against` compares with another one"
                    )),
                    error => error,
                })?;
                redact_both(&mut old, &mut new);
                pretty(old)
            }
            None => {
                redact(&mut new);
                String::new()
            }
        };
        let new = pretty(new);
        Ok(crewlet_state::support::diff::unified(&old, &new))
    }

    /// Writes an earlier document as a new revision, and activates it.
    ///
    /// # Errors
    /// As [`Control::activate`]; [`ActivateError::NotFound`] for an unknown revision, and
    /// [`ActivateError::AlreadyActive`] for one that would change nothing.
    pub async fn revert(&self, id: &str, author: Author, expect: Expect) -> Result<Activated, ActivateError> {
        let (row, document) = self.0.stored(id).await?;
        if let Some(current) = self.0.read_pointer().await?
            && let Ok(active) = self.0.open_active(&current).await?.content
            && active.document().is_ok_and(|active| active == document)
        {
            return Err(ActivateError::AlreadyActive { revision: id.to_owned(), current: current.revision });
        }
        let summary = format!("return to {id}: {}", row.summary);
        // To ask for an undone document by its id is to ask for it again.
        let change = Change {
            document,
            summary,
            author,
            source: "revert",
            expect,
            confirm_within: None,
            again: true,
            known: true,
        };
        self.activate(change).await
    }

    /// Puts the credentials back that [`Control::active`] hid. The document was read as revision `from`, if that is given.
    ///
    /// # Errors
    /// [`ActivateError::Advanced`] if another revision is active. Unknown, or the masks that have no counterpart.
    pub async fn unmask(&self, document: &mut Value, from: Option<&str>) -> Result<(), ActivateError> {
        // A document without masks replaces an active one that this node cannot open.
        if !may_have_masks(document) {
            return Ok(());
        }
        let before = match self.0.read_pointer().await? {
            Some(current) if from.is_some_and(|from| from != current.revision) => {
                return Err(ActivateError::Advanced { current: current.revision });
            }
            Some(current) => Some(self.0.open_active(&current).await?.content?.document()?),
            None => None,
        };
        Ok(restore(document, before.as_ref())?)
    }

    /// What activating a document would do. What the fleet's present state would refuse is among the warnings.
    ///
    /// # Errors
    /// As [`Control::activate`]. Nothing is written.
    pub(crate) async fn plan(&self, document: &Value) -> Result<Preview, ActivateError> {
        let mut preview = self.0.compare(document).await?;
        match self.0.check_builds(company::version(document)).await {
            Err(refusal @ ActivateError::OlderNodes(_)) => preview.warnings.push(format!("{refusal}; upgrade first")),
            checked => checked?,
        }
        Ok(preview)
    }
}

impl SharedControl {
    async fn compare(&self, document: &Value) -> Result<Preview, ActivateError> {
        let next = accept(document)?;
        let Some(current) = self.read_pointer().await? else { return Ok(Preview::first(document, &next)) };
        let before = self.open_active(&current).await.and_then(|active| Ok(active.content?.document()?));
        // The applied company saves a second read of the active document, and its memory.
        let applied = self.deps.runtime.current().filter(|applied| applied.revision == current.revision);
        let preview = before.and_then(|before| match &applied {
            Some(applied) => Ok(Preview::between((&before, &applied.company), (document, &next))),
            None => Ok(Preview::after(&before, document, &next)?),
        });
        match preview {
            Err(error) if error.is_about_content() => {
                tracing::warn!(%error, revision = current.revision, "active_revision_unreadable");
                let mut preview = Preview::first(document, &next);
                preview.plan.before_unreadable = true;
                Ok(preview)
            }
            preview => preview,
        }
    }

    pub(super) async fn stored_revision(&self, id: &str) -> Result<crewlet_state::database::Revision, ActivateError> {
        let lacks = || format!("this node knows no revision {id}; it keeps only the newest ones");
        self.deps.local.revision(id).await?.ok_or_else(|| ActivateError::NotFound(lacks()))
    }

    pub(super) async fn stored(&self, id: &str) -> Result<(RevisionRow, Value), ActivateError> {
        let stored = self.stored_revision(id).await?;
        let document = Content::open(&self.deps.keyring, &stored.body)?.document()?;
        let crewlet_state::database::Revision { id, author, author_kind, source, summary, parent, created_at, .. } =
            stored;
        Ok((RevisionRow { id, author, author_kind, source, summary, parent, created_at }, document))
    }
}

/// Takes the document, to free it before the comparison.
fn pretty(document: Value) -> String {
    let mut text = serde_json::to_string_pretty(&document).expect("a value has a JSON form");
    text.push('\n');
    text
}
