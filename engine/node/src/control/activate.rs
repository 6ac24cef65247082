//! Activates a document: stores it as a revision, and then moves the fleet's pointer to that revision.
//!
//! Two operators can activate at the same time. If both wrote to one key, a node could read one's pointer with the
//! other's body. So each attempt stores its body under a key of its own, and a compare-and-set of the pointer picks one.
//!
//! The node adds the revision to its history before the pointer moves, and marks it as active only afterwards. A
//! revision that loses the conflict therefore stays in the history.
//!
//! Uses the fleet's configuration slot. Tests: `control/tests/activation.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::record::config::ActivationProposal;
use crewlet_state::database::{Active, DatabaseError, Revision};
use crewlet_state::seal::{Keyring, SealError};
use engine::slots::config::{ActivationAnswer, ActiveRevision, RevisionBody};
use nodeproto::api::config::NOTHING_TO_CONFIRM;
use nodeproto::company::{self, Company, Problems};
use nodeproto::record::change::Kind;
use nodeproto::record::kept::{EarlierActivation, Keep, KeptRecord, Trial, TrialRecord};
use serde_json::{Value, json};

use super::accept::accept;
use super::document::{Content, TEXT_BYTES_MAX, TextError};
use super::reconcile::ACTIVATED;
use super::{Control, SharedControl, fetch};

/// Who writes a revision. The kind is stated, because a token can have any name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Author {
    /// The token's id, the login or the node's id.
    pub name: String,
    /// What that is.
    pub kind: AuthorKind,
}

/// What an author is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorKind {
    /// A person's credential.
    Operator,
    /// The engine itself.
    Node,
}

impl AuthorKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            AuthorKind::Operator => "operator",
            AuthorKind::Node => "node",
        }
    }
}

/// The condition of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Expect {
    /// No condition. Of two concurrent changes, the later one stays active.
    #[default]
    Any,
    /// This revision is active.
    Revision(String),
    /// No revision was activated yet.
    Absent,
}

impl Expect {
    /// Refuses a pointer that does not meet the condition.
    pub(super) fn check(&self, current: Option<&ActiveRevision>) -> Result<(), ActivateError> {
        match (self, current) {
            (Expect::Revision(expected), Some(current)) if *expected != current.revision => {
                Err(ActivateError::Advanced { current: current.revision.clone() })
            }
            (Expect::Revision(_), None) => Err(ActivateError::none_active()),
            (Expect::Absent, Some(current)) => {
                Err(ActivateError::AlreadyConfigured { current: current.revision.clone() })
            }
            _ => Ok(()),
        }
    }
}

/// A document to activate.
#[derive(Clone, Debug)]
pub struct Change {
    /// The document.
    pub document: Value,
    /// What it changes, in the author's words.
    pub summary: String,
    /// Who writes it.
    pub author: Author,
    /// How it was made, for example `api`.
    pub source: &'static str,
    /// The condition.
    pub expect: Expect,
    /// The change is undone after this time, unless an operator confirms it.
    pub confirm_within: Option<Duration>,
    /// Activates the document even if the same content was undone.
    pub again: bool,
    /// Whether the fleet has had the document before. Then the keys of a newer build stay in it.
    pub known: bool,
}

/// An activation that the fleet has taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Activated {
    /// The active revision.
    pub revision: String,
    /// The epoch.
    pub epoch: u64,
    /// What the author should know.
    pub warnings: Vec<String>,
}

