//! The record of the keys that seal a fleet's records. It holds no key in plain text.
//!
//! Uses [`table`](super::table). Tests: `engine/node/tests/node/sealed.rs`.

use coordproto::record::keys::FleetKeys;

use super::table::Table;

/// The one record of a fleet's keys.
pub type Keys<S> = Table<S, FleetKeys>;
