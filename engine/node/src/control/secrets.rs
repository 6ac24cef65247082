//! The fleet's secrets, sealed with this node's keys.
//!
//! A new value reaches the nodes at the next activation; `crewlet config reload` is one. Uses the secrets' slot. Tests:
//! `control/tests`.

use std::collections::BTreeMap;

use coordproto::answer::{BadArgument, Error};
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::secret::{SealedValue, SecretRecord};
use crewlet_state::database::DatabaseError;
use crewlet_state::seal::{Keyring, SealError, sealed_with};
use jiff::Timestamp;
use nodeproto::api::config::Verdict;
use nodeproto::api::payload::{Payload, SecretUsed};
use zeroize::Zeroizing;

use super::{ActivateError, Author, Control};

/// The largest value, in bytes.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The most secrets of a fleet. Every node reads them all at each activation.
const SECRETS_MAX: usize = 50_000;

/// What the refusal of one more secret names.
pub(crate) const SECRETS_COUNT: &str = "number of secrets";

/// The events after a value was shown, and after a secret was deleted.
pub(super) const REVEALED: &str = "secret_revealed";
pub(super) const UNSET: &str = "secret_unset";

/// A secret without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretRow {
    /// Its name.
    pub name: String,
    /// Who set it.
    pub by: String,
    /// When.
    pub at: Timestamp,
    /// The key that sealed it.
    pub key_id: Option<String>,
}

/// Why a secret could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// This node has no key, and would store the value as plain text.
    #[error("this node has no key to seal secrets")]
    NoKeyring,
    /// The value is too long.
    #[error("a value has at most {VALUE_BYTES_MAX} bytes, and this one has {0}")]
    TooLarge(usize),
    /// These nodes could not open what the key seals.
    #[error("some nodes cannot open what the key {key:?} seals")]
    KeyMissing {
        /// The key.
        key: String,
        /// The nodes, each with what is known about its keys.
        nodes: BTreeMap<String, Verdict>,
    },
    /// Without the secret, a node that restarts would have no company.
    #[error("the company still uses ${{{name}}} in {fields}")]
    InUse {
        /// The secret.
        name: String,
        /// The first fields with a reference to it.
        fields: String,
    },
    /// The active company could not be read.
    #[error("it is unknown whether the company uses the secret: {0}")]
    UseUnknown(Box<ActivateError>),
    /// The database of a stopped node failed.
    #[error(transparent)]
    Database(DatabaseError),
    /// The live nodes could not be listed.
    #[error(transparent)]
    Fleet(#[from] engine::Error),
    /// The store gave no answer, or refused the name.
    #[error(transparent)]
    Store(#[from] Error),
    /// The value cannot be sealed or opened.
    #[error(transparent)]
    Seal(#[from] SealError),
}

impl From<BadArgument> for SecretError {
    fn from(error: BadArgument) -> SecretError {
        SecretError::Store(error.into())
    }
}

impl Control {
    /// The names of all secrets.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn secrets(&self) -> Result<Vec<SecretRow>, SecretError> {
        let secrets = self.0.deps.fleet_store.secrets().list().await.map_err(Error::Unknown)?;
        let row = |secret: SecretRecord| SecretRow {
            key_id: sealed_with(secret.sealed.bytes()).map(str::to_owned),
            name: secret.name,
            by: secret.by,
            at: secret.at,
        };
        Ok(secrets.into_iter().map(|secret| row(secret.record)).collect())
    }

    /// Shows a value to an operator, and records who asked.
    ///
    /// # Errors
    /// See [`SecretError`].
    pub async fn reveal(&self, name: &str, author: &Author) -> Result<Option<Zeroizing<Vec<u8>>>, SecretError> {
        let shared = &self.0;
        let Some(secret) = shared.deps.fleet_store.secrets().get(name).await? else { return Ok(None) };
        let value = shared.deps.keyring.open(&purpose(name), secret.record.sealed.bytes())?;
        let payload = Payload::Secret(SecretUsed { name: name.to_owned(), by: author.name.clone() });
        shared.record_event(REVEALED, false, format!("{} read the secret {name}", author.name), payload).await;
        Ok(Some(value))
    }

    /// Sets a secret.
    ///
    /// # Errors
    /// See [`SecretError`].
    pub async fn set_secret(&self, name: &str, value: &[u8], author: &Author) -> Result<(), SecretError> {
        let deps = &self.0.deps;
        let secret = seal(&deps.keyring, name, value, author, deps.env.wall())?;
        if !deps.fleet_store.secrets().has_room_for(name, SECRETS_MAX).await? {
            let rule = format!("a fleet has at most {SECRETS_MAX}");
            return Err(BadArgument::new(SECRETS_COUNT, (SECRETS_MAX + 1).to_string(), rule).into());
        }
        // Such a secret also hides a variable of its name.
        if !is_usable(value) {
            self.check_unused(name).await?;
        }
        deps.fleet_store.secrets().put(&secret).await?;
        Ok(())
    }

    /// Deletes a secret that the company does not use, or that a variable of this node replaces. Returns whether it was set.
    ///
    /// # Errors
    /// See [`SecretError`].
    pub async fn unset_secret(&self, name: &str, author: &Author) -> Result<bool, SecretError> {
        let has_variable = (self.0.options.environment)(name).is_some_and(|value| !value.is_empty());
        if !has_variable && self.0.deps.fleet_store.secrets().get(name).await?.is_some() {
            self.check_unused(name).await?;
        }
        let was_set = self.0.deps.fleet_store.secrets().delete_current(name).await?;
        // An earlier call may have deleted it, and ended as unknown.
        self.0.announce_removal(name).await;
        if was_set {
            let payload = Payload::Secret(SecretUsed { name: name.to_owned(), by: author.name.clone() });
            self.0.record_event(UNSET, false, format!("{} deleted the secret {name}", author.name), payload).await;
        }
        Ok(was_set)
    }

    async fn check_unused(&self, name: &str) -> Result<(), SecretError> {
        match Box::pin(self.0.fields_using(name)).await {
            Ok(None) => Ok(()),
            Ok(Some(fields)) => Err(SecretError::InUse { name: name.to_owned(), fields }),
            Err(error) => Err(SecretError::UseUnknown(Box::new(error))),
        }
    }
}

/// Whether a reference can resolve to these bytes.
fn is_usable(value: &[u8]) -> bool {
    !value.is_empty() && std::str::from_utf8(value).is_ok()
}

/// Seals a secret.
pub(super) fn seal(
    keyring: &Keyring,
    name: &str,
    value: &[u8],
    author: &Author,
    at: Timestamp,
) -> Result<SecretRecord, SecretError> {
    // The name is checked before the value is sealed.
    SecretRecord::key_of(name)?;
    if keyring.active_id().is_none() {
        return Err(SecretError::NoKeyring);
    }
    if value.len() > VALUE_BYTES_MAX {
        return Err(SecretError::TooLarge(value.len()));
    }
    let sealed = SealedValue::new(keyring.seal(&purpose(name), value)?)?;
    Ok(SecretRecord { name: name.to_owned(), sealed, by: author.name.clone(), at })
}

/// What a secret is sealed for.
pub(super) fn purpose(name: &str) -> String {
    format!("secret:{name}")
}
