//! Helpers that know nothing of a load.

pub(crate) mod console;
pub(crate) mod duration;
pub(crate) mod exit;
pub(crate) mod limits;
pub(crate) mod rate;
pub(crate) mod signals;
pub(crate) mod units;
