//! The reconcile state of each outside surface: its phase, its findings, and whether an operator asked to disconnect it.
//!
//! An operator's request is a `put`. A program's reconcile pass updates only the revision that it listed, so a request that was
//! written meanwhile survives.
//! The bucket has no age, because a state is valid until the next pass.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/integrations.rs`.

use coordproto::record::integration::Integration;

use super::table::Table;

/// The states of a fleet's integrations.
pub type Integrations<S> = Table<S, Integration>;
