//! The company's seats and their placements, in the form that the balancer reads.
//!
//! Uses [`crewlet_state::applied`]. Tests: `engine/node/src/tests/seats.rs`.

use std::sync::Arc;

use coordproto::placement::Placement;
use crewlet_state::applied::Applied;
use engine::coordination::balancer::SeatCatalog;
use tokio::sync::watch;

/// The catalog of the current company, or `None` without one. Marks that company as seen.
pub(super) fn current_catalog(company: &mut watch::Receiver<Option<Arc<Applied>>>) -> Option<Arc<dyn SeatCatalog>> {
    Some(Arc::new(CompanySeats(company.borrow_and_update().clone()?)))
}

struct CompanySeats(Arc<Applied>);

impl SeatCatalog for CompanySeats {
    fn epoch(&self) -> Option<u64> {
        Some(self.0.epoch)
    }

    fn placement(&self, seat: &str) -> Option<&Placement> {
        self.0.company.roles.get(seat).map(|role| &role.placement)
    }

    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_> {
        Box::new(self.0.company.roles.iter().map(|(seat, role)| (seat.as_str(), &role.placement)))
    }
}
