//! Changes the database of a node that is stopped. The node gives the changes to the fleet at its next start.
//!
//! Uses [`crewlet_state::database`] and [`crewlet_state::seal`]. Tests: `control/tests/offline.rs`.

use coordproto::answer::Unknown;
use coordproto::record::config::instant_after;
use crewlet_state::database::{Active, BootstrapSecret, Database, DatabaseError, Revision};
use crewlet_state::seal::Keyring;
use engine::env::Env;
use nodeproto::company::{Preview, restore};
use serde_json::Value;

use super::accept::accept;
use super::activate::{ActivateError, Author, seal_document};
use super::document::Content;
use super::secrets::{SecretError, seal};

/// The data of a stopped node.
pub struct Offline {
    /// The clock and the randomness.
    pub env: Env,
    /// The node's database.
    pub local: Database,
    /// The node's keys.
    pub keyring: Keyring,
}

impl Offline {
    /// What a document would change, with its warnings.
    ///
    /// # Errors
    /// A document that breaks rules, or a database that cannot be read.
    pub(crate) async fn plan(&self, document: &Value) -> Result<Preview, ActivateError> {
        let next = accept(document)?;
        Ok(match self.active().await? {
            Some((_, content)) => Preview::after(&content.document()?, document, &next)?,
            None => Preview::first(document, &next),
        })
    }

    /// Stores a document as the node's active revision. Returns `None` if it is that already; then nothing is written.
    ///
    /// # Errors
    /// A document that breaks rules, or a database that fails.
    pub async fn import(
        &self,
        document: Value,
        summary: &str,
        author: Author,
    ) -> Result<Option<String>, ActivateError> {
        let imported = self.import_guarded(document, summary, author).await?;
        self.local.allow_removal().await?;
        Ok(imported)
    }

    /// As [`Offline::import`], but the node's start refuses a revision that removes too many of the fleet's seats.
    pub(crate) async fn import_guarded(
        &self,
        mut document: Value,
        summary: &str,
        author: Author,
    ) -> Result<Option<String>, ActivateError> {
        let active = self.active().await?;
        let before = active.as_ref().map(|(_, content)| content.document()).transpose()?;
        restore(&mut document, before.as_ref())?;
        accept(&document)?;
        if before.as_ref() == Some(&document) {
            return Ok(None);
        }
        let replaced = active.as_ref().map(|(active, _)| active.activated_at);
        let content = Content::new(summary, &document);
        let id = format!("cfg-{:016x}", self.env.random());
        let now = self.env.wall();
        let revision = Revision {
            id: id.clone(),
            author: author.name,
            author_kind: author.kind.name().to_owned(),
            source: "import".to_owned(),
            summary: content.summary.clone(),
            parent: active.map(|(active, _)| active.revision),
            created_at: now,
            body: seal_document(&self.keyring, &content)?,
        };
        self.local.add_revision(revision).await?;
        // A node with a faster clock may have activated the revision before.
        let activated_at = instant_after(replaced, now).map_err(|cause| Unknown::settled("import", &*id, cause))?;
        self.local.set_active(&Active { revision: id.clone(), activated_at, epoch: None }).await?;
        Ok(Some(id))
    }

    /// Stores a secret, which moves to the fleet at the node's next start.
    ///
    /// # Errors
    /// As [`Control::set_secret`](super::Control::set_secret).
    pub async fn set_secret(&self, name: &str, value: &[u8], author: &Author) -> Result<(), SecretError> {
        let secret = seal(&self.keyring, name, value, author, self.env.wall())?;
        let name = secret.name;
        let author = secret.by;
        let updated_at = secret.at;
        let sealed = secret.sealed.bytes().clone();
        Ok(self.local.put_secret(BootstrapSecret { name, author, updated_at, sealed }).await?)
    }

    async fn active(&self) -> Result<Option<(Active, Content)>, ActivateError> {
        let Some(active) = self.local.active().await? else { return Ok(None) };
        let Some(stored) = self.local.revision(&active.revision).await? else { return Ok(None) };
        Ok(Some((active, Content::open(&self.keyring, &stored.body)?)))
    }
}

impl From<DatabaseError> for SecretError {
    fn from(error: DatabaseError) -> SecretError {
        SecretError::Database(error)
    }
}
