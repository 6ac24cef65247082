//! Tests of the seats and their inboxes together with the duties and the control plane above them.

mod inbox;
mod seats;

use crewlet_state::fleet_store::{FleetStore, node_of};
use nodeproto::posture::Decision;
use tokio::sync::watch;

use crate::control;
use crate::duties::Parts;
use crate::testing::Fleet;

impl<P> Fleet<P> {
    /// The parts of a node's duties, and what stops them.
    pub(crate) async fn parts(
        &self,
        fleet_store: FleetStore,
        posture: watch::Receiver<Decision>,
    ) -> (Parts, watch::Sender<()>) {
        let (env, runtime, name) = (self.env.clone(), self.runtime.clone(), fleet_store.owner().to_owned());
        let local = self.database(&env, &name).await;
        let deps = control::Dependencies { env, fleet_store, local, keyring: Default::default(), runtime };
        let (parts, stop) = Parts::of(&control::new(deps, control::Options::new(node_of(&name))).1);
        (Parts { posture, ..parts }, stop)
    }
}
