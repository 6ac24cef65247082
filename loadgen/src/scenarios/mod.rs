//! One module for each command that runs a load.

#[cfg(feature = "peers")]
pub(crate) mod alternatives;
pub mod budgets;
#[cfg(feature = "rollout")]
pub(crate) mod chaos;
#[cfg(feature = "rollout")]
pub(crate) mod company;
pub(crate) mod fleet;
pub(crate) mod floor;
#[cfg(feature = "rollout")]
pub(crate) mod idle;
pub(crate) mod listing;
pub(crate) mod mix;
#[cfg(feature = "rollout")]
pub(crate) mod overload;
pub(crate) mod peers_args;
#[cfg(feature = "rollout")]
pub(crate) mod rollout;
pub(crate) mod shards;
pub mod size;
pub(crate) mod soak;
