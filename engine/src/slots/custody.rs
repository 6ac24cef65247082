//! Which data node keeps a batch of events from a stateless node.
//!
//! Two data nodes may get the same batch, and both write it. Each then claims it here. The node that wins keeps its copy,
//! and the other deletes its own. The bucket keeps a claim for 32 days.
//!
//! A node claims after its write. Otherwise it could die between the two, and the batch would be lost.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/custody.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::record::custody::CustodyRecord;

use super::table::{CreateAnswer, Table};
use crate::safe_default::SafeDefault;
use crate::store::{Store, operation};

/// The claims on batches.
pub type Custody<S> = Table<S, CustodyRecord>;

/// What a node does with its copy of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "two nodes may have a copy"]
pub enum CustodyAnswer {
    /// This node keeps the batch.
    Keep,
    /// The result is unknown. Keep the copy, and claim again at the next boot at the latest.
    KeepAndAskAgain,
    /// This other node keeps the batch.
    Delete(String),
}

/// A second copy can be deleted later, but a lost batch is gone.
impl SafeDefault for CustodyAnswer {
    fn safe_default(unknown: Unknown) -> CustodyAnswer {
        tracing::warn!(%unknown, "custody_unsettled");
        CustodyAnswer::KeepAndAskAgain
    }
}

impl<S: Store> Custody<S> {
    /// Claims a batch for a node. Every caller gets the same keeper.
    ///
    /// # Errors
    /// An empty batch or node, or a too long batch, before anything is sent. Unknown, also when the record cannot be read.
    pub async fn claim(&self, batch: &str, node: &str) -> Result<CustodyAnswer, Error> {
        operation::write(&self.slot, async {
            let claim = CustodyRecord { batch: batch.to_owned(), node: node.to_owned() };
            Ok(match self.create(&claim).await? {
                CreateAnswer::Exists(keeper) if keeper.record.node != node => CustodyAnswer::Delete(keeper.record.node),
                _ => CustodyAnswer::Keep,
            })
        })
        .no_if(|answer| matches!(answer, CustodyAnswer::Delete(_)))
        .await
    }
}
