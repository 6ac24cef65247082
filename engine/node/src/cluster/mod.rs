//! The brokers and the fleet's data: their faults, the list of members, backups, and which node keeps an event.

pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod custody;
pub(crate) mod members;
pub(crate) mod monitor;
pub(crate) mod resources;
pub(crate) mod setup;
pub(crate) mod witness;
