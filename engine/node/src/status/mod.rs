//! Reads the status of the fleet, and changes nothing. Uses [`crate::plane`]. Tests: `control/tests`.

pub(crate) mod budgets;
pub(crate) mod fleet;
pub(crate) mod margin;
pub(crate) mod placement;
pub(crate) mod store;

use engine::env::Env;

use crate::plane::Plane;
use crate::runtime::Runtime;
use crate::seal::Keyring;

/// What the node `node` reads a status from.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) env: &'a Env,
    pub(crate) plane: &'a Plane,
    pub(crate) runtime: &'a Runtime,
    pub(crate) keyring: &'a Keyring,
    pub(crate) node: &'a str,
}
