//! Decides which revision a node starts with: the fleet's, a newer one of its own, or a company file.
//!
//! An operator can change a stopped node's configuration, and the fleet must get that change. But a node that returns
//! after a long time must not roll the fleet back. So a node publishes its own revision only over an older pointer. It
//! activates a company file only in a fleet without a revision, unless the operator asked for an import.
//!
//! Uses `activate`. Tests: `control/tests/boot.rs`.

use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::record::config::ActivationProposal;
use coordproto::record::secret::{SealedValue, SecretRecord};
use crewlet_state::database::{Active, BootstrapSecret, Revision};
use engine::backoff::Backoff;
use engine::slots::config::ActiveRevision;
use engine::store::outcome::ChangeAnswer;
use nodeproto::company::{Company, plan};
use serde_json::Value;

use super::activate::{ActivateError, Author, AuthorKind, Change, Expect};
use super::apply::is_about_the_record;
use super::document::{self, Content, Format, TextError};
use super::secrets::purpose;
use super::{SecretError, SharedControl, fetch};

/// The longest wait between two reads of a store that does not answer.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// A company file that was given at the start.
#[derive(Clone)]
pub struct Seed {
    /// Its text.
    pub text: Vec<u8>,
    /// Its format.
    pub format: Format,
    /// Whether it replaces another active revision.
    pub import: bool,
}

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The fleet's store did not answer in time.
    #[error("the fleet's store gave no answer for {} s: {unknown}", waited.as_secs())]
    Away {
        /// How long the node waited.
        waited: Duration,
        /// The last answer.
        unknown: Unknown,
    },
    /// The activation pointer is in a format that this build does not know.
    #[error("the activation pointer cannot be read by this build: {0}")]
    Unreadable(Unknown),
    /// The company file is no text of its format.
    #[error("the company file: {0}")]
    File(#[from] TextError),
    /// The company file cannot be activated.
    #[error("the company file: {0}")]
    Seed(ActivateError),
}

/// A [`Seed`] after parsing. A parse error ends the start only if the node needs the document.
struct ParsedSeed {
    document: Result<Value, TextError>,
    import: bool,
}

impl SharedControl {
    pub(super) async fn boot(&self) -> Result<(), BootError> {
        let env = &self.deps.env;
        let within = self.options.boot_within;
        let seed =
            self.options.seed.as_ref().map(|seed| ParsedSeed { document: parse_seed(seed), import: seed.import });
        if let Some(ParsedSeed { document: Err(error), import: true }) = seed {
            return Err(error.into());
        }
        let began = env.now();
        let mut retry = Backoff::new(Duration::from_millis(250), RETRY_DELAY_MAX);
        let target = loop {
            match self.publish_offline_changes(seed.as_ref()).await {
                Ok(target) => break target,
                Err(ActivateError::Unknown(unknown)) if is_about_the_record(&unknown.cause) => {
                    return Err(BootError::Unreadable(unknown));
                }
                Err(ActivateError::Unknown(unknown)) => {
                    let waited = env.now().since(began);
                    if waited >= within {
                        return Err(BootError::Away { waited, unknown });
                    }
                    tracing::warn!(%unknown, waited_s = waited.as_secs(), "waiting_for_the_control_plane");
                }
                Err(error) => return Err(BootError::Seed(error)),
            }
            retry.wait(env).await;
        };
        // A fleet that has a company ignores the file, so a flaw in it stops no start.
        if let Some(ParsedSeed { document: Err(error), .. }) = seed {
            let Some(target) = &target else { return Err(error.into()) };
            tracing::warn!(active = target.revision, %error, "company_seed_ignored");
        }
        self.state.lock().epoch_at_start = target.as_ref().map(|target| target.epoch);
        self.serve_last_applied(target.as_ref()).await;
        Ok(())
    }

    /// Gives the fleet what changed while this node was stopped.
    /// The secrets come first, because the revision may use them.
    async fn publish_offline_changes(
        &self,
        seed: Option<&ParsedSeed>,
    ) -> Result<Option<ActiveRevision>, ActivateError> {
        self.move_secrets().await?;
        let target = self.offer_own_revision().await?;
        if let Some(ParsedSeed { document: Ok(document), import }) = seed {
            self.activate_seed(document, *import, target.as_ref()).await?;
        }
        Ok(target)
    }

