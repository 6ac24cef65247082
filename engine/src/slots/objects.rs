//! Which object store holds the company's files, and the last result of the garbage collector.
//!
//! The first node to boot records its store. Every later node compares the record with its own configuration, and refuses
//! to boot if they differ or the record is unknown. Otherwise the files would end up in two stores without an error.
//!
//! The bucket has no age, because after an expiry the next node could record another store. To move the files, an operator
//! stops all nodes and deletes the record with any NATS client.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/objects.rs`.

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::record::objects::{BackendRecord, CollectionRecord};
use coordproto::slot::OBJECTS;

use super::table::{CreateAnswer, Table};
use crate::metrics::answers::{OperationEnd, OperationError};
use crate::slots::BucketSettings;
use crate::store::{OpenError, SlotBucket, Store, operation};

/// The records about a company's files. Clones share the bucket.
#[derive(Clone)]
pub struct Objects<S: Store> {
    backends: Table<S, BackendRecord>,
    collections: Table<S, CollectionRecord>,
}

/// Why a node must not boot: the company's files could end up in two stores.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootRefused {
    /// The files are in another store than the configured one.
    #[error("the company's files are in {recorded:?} and this node is configured for {own:?}")]
    Differs {
        /// The recorded store.
        recorded: String,
        /// The configured store.
        own: String,
    },
    /// The recorded store is unknown.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The configured store has an invalid name.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
}

impl OperationError for BootRefused {
    fn answer(&self) -> Option<OperationEnd> {
        match self {
            BootRefused::Differs { .. } => Some(OperationEnd::No),
            BootRefused::Unknown(unknown) => unknown.answer(),
            BootRefused::BadArgument(_) => None,
        }
    }
}

impl From<Error> for BootRefused {
    fn from(error: Error) -> BootRefused {
        match error {
            Error::Unknown(unknown) => unknown.into(),
            Error::BadArgument(error) => error.into(),
        }
    }
}

impl<S: Store> Objects<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Objects<S>, OpenError> {
        Ok(Objects::on(settings.open_slot(store, &OBJECTS).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Objects<S> {
        Objects { backends: Table::on(slot.clone()), collections: Table::on(slot) }
    }

    /// Records the configured store of the files, if none is recorded.
    ///
    /// # Errors
    /// Why the node must not boot: another store is recorded, the record is unknown, or `own` is empty.
    pub async fn agree_backend(&self, own: &str) -> Result<(), BootRefused> {
        operation::write(&self.backends.slot, async {
            match self.backends.create(&BackendRecord { backend: own.to_owned() }).await? {
                CreateAnswer::Exists(row) if row.record.backend != own => {
                    Err(BootRefused::Differs { recorded: row.record.backend, own: own.to_owned() })
                }
                _ => Ok(()),
            }
        })
        .await
    }

    /// Records the result of a garbage collection. The last write wins.
    ///
    /// # Errors
    /// An empty node or a report too large, before anything is sent. Unknown.
    pub async fn record_collection(&self, pass: &CollectionRecord) -> Result<(), Error> {
        operation::write(&self.backends.slot, self.collections.overwrite(pass)).await
    }

    /// The result of the last garbage collection on any node. `None` before the first.
    ///
    /// # Errors
    /// Unknown, also when the record cannot be read.
    pub async fn collection(&self) -> Result<Option<CollectionRecord>, Error> {
        Ok(self.collections.get(()).await?.map(|row| row.record))
    }
}
