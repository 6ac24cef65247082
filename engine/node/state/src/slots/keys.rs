//! The record of the keys that seal a fleet's records. It holds no key in plain text.
//!
//! Uses [`table`](engine::slots::table). Tests: `engine/node/tests/node/sealed.rs`.

use engine::slots::table::Table;
use nodeproto::record::keys::FleetKeys;

/// The one record of a fleet's keys.
pub type Keys<S> = Table<S, FleetKeys>;