    /// The pointer, after this node has offered its own revision if that is newer.
    async fn offer_own_revision(&self) -> Result<Option<ActiveRevision>, Unknown> {
        let target = self.read_pointer().await?;
        let own = match self.deps.local.active().await {
            Ok(own) => own,
            Err(error) => {
                tracing::warn!(%error, "local_revision_unreadable");
                None
            }
        };
        let Some(own) = own else { return Ok(target) };
        if !is_offered(&own, target.as_ref()) {
            if let Some(target) = target.as_ref().filter(|target| target.revision != own.revision) {
                tracing::info!(own = own.revision, fleet = target.revision, "local_revision_superseded");
            }
            return Ok(target);
        }
        let Ok(Some(stored)) = self.deps.local.revision(&own.revision).await else { return Ok(target) };
        if let Some(fleet) = &target
            && self.is_unchecked_import(&own, &stored, fleet).await
            && let Some(why) = self.refusal_of_removal(&stored, fleet).await?
        {
            tracing::error!(own = own.revision, fleet = fleet.revision, why, "local_revision_refused");
            return self.read_pointer().await;
        }
        let proposal = ActivationProposal {
            expect: target.as_ref().map(|target| target.revision.clone()),
            expect_absent: target.is_none(),
            ..ActivationProposal::new(&*own.revision, fetch::origin(&stored))
        };
        // An offline command may have sealed the body with a key that other nodes lack, so it is sealed again. A body
        // that this node cannot open is published unchanged, because other nodes may have its key.
        let body = match self.deps.keyring.reseal(document::PURPOSE, &stored.body) {
            Ok(Some(body)) => body,
            Ok(None) | Err(_) => stored.body,
        };
        match self.move_and_announce(&proposal, body, own.activated_at, &stored.summary, &stored.author).await {
            Ok(activated) => {
                tracing::info!(revision = activated.revision, epoch = activated.epoch, "local_revision_published");
            }
            Err(ActivateError::Unknown(unknown)) => return Err(unknown),
            Err(error) => tracing::info!(%error, own = own.revision, "local_revision_superseded"),
        }
        self.read_pointer().await
    }

    /// Whether this is an offline import without consent, which no command has compared with the fleet's revision.
    async fn is_unchecked_import(&self, own: &Active, stored: &Revision, fleet: &ActiveRevision) -> bool {
        let local = &self.deps.local;
        let is_import = own.epoch.is_none() && stored.source == "import";
        if !is_import || local.removal_allowed().await.is_ok_and(|allowed| allowed.as_ref() == Some(own)) {
            return false;
        }
        // The command compared each import with its parent.
        let mut parent = stored.parent.clone();
        while let Some(id) = parent {
            if id == fleet.revision {
                return false;
            }
            let earlier = local.revision(&id).await.ok().flatten();
            parent = earlier
                .filter(|it| it.source == "import" && it.created_at > fleet.activated_at)
                .and_then(|it| it.parent);
        }
        true
    }

    /// Why a revision needs the operator's consent to replace the fleet's.
    async fn refusal_of_removal(&self, stored: &Revision, fleet: &ActiveRevision) -> Result<Option<String>, Unknown> {
        let before = match self.open_active(fleet).await {
            Ok(active) => active.content.ok(),
            Err(ActivateError::Unknown(unknown)) if !is_about_the_record(&unknown.cause) => return Err(unknown),
            Err(error) => return Ok(Some(error.to_string())),
        };
        let company = |content: Option<Content>| Company::adopt(&content?.document().ok()?).ok();
        let next = Content::open(&self.deps.keyring, &stored.body).ok();
        let Some((before, next)) = company(before).zip(company(next)) else {
            return Ok(Some("this node cannot read both revisions, so the removed seats are unknown".to_owned()));
        };
        let plan = plan(Some(&before), &next);
        let removed = plan.seats_removed.len();
        let all = plan.seats_before;
        Ok(plan.needs_consent().then(|| format!("it removes {removed} of the fleet's {all} seats")))
    }