/// Why a change is not active.
#[derive(Debug, thiserror::Error)]
pub enum ActivateError {
    /// The document breaks rules. Nothing was written.
    #[error(transparent)]
    Problems(#[from] Problems),
    /// These nodes run an older build, which would ignore a part of the document.
    #[error("the document needs a newer build than that of {}", .0.join(", "))]
    OlderNodes(Vec<String>),
    /// The stored text is no document.
    #[error(transparent)]
    Text(#[from] TextError),
    /// Another revision is active than expected. Nothing was written.
    #[error("revision {current} is active")]
    Advanced {
        /// That revision.
        current: String,
    },
    /// A revision is active, and the change expects none.
    #[error("revision {current} is active already")]
    AlreadyConfigured {
        /// That revision.
        current: String,
    },
    /// The content to return to is active already. Nothing was written.
    #[error("the content of {revision} is active already, as revision {current}")]
    AlreadyActive {
        /// The revision to return to.
        revision: String,
        /// The active one.
        current: String,
    },
    /// Another activation was faster. The change is in this node's history.
    #[error("revision {current} was activated first")]
    Lost {
        /// The active revision.
        current: String,
        /// The change, which is stored.
        stored: String,
    },
    /// The document is too large for a node or for a record.
    #[error("{what} has {bytes} bytes; the limit is {most}")]
    TooLarge {
        /// The document, or its sealed form.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        most: usize,
    },
    /// The same content was activated and undone.
    #[error("revision {revision} had this content and was undone")]
    Undone {
        /// The revision that was undone.
        revision: String,
    },
    /// There is no such revision, or nothing to return to.
    #[error("{0}")]
    NotFound(String),
    /// The store gave no trustworthy answer. The change may still become active.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The node's own database failed. Nothing was activated.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// This node cannot seal or open the document.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The coordination store refused an argument.
    #[error(transparent)]
    BadArgument(coordproto::answer::BadArgument),
}

impl ActivateError {
    pub(super) fn none_active() -> ActivateError {
        ActivateError::NotFound("no revision is active yet".to_owned())
    }

    /// The error of a failed listing of the fleet's nodes.
    pub(super) fn of_listing(error: engine::Error) -> ActivateError {
        match error {
            engine::Error::Unknown(unknown) => ActivateError::Unknown(unknown),
            error => ActivateError::NotFound(error.to_string()),
        }
    }

    /// Whether this node cannot read a stored document, now or later.
    pub(super) fn is_about_content(&self) -> bool {
        matches!(self, ActivateError::Seal(_) | ActivateError::Text(_) | ActivateError::Problems(_))
    }
}

impl From<Error> for ActivateError {
    fn from(error: Error) -> ActivateError {
        match error {
            Error::Unknown(unknown) => ActivateError::Unknown(unknown),
            Error::BadArgument(error) => ActivateError::BadArgument(error),
        }
    }
}

/// The room that a sealed body leaves in a record. The copy for an undo has a header line before the body.
const COPY_HEADER_BYTES: usize = 1536;

/// Seals a document. Refuses one that a node could not open again, or that the fleet's store cannot hold.
pub(super) fn seal_document(keyring: &Keyring, content: &Content) -> Result<Bytes, ActivateError> {
    let check = |what, bytes, most| {
        if bytes > most { Err(ActivateError::TooLarge { what, bytes, most }) } else { Ok(()) }
    };
    // A few bytes of YAML can stand for many of JSON.
    check("the document", content.text.len(), TEXT_BYTES_MAX)?;
    let body = content.seal(keyring)?;
    check("the sealed document", body.len(), engine::store::VALUE_BYTES_MAX - COPY_HEADER_BYTES)?;
    Ok(body)
}

impl Control {
    /// Activates a document. Unchanged content activates the current revision again, at a new epoch.
    ///
    /// # Errors
    /// See [`ActivateError`]. Only [`ActivateError::Unknown`] can still become active.
    pub async fn activate(&self, change: Change) -> Result<Activated, ActivateError> {
        self.0.write_revision(change).await
    }
}

/// The stored form of the active revision.
pub(super) struct ActiveBody {
    /// The sealed bytes.
    pub(super) body: Bytes,
    /// An error if this node cannot open the body. Other nodes may have the key.
    pub(super) content: Result<Content, SealError>,
}

impl SharedControl {
    /// Reads the fleet's pointer. `None` before the first activation.
    pub(super) async fn read_pointer(&self) -> Result<Option<ActiveRevision>, Unknown> {
        let target = self.deps.fleet_store.config().target().await?;
        self.note_pointer(target.as_ref());
        Ok(target)
    }

    /// The body of [`Control::activate`].
    pub(super) async fn write_revision(&self, change: Change) -> Result<Activated, ActivateError> {
        let company = if change.known { Company::adopt(&change.document)? } else { accept(&change.document)? };
        let mut warnings: Vec<String> = company.warnings().iter().map(ToString::to_string).collect();
        drop(company);
        let content = Content::new(&change.summary, &change.document);
        let version = company::version(&change.document);
        // The parsed form is many times larger than the text, and the apply parses the text again.
        drop(change.document);
        let mut current = self.read_pointer().await?;
        change.expect.check(current.as_ref())?;

        // 1. Unchanged content gets no new revision. The active one is activated again.
        while let Some(active) = &current
            && self.has_content(active, &content).await
        {
            let mut all_warnings =
                vec![format!("the content is that of revision {}, which is active again", active.revision)];
            all_warnings.extend(change.confirm_within.map(|_| NOTHING_TO_CONFIRM.to_owned()));
            all_warnings.extend(warnings.iter().cloned());
            match self.activate_again(active, all_warnings, &change.author).await {
                Err(ActivateError::Lost { .. } | ActivateError::Advanced { .. }) if change.expect == Expect::Any => {
                    current = self.read_pointer().await?;
                }
                activated => return activated,
            }
        }

        // 2. Refuse what the fleet cannot undo, cannot read, or has undone before.
        if change.confirm_within.is_some() && current.is_none() {
            return Err(ActivateError::NotFound("there is no earlier revision to return to".to_owned()));
        }
        self.check_builds(version).await?;
        if !change.again
            && let Some(revision) = self.undone_with_content(&content).await?
        {
            return Err(ActivateError::Undone { revision });
        }

        // 3. Add the revision to this node's history.
        let env = &self.deps.env;
        let id = format!("cfg-{:016x}", self.deps.env.random());
        let revision = Revision {
            id: id.clone(),
            author: change.author.name.clone(),
            author_kind: change.author.kind.name().to_owned(),
            source: change.source.to_owned(),
            summary: content.summary.clone(),
            parent: current.as_ref().map(|current| current.revision.clone()),
            created_at: env.wall(),
            body: seal_document(&self.deps.keyring, &content)?,
        };
        self.deps.local.add_revision(revision.clone()).await?;

        // 4. Write the trial and the copy for an undo, and move the pointer.
        loop {
            // Each attempt writes both records again,
            // because the activation that won the conflict may have deleted them.
            if let Some(within) = change.confirm_within {
                let seconds = u32::try_from(within.as_nanos().div_ceil(1_000_000_000)).unwrap_or(u32::MAX);
                self.write_trial(&id, &content, Trial::Armed(seconds)).await?;
            }
            if let Some(current) = &current
                && let Err(error) = self.keep_for_undo(current, &id).await
            {
                if change.confirm_within.is_some() {
                    return Err(error);
                }
                warnings.push(format!("`crewlet config undo` will not know revision {}: {error}", current.revision));
            }
            let proposal = ActivationProposal {
                expect: current.as_ref().map(|current| current.revision.clone()),
                expect_absent: current.is_none(),
                ..ActivationProposal::new(&*id, fetch::origin(&revision))
            };
            let published = self
                .move_and_announce(&proposal, revision.body.clone(), env.wall(), &content.summary, &change.author.name)
                .await;
            match published {
                // A change without a condition follows the one that won the conflict. An undo then returns to that one.
                Err(ActivateError::Lost { .. }) if change.expect == Expect::Any => {
                    current = self.read_pointer().await?
                }
                activated => return Ok(Activated { warnings, ..activated? }),
            }
        }
    }

    /// Whether the active revision has this content.
    /// An unreadable one counts as different, so that a new one replaces it.
    async fn has_content(&self, current: &ActiveRevision, content: &Content) -> bool {
        let Ok(ActiveBody { content: Ok(active), .. }) = self.open_active(current).await else { return false };
        active.text == content.text
    }

    /// Activates a revision whose body exists already, if it is still the current one.
    pub(super) async fn activate_again(
        &self,
        current: &ActiveRevision,
        warnings: Vec<String>,
        author: &Author,
    ) -> Result<Activated, ActivateError> {
        let ActiveBody { body, content } = self.open_active(current).await?;
        let summary = content.map(|content| content.summary).unwrap_or_default();
        let expect = Some(current.revision.clone());
        let proposal =
            ActivationProposal { expect, ..ActivationProposal::new(&*current.revision, current.origin.clone()) };
        let activated = self.move_and_announce(&proposal, body, self.deps.env.wall(), &summary, &author.name).await?;
        Ok(Activated { warnings, ..activated })
    }

    /// Moves the pointer, and then tells the fleet. `by` is the operator or node that asked for it.
    pub(super) async fn move_and_announce(
        &self,
        proposal: &ActivationProposal,
        body: Bytes,
        at: jiff::Timestamp,
        summary: &str,
        by: &str,
    ) -> Result<Activated, ActivateError> {
        let target = self.move_pointer(proposal, body, at, by).await?;
        Ok(self.announce(target, summary).await)
    }

    /// The compare-and-set that makes a revision active, and gives it its epoch.
    pub(super) async fn move_pointer(
        &self,
        proposal: &ActivationProposal,
        body: Bytes,
        at: jiff::Timestamp,
        by: &str,
    ) -> Result<ActiveRevision, ActivateError> {
        let activation = Box::pin(self.deps.fleet_store.config().activate(proposal, body, at)).await?;
        let target = match activation {
            ActivationAnswer::Activated(target) => target,
            ActivationAnswer::Conflict(current) => {
                self.note_pointer(Some(&current));
                let current = current.revision;
                let stored = proposal.revision.clone();
                return Err(ActivateError::Lost { current, stored });
            }
        };
        self.note_pointer(Some(&target));
        let ActiveRevision { revision, epoch, .. } = &target;
        tracing::info!(revision, epoch, by, author = proposal.origin.author, "config_activated");
        self.changes.note(Kind::ConfigActivated, [&**revision], format!("epoch {epoch}, by {by}"));
        Ok(target)
    }

    /// Marks the active revision as this node's own, wakes the other nodes, and deletes what earlier revisions left.
    pub(super) async fn announce(&self, target: ActiveRevision, summary: &str) -> Activated {
        let ActiveRevision { revision, epoch, activated_at, .. } = target;
        let own = Active { revision: revision.clone(), activated_at, epoch: Some(epoch) };
        // If this write fails, the reconciler repeats it after the apply.
        if let Err(error) = self.deps.local.set_active(&own).await {
            tracing::warn!(%error, revision, "local_revision_not_aligned");
        }
        self.poll_now.notify_one();
        let nudge = json!({"revision": revision, "summary": summary}).to_string();
        // If this message is lost, the other nodes find the activation at their next poll.
        if let Err(unknown) = self.deps.fleet_store.broadcast().send(ACTIVATED, nudge.into()).await {
            tracing::warn!(%unknown, "config_nudge_not_sent");
        }
        if let Err(error) = self.deps.fleet_store.revisions().drop_copies(&revision, epoch).await {
            tracing::debug!(%error, "config_copies_left_behind");
        }
        Activated { revision, epoch, warnings: Vec::new() }
    }

    /// The company of the active revision.
    pub(super) async fn open_company(&self, current: &ActiveRevision) -> Result<Company, ActivateError> {
        Ok(Company::adopt(&self.open_active(current).await?.content?.document()?)?)
    }

    /// Reads the active revision from this node's history, or else from the store.
    pub(super) async fn open_active(&self, current: &ActiveRevision) -> Result<ActiveBody, ActivateError> {
        match self.deps.local.revision(&current.revision).await {
            Ok(Some(own)) => {
                if let Ok(content) = Content::open(&self.deps.keyring, &own.body) {
                    return Ok(ActiveBody { body: own.body, content: Ok(content) });
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, revision = current.revision, "local_revision_unreadable"),
        }
        match self.deps.fleet_store.config().payload(&current.revision).await? {
            RevisionBody::Body(body) => {
                let content = Content::open(&self.deps.keyring, &body);
                Ok(ActiveBody { body, content })
            }
            RevisionBody::NotCurrent(other) => {
                let current = other.map(|other| other.revision).unwrap_or_default();
                Err(ActivateError::Advanced { current })
            }
        }
    }

    /// Refuses a document of this version if a live node runs an older build, which would ignore a part of it.
    pub(super) async fn check_builds(&self, version: u32) -> Result<(), ActivateError> {
        if version <= 1 {
            return Ok(());
        }
        let older = self.deps.fleet_store.nodes_before(version).await.map_err(ActivateError::of_listing)?;
        if older.is_empty() { Ok(()) } else { Err(ActivateError::OlderNodes(older)) }
    }

    /// Keeps the current revision where an undo of `next` finds it.
    pub(super) async fn keep_for_undo(&self, current: &ActiveRevision, next: &str) -> Result<(), ActivateError> {
        let body = self.open_active(current).await?.body;
        let ActiveRevision { revision, epoch, origin, activated_at } = current.clone();
        let copy = KeptRecord { was: EarlierActivation { revision, epoch, activated_at, origin }, body };
        Ok(self.deps.fleet_store.revisions().keep(Keep::Before(next), &copy).await?)
    }

    /// Records that a revision is on trial, or that it was undone.
    pub(super) async fn write_trial(
        &self,
        revision: &str,
        content: &Content,
        state: Trial,
    ) -> Result<(), ActivateError> {
        let record = TrialRecord { revision: revision.to_owned(), state, content: self.sealed_digest(content)? };
        Ok(self.deps.fleet_store.revisions().set_trial(&record).await?)
    }
}
