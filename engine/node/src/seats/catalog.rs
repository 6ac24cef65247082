//! The company's seats and their placements, in the form that the balancer reads.
//!
//! Uses [`crate::runtime`]. Tests: `seats/tests.rs`.

use std::sync::Arc;

use coordproto::company::Placement;
use engine::coordination::balancer::Catalog;
use tokio::sync::watch;

use crate::runtime::Applied;

/// The catalog of the current company, or `None` without one. Marks that company as seen.
pub(super) fn current_catalog(company: &mut watch::Receiver<Option<Arc<Applied>>>) -> Option<Arc<dyn Catalog>> {
    Some(Arc::new(CompanySeats(company.borrow_and_update().clone()?)))
}

struct CompanySeats(Arc<Applied>);

impl Catalog for CompanySeats {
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