    /// Activates the company file where nothing is active, or where the operator asked to import it.
    async fn activate_seed(
        &self,
        document: &Value,
        import: bool,
        target: Option<&ActiveRevision>,
    ) -> Result<(), ActivateError> {
        if let Some(target) = target {
            match self.open_active(target).await.and_then(|active| Ok(active.content?.document()?)) {
                Ok(active) if active == *document => return Ok(()),
                Err(ActivateError::Unknown(unknown)) if !is_about_the_record(&unknown.cause) => {
                    return Err(unknown.into());
                }
                Ok(_) | Err(_) => {}
            }
            if !import {
                tracing::warn!(active = target.revision, "company_seed_ignored");
                return Ok(());
            }
        }
        let change = Change {
            document: document.clone(),
            summary: "the company file of the node's start".to_owned(),
            author: Author { name: self.options.node.clone(), kind: AuthorKind::Node },
            source: if import { "import" } else { "seed" },
            expect: target.map_or(Expect::Absent, |target| Expect::Revision(target.revision.clone())),
            confirm_within: None,
            again: import,
            known: false,
        };
        match self.write_revision(change).await {
            Ok(activated) => {
                activated.warnings.iter().for_each(|note| tracing::warn!(note, "company_seed_warning"));
                Ok(())
            }
            Err(
                ActivateError::Lost { current, .. }
                | ActivateError::Advanced { current }
                | ActivateError::AlreadyConfigured { current },
            ) => {
                tracing::warn!(active = current, "company_seed_ignored");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Serves this node's last revision until it has applied the fleet's.
    /// If both are the same, the first poll applies it.
    async fn serve_last_applied(&self, target: Option<&ActiveRevision>) {
        let applied = self.deps.local.applied().await.ok().flatten();
        if let (Some(applied), Some(target)) = (applied, target)
            && (applied.revision != target.revision || applied.activated_at != target.activated_at)
        {
            self.serve_last_good(target).await;
        }
    }

    /// Moves the secrets that were set while the node was stopped to the fleet, never over a newer value.
    async fn move_secrets(&self) -> Result<(), Unknown> {
        let secrets = match self.deps.local.secrets().await {
            Ok(secrets) => secrets,
            Err(error) => {
                tracing::warn!(%error, "local_secrets_unreadable");
                return Ok(());
            }
        };
        for secret in secrets {
            let name = secret.name.clone();
            match self.move_secret(secret).await {
                Ok(()) => tracing::info!(name, "local_secret_moved"),
                Err(SecretError::Store(Error::Unknown(unknown))) if !is_about_the_record(&unknown.cause) => {
                    return Err(unknown);
                }
                Err(error) => tracing::error!(name, %error, "local_secret_not_moved"),
            }
        }
        Ok(())
    }

    async fn move_secret(&self, secret: BootstrapSecret) -> Result<(), SecretError> {
        let BootstrapSecret { name, author, updated_at, sealed } = secret;
        let fleet_store = &self.deps.fleet_store;
        let keyring = &self.deps.keyring;
        // The fleet may have another key by now. A value that does not open stays here, and the fleet keeps its own.
        let value = keyring.open(&purpose(&name), &sealed)?;
        keyring.active_id().ok_or(SecretError::NoKeyring)?;
        let sealed = SealedValue::new(keyring.seal(&purpose(&name), &value)?)?;
        let secret = SecretRecord { name, sealed, by: author, at: updated_at };
        let mut fleet = fleet_store.secrets().get(&secret.name).await?;
        while fleet.as_ref().is_none_or(|fleet| fleet.record.at < updated_at) {
            // An operator may set the secret at the same time.
            let revision = fleet.map_or(0, |fleet| fleet.revision);
            match fleet_store.secrets().upsert(&secret, revision).await? {
                ChangeAnswer::Applied(_) => break,
                ChangeAnswer::Conflict(newer) => fleet = Some(newer),
                ChangeAnswer::Absent => fleet = None,
            }
        }
        Ok(self.deps.local.delete_secret(&secret.name).await.map(drop)?)
    }
}

/// `_summary` belongs to a request, so the node drops it as `crewlet config apply` does.
fn parse_seed(seed: &Seed) -> Result<Value, TextError> {
    let mut document = document::read(&seed.text, seed.format)?;
    document.as_object_mut().map(|entries| entries.remove("_summary"));
    Ok(document)
}

/// Whether a node publishes its own revision: only without a pointer, or over a strictly older one.
fn is_offered(own: &Active, target: Option<&ActiveRevision>) -> bool {
    target.is_none_or(|target| own.activated_at > target.activated_at)
}
