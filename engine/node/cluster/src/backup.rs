//! Backups of a fleet, their restore, and the floors that keep a restored store from issuing a number twice.
//!
//! A [`Site`] does each step on the store. `transfer` drives the steps between a directory and a node, in this process or over
//! HTTP. `docs/internals/cluster.md` has the protocol. Uses [`engine::store::bulk`]. Tests: `engine/node/tests/node/backup.rs`.

pub mod cold;
mod files;
mod fill;
pub mod gate;
mod hold;
pub mod last;
pub mod leases;
mod pages;
pub mod transfer;

use std::io;
use std::path::{Path, PathBuf};

use coordproto::answer::{self, Unknown};
use coordproto::slot::Slot;
use crewlet_state::database::{Database, DatabaseError};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::{Keyring, SealError};
use engine::env::Env;
use jiff::Timestamp;
pub use nodeproto::backup::Manifest;

pub use self::files::verify;

/// A node's access to what a backup holds. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    pub env: Env,
    pub fleet_store: FleetStore,
    /// Without it, the history of revisions is left out.
    pub local: Option<Database>,
    pub keyring: Keyring,
}

/// Why a backup or a restore did not happen.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: the directory is not empty. A backup needs a new or an empty one", .0.display())]
    Occupied(PathBuf),
    #[error("{}: the file is missing, so this is not a complete backup", .0.display())]
    Partial(PathBuf),
    #[error("{}: the backup is damaged: {why}", path.display())]
    Damaged { path: PathBuf, why: String },
    /// A request or a page breaks the protocol.
    #[error("{0}")]
    Invalid(String),
    #[error("the store has data: the bucket {bucket} has the record {key}")]
    NotEmpty { bucket: &'static str, key: String },
    #[error("the store has data: this backup was restored into it at {0:.0}")]
    RestoredBefore(Timestamp),
    #[error("{0}")]
    Keys(String),
    #[error("no safe floor for the fencing tokens: {0}")]
    Clock(String),
    #[error("another restore is writing to this store")]
    Running,
    #[error("another restore has taken this store over")]
    Superseded,
    #[error("the restore of {0:.0} is unfinished, so the store is incomplete")]
    Unfinished(Timestamp),
    #[error(transparent)]
    Store(#[from] answer::Error),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Seal(#[from] SealError),
}

impl From<Unknown> for Error {
    fn from(unknown: Unknown) -> Error {
        Error::Store(unknown.into())
    }
}

impl Error {
    /// Whether another attempt may succeed without any other change.
    pub fn is_retriable(&self) -> bool {
        matches!(self, Error::Running | Error::Superseded | Error::Store(answer::Error::Unknown(_)))
    }

    pub fn io(path: &Path) -> impl Fn(io::Error) -> Error {
        move |source| Error::Io { path: path.to_owned(), source }
    }
}

/// When a backup was restored.
#[derive(Debug, PartialEq, Eq)]
pub enum Imported {
    Now,
    /// The store had finished this very backup already.
    Before,
}

/// Copies the store into a new or an empty directory.
pub async fn export(site: &Site, dir: &Path) -> Result<Manifest, Error> {
    Box::pin(transfer::take(site, dir)).await
}

/// Fills an empty store from a directory. After an error or a crash, call it again.
pub async fn import(site: &Site, dir: &Path) -> Result<Imported, Error> {
    match Box::pin(transfer::restore(site, &site.env, dir)).await {
        Ok(_) => Ok(Imported::Now),
        Err(Error::RestoredBefore(_)) => Ok(Imported::Before),
        Err(error) => Err(error),
    }
}

/// The open buckets of a store.
type Buckets<B> = [(&'static Slot, B)];

fn bucket<'a, B>(buckets: &'a Buckets<B>, slot: &Slot) -> &'a B {
    let found = buckets.iter().find(|(opened, _)| opened.name == slot.name);
    &found.expect("a node opens every slot").1
}

/// The slot of a part that is a bucket.
fn slot_of(part: &str) -> Result<&'static Slot, Error> {
    let found = nodeproto::backup::BUCKETS.into_iter().find(|slot| slot.name == part);
    found.ok_or_else(|| Error::Invalid(format!("a backup has no part {part:?}")))
}
