//! What the state log may delete, and what a change of a log's size waits for.
//!
//! The `positions` bucket holds eight classes of records, with a table for each. The ninth class is the
//! [paused seats](super::pauses).
//!
//! No record expires, because a missing record would be misread: a node without a position seems to have applied nothing.
//! Records leave only when a caller deletes them at the revision that it read.
//!
//! A trim takes the minimum over all records of a listing. A record that changes during the listing may show its earlier
//! value. Positions, pins, covers and floors only rise, so the earlier value keeps more than necessary. A node takes another
//! hold before it goes back or widens a hold.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/positions.rs`.

use coordproto::answer::Error;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::position::{
    BackupCoverage, LogHold, LogMaintenance, MaintenanceAck, NodeEviction, NodePosition, PublishAdmission, TrimFloor,
};
use coordproto::slot::POSITIONS;

use super::table::{ChangeAnswer, Table};
use crate::slots::BucketSettings;
use crate::store::modify::{FirstRequest, ModifyStep};
use crate::store::{OpenError, SlotBucket, Store, operation};

/// The eight classes, in one bucket. Clones share it.
#[derive(Clone)]
pub struct Positions<S: Store> {
    /// How far every node has applied the log, by node and domain. Records stay, because a returning node needs its own.
    pub nodes: Table<S, NodePosition>,
    /// What backups and joining nodes need. A hold ends only when it is deleted.
    pub holds: Table<S, LogHold>,
    /// What the newest backup of each owner covers.
    pub backups: Table<S, BackupCoverage>,
    /// The floors that the trim published, by domain.
    pub floors: Table<S, TrimFloor>,
    /// The open changes of log sizes, at most one for each log. Do not publish to a log after an unknown.
    pub maintenance: Table<S, LogMaintenance>,
    /// Which run of each node is admitted to publish.
    pub admitted: Table<S, PublishAdmission>,
    /// Which nodes have restarted for which operation. Delete them only for a closed operation: the barrier of an open one
    /// would wait again.
    pub acks: Table<S, MaintenanceAck>,
    /// Nodes that an operator excluded from the trim. A dead node would block the trim, and no clock can prove that a node
    /// is dead.
    pub evictions: Table<S, NodeEviction>,
}

impl<S: Store> Positions<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Positions<S>, OpenError> {
        Ok(Positions::on(settings.open_slot(store, &POSITIONS).await?))
    }

    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Positions<S> {
        Positions {
            nodes: Table::on(slot.clone()),
            holds: Table::on(slot.clone()),
            backups: Table::on(slot.clone()),
            floors: Table::on(slot.clone()),
            maintenance: Table::on(slot.clone()),
            admitted: Table::on(slot.clone()),
            acks: Table::on(slot.clone()),
            evictions: Table::on(slot),
        }
    }
}

impl<S: Store> Table<S, PublishAdmission> {
    /// Admits a run of a node in place of any other run. Writes nothing if the run is admitted already.
    ///
    /// # Errors
    /// An empty node or incarnation, or a too long node, before anything is sent. Unknown, also when the current record
    /// cannot be read.
    pub async fn admit(&self, admission: &PublishAdmission) -> Result<(), Error> {
        operation::write(&self.slot, async {
            admission.check()?;
            self.modify("admit", &admission.node, FirstRequest::Writing, |current| match current {
                Some(current) if current.incarnation == admission.incarnation => ModifyStep::Keep(()),
                _ => ModifyStep::Put(admission.clone(), ()),
            })
            .await
        })
        .await
    }

    /// Ends the admission of a run. The run calls this itself when it stops. The admission of another run stays, and is
    /// returned as a conflict.
    ///
    /// # Errors
    /// An empty or too long node, before anything is sent. Unknown, also when the current record cannot be read.
    pub async fn forget(&self, node: &str, incarnation: &str) -> Result<ChangeAnswer<PublishAdmission>, Error> {
        operation::write(&self.slot, self.delete_if(node, |admission| admission.incarnation == incarnation))
            .no_if(|change| !matches!(change, ChangeAnswer::Applied(_)))
            .await
    }
}
