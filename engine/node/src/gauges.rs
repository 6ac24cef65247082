//! The gauges of the whole fleet. The holder of one duty reads them in the background, so a scrape reads memory only.
//!
//! Each topic has its own loop, and a slow one hides no other. Decision 46 in `docs/decisions` has the reasons. Uses
//! [`crate::plane`] and [`crate::metrics`]. Tests: `gauges/tests.rs`, `seats/tests/rest.rs`, `engine/node/tests/node/gauges.rs`.

mod duty;
mod members;
mod readings;
mod records;
mod seats;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use coordproto::posture::Decision;
use engine::env::{Env, Instant};
use tokio::sync::watch;

use self::readings::Readings;
use crate::faults::Faults;
use crate::metrics::Sources;
use crate::plane::{Plane, on};
use crate::runtime::{Applied, Runtime};

/// The longest time between two readings of a topic. With short leases, a round is a third of their TTL.
const ROUND_EVERY: Duration = Duration::from_secs(15);

/// What the gauges are read from, and where they are shown.
pub(crate) struct Options {
    pub(crate) env: Env,
    pub(crate) plane: Plane,
    pub(crate) runtime: Runtime,
    pub(crate) posture: watch::Receiver<Decision>,
    pub(crate) faults: Faults,
    pub(crate) sources: Sources,
}

/// Exports the gauges whenever this node holds the duty. After `stop` it hands the duty over, and ends.
pub(crate) async fn run(options: Options, stop: impl Future<Output = ()>) {
    on!(&options.plane, store => Box::pin(duty::take(&options, store, stop)).await);
}

/// Reads every topic again and again. Dropping the future takes the gauges off the page.
async fn export(options: &Options) {
    let readings = Readings::show(options);
    let present = watch::Sender::new(None);
    tokio::join!(
        Box::pin(seats::seats(options, &readings, present.subscribe())),
        Box::pin(members::members(options, &readings, present.subscribe())),
        Box::pin(seats::nodes(options, &readings, &present)),
        Box::pin(records::deliveries(options, &readings)),
        Box::pin(records::dead_letters(options, &readings)),
        Box::pin(records::budget(options, &readings)),
        Box::pin(records::backup(options, &readings)),
    );
}

impl Options {
    fn round(&self) -> Duration {
        ROUND_EVERY.min(on!(&self.plane, store => store.lease_ttl()) / 3)
    }

    /// Waits for the round after the one that `began` then.
    async fn next_round(&self, began: Instant) {
        let round = self.round();
        // After a slow reading the brokers get a pause too.
        let wait = (began + round).since(self.env.now()).max(round / 4);
        self.env.sleep(self.plane.bursts().align(wait)).await;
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
