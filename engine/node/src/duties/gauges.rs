//! The gauges of the whole fleet. The holder of one duty reads them in the background, so a scrape reads memory only.
//!
//! Each topic has its own loop, and a slow one hides no other. `docs/internals/node.md` has the reasons. Uses
//! [`crewlet_state::fleet_store`] and [`crewlet_state::observe::metrics`]. Tests: `gauges/tests.rs`, `engine/node/src/tests/seats/rest.rs`, `engine/node/tests/node/gauges.rs`.

mod duty;
mod members;
mod readings;
mod records;
mod reports;
mod seats;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use crewlet_state::applied::Applied;
use engine::env::Instant;
use tokio::sync::watch;

pub(crate) use self::duty::run;
use self::readings::Readings;
use super::Parts;

/// The longest time between two readings of a topic. With short leases, a round is a third of their TTL.
const ROUND_EVERY: Duration = Duration::from_secs(15);

/// Reads every topic again and again. Dropping the future takes the gauges off the page.
async fn export(parts: &Parts) {
    let readings = Readings::show(parts);
    let present = watch::Sender::new(None);
    tokio::join!(
        Box::pin(seats::seats(parts, &readings, present.subscribe())),
        Box::pin(members::members(parts, &readings, present.subscribe())),
        Box::pin(seats::nodes(parts, &readings, &present)),
        Box::pin(records::deliveries(parts, &readings)),
        Box::pin(records::dead_letters(parts, &readings)),
        Box::pin(records::budget(parts, &readings)),
        Box::pin(records::backup(parts, &readings)),
    );
}

impl Parts {
    fn round(&self) -> Duration {
        ROUND_EVERY.min(self.fleet_store.lease_ttl() / 3)
    }

    /// Waits for the round after the one that `began` then.
    async fn next_round(&self, began: Instant) {
        let round = self.round();
        // After a slow reading the brokers get a pause too.
        let wait = (began + round).since(self.env.now()).max(round / 4);
        self.env.sleep(self.fleet_store.bursts().align(wait)).await;
    }

    /// Whether a peer has applied a newer company than this node.
    fn sheds(&self) -> bool {
        !self.posture.borrow().posture.admits_work()
    }

    /// The company that the fleet serves, if this node has it.
    fn company(&self) -> Option<Arc<Applied>> {
        self.runtime.current().filter(|_| !self.sheds())
    }
}
