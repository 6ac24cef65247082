//! The reconcile state of each outside surface: its phase, its findings, and whether an operator asked to disconnect it.
//!
//! An operator's request is a `put`. A program's reconcile pass updates only the revision that it listed, so a request that was
//! written meanwhile survives. The nodes keep their own states apart, as [`Registrations`].
//! The bucket has no age, because a state is valid until the next pass.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/integrations.rs`.

use coordproto::record::integration::Integration;
use coordproto::record::registration::Registration;

use super::table::Table;
use crate::store::Store;

/// The states of a fleet's integrations.
pub type Integrations<S> = Table<S, Integration>;

/// The states that the nodes' reconcile loop keeps.
pub type Registrations<S> = Table<S, Registration>;

impl<S: Store> Integrations<S> {
    /// The nodes' own records in this bucket. Neither table lists the records of the other.
    pub fn registrations(&self) -> Registrations<S> {
        Table::on(self.bucket.clone())
    }
}
