//! Reads the fleet's status. Uses [`crewlet_cluster::status`]. Tests: `control/tests`.

use crewlet_cluster::status::{Sources, budgets, placement};
use nodeproto::api::budgets::BudgetView;
use nodeproto::api::seats::SeatPlacement;

use super::{Control, Dependencies};

impl<'a> From<&'a Control> for Sources<'a> {
    fn from(control: &'a Control) -> Sources<'a> {
        let Dependencies { env, fleet_store, runtime, keyring, .. } = &control.0.deps;
        Sources { env, fleet_store, runtime, keyring, node: control.node() }
    }
}

impl Control {
    /// The budgets of the company and of every seat that has a ceiling or spent tokens. `None` without a company.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn budgets(&self) -> Result<Option<Vec<BudgetView>>, engine::Error> {
        budgets::read(self.into()).await
    }

    /// Says for each live node whether it may hold a seat, and what keeps the seat from its work. `None` for a seat that the
    /// company does not have.
    ///
    /// # Errors
    /// Unknown, when one of the records cannot be read.
    pub async fn placement(&self, seat: &str) -> Result<Option<SeatPlacement>, engine::Error> {
        placement::read(self.into(), seat).await
    }
}
