//! The released paths of three duties. Only this file imports from a higher layer.
//!
//! Uses `duties`. Tests: `inbox/tests.rs`.

/// Webhooks: stored as they come, and verified by one node of the fleet.
pub mod ingress {
    use coordproto::answer::Error;
    use coordproto::record::delivery::Hook;

    use crate::plane::{Plane, on};

    /// Stores a webhook until it is verified. The limits of the inbox do not apply.
    ///
    /// # Errors
    /// A body that is too large, before anything is sent. Unknown.
    pub async fn receive(plane: &Plane, hook: &Hook) -> Result<(), Error> {
        on!(plane, store => store.inbox().receive(hook).await)?;
        crate::mail::post::announce(plane, crate::inbox::HOOKS, None).await;
        Ok(())
    }

    /// Verifies the fleet's webhooks while this node may, and no other one does. It never ends.
    pub async fn run(control: &crate::control::Control) {
        let (parts, _runs) = crate::duties::Parts::of(control);
        crate::duties::ingress::run(&parts).await;
    }
}

/// Deletes what is left over in the fleet's records, every 15 minutes on one node.
pub mod maintenance {
    /// Deletes what is left over while no other node does. It never ends.
    pub async fn run(control: &crate::control::Control) {
        let (parts, _runs) = crate::duties::Parts::of(control);
        crate::duties::maintenance::run(&parts).await;
    }
}

/// The messages of the company's schedules. Each due time is sent once in the fleet.
pub mod schedule {
    /// Sends the messages that are due while this node may, and no other one does. It never ends.
    pub async fn run(control: &crate::control::Control) {
        let (parts, _runs) = crate::duties::Parts::of(control);
        crate::duties::schedule::run(&parts).await;
    }
}
