//! Many seats at a low cost: seats that end with their node's presence.
//!
//! Uses [`crate::lease`]. Tests: `tests/src/cases/lease_bound.rs`.

use std::time::Duration;

use super::{Acquire, Coordination, Error, Request};
use crate::env::Instant;
use crate::lease::Tenure;
use crate::store::Store;

/// # Seats that end with one presence
impl<S: Store> Coordination<S> {
    /// Lets the whole fleet bind its seats: see [`Leases::bind_seats`](crate::lease::Leases::bind_seats). 15 minutes are advised.
    ///
    /// # Errors
    /// Less than four lease TTLs, or unknown: call it again.
    pub async fn bind_seats(&self, seat_ttl: Duration) -> Result<(), Error> {
        Ok(Box::pin(self.0.leases.bind_seats(seat_ttl)).await?)
    }

    /// The TTL of the fleet's bound seats. `None` while it binds none.
    #[doc(hidden)]
    pub fn seat_ttl(&self) -> Option<Duration> {
        self.0.leases.seat_ttl()
    }

    /// The lease of the last [announcement](Coordination::announce). It may have ended.
    #[doc(hidden)]
    pub fn presence(&self) -> Option<Tenure> {
        self.0.announced.lock().clone()
    }

    /// When the first of the last [names](Coordination::names) of the class `node` may end. `None` while no seats are bound.
    #[doc(hidden)]
    pub fn first_presence_ends(&self) -> Option<Instant> {
        self.0.leases.first_presence_ends()
    }

    /// As [`Coordination::acquire_as`], for a seat. In a fleet that [binds its seats](Coordination::bind_seats), it ends with
    /// `presence`, and a heartbeat is one write for all such seats.
    ///
    /// The seat is bound by its first renewal. If the presence ends before that, it stays a lease of its own.
    ///
    /// ```no_run
    /// # use engine::{Acquire, Request};
    /// # async fn hold(fleet: engine::Coordination) -> Result<(), engine::Error> {
    /// fleet.bind_seats(std::time::Duration::from_secs(900)).await?;
    /// if let Acquire::Held(presence) = fleet.announce("ready".into()).await?
    ///     && let Acquire::Held(seat) = fleet.acquire_under(presence.handle(), Request::new("seat:ada")).await?
    /// {
    ///     seat.lost().await;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Coordination::acquire`], a name that is no seat, or a lease that is no presence of this process.
    pub async fn acquire_under(&self, presence: &Tenure, request: Request) -> Result<Acquire<S>, Error> {
        self.claim(Some(presence), request).await
    }
}
