//! Reads the status of the fleet, and changes nothing. Uses [`crewlet_state::fleet_store`]. Tests: `control/tests`.

pub mod budgets;
pub mod fleet;
pub mod margin;
pub mod placement;
pub mod store;

use crewlet_state::applied::Runtime;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::Keyring;
use engine::env::Env;

/// What the node `node` reads a status from.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    pub env: &'a Env,
    pub fleet_store: &'a FleetStore,
    pub runtime: &'a Runtime,
    pub keyring: &'a Keyring,
    pub node: &'a str,
}
