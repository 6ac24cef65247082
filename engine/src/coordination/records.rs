//! The records of a Crewlet node, one accessor for each slot.
//!
//! Uses [`crate::slots`]. Tests: the slots' own, in `tests/src/cases`.

use super::Coordination;
use crate::slots::Settings;
use crate::slots::brakes::Brakes;
use crate::slots::budgets::Budgets;
use crate::slots::changes::Journals;
use crate::slots::channels::Channels;
use crate::slots::config::Activations;
use crate::slots::conversations::Conversations;
use crate::slots::cooldowns::Cooldowns;
use crate::slots::custody::Custody;
use crate::slots::deliveries::DeliveryClaims;
use crate::slots::fires::Fires;
use crate::slots::follows::Follows;
use crate::slots::histories::Histories;
use crate::slots::inbox::Inbox;
use crate::slots::integrations::Integrations;
use crate::slots::keys::Keys;
use crate::slots::ledger::Ledger;
use crate::slots::mailboxes::Mailboxes;
use crate::slots::objects::Objects;
use crate::slots::pauses::SeatPauses;
use crate::slots::positions::Positions;
use crate::slots::rate::RateValve;
use crate::slots::rebases::Rebases;
use crate::slots::sandbox_runs::SandboxRuns;
use crate::slots::secrets::Secrets;
use crate::slots::status::Statuses;
use crate::store::{OpenError, Store};

macro_rules! slots {
    ($($(#[$doc:meta])* $name:ident: $slot:ident::$open:ident)*) => {
        pub(super) struct Slots<S: Store> { $($name: $slot<S>,)* }

        impl<S: Store> Slots<S> {
            pub(super) async fn open(store: &S, settings: &Settings) -> Result<Slots<S>, OpenError> {
                Ok(Slots { $($name: $slot::$open(store, settings).await?,)* })
            }
        }

        /// # For a Crewlet node: its records
        ///
        /// Each of these panics on a handle that was connected with [`leases_only`](crate::Connect::leases_only).
        impl<S: Store> Coordination<S> {
            $($(#[$doc])*
            #[track_caller]
            pub fn $name(&self) -> &$slot<S> {
                &self.0.slots.as_ref().expect("a node's records need a handle without `leases_only`").$name
            })*
        }
    };
}

slots! {
    /// Seats that ended the processes that worked them.
    brakes: Brakes::open
    /// Token budgets and their counters.
    budgets: Budgets::open
    /// What changed in the fleet lately.
    changes: Journals::open
    /// Questions between two seats.
    channels: Channels::open
    /// The company's active configuration.
    config: Activations::open
    /// Credentials that a vendor refuses for a while.
    cooldowns: Cooldowns::open
    /// Which node keeps a batch of events.
    custody: Custody::open
    /// Which node handles a delivery.
    deliveries: DeliveryClaims::open
    /// Scheduled dispatches that fire once.
    fires: Fires::open
    /// Chat threads that a seat follows.
    follows: Follows::open
    /// Deliveries that wait for a seat.
    inbox: Inbox::open
    /// The reconcile states of integrations.
    integrations: Integrations::open
    /// Triggers that were worked.
    ledger: Ledger::open
    /// The seats' mailboxes.
    mailboxes: Mailboxes::open
    /// The object store of the company's files, and its last garbage collection.
    objects: Objects::open
    /// Paused seats.
    pauses: SeatPauses::open
    /// How far nodes have applied the state log, and what its trim waits for.
    positions: Positions::open
    /// The limit on notifications.
    rate: RateValve::open
    /// The timestamps for late work.
    rebases: Rebases::open
    /// Detached coding runs.
    sandbox_runs: SandboxRuns::open
    /// Sealed secrets.
    secrets: Secrets::open
    /// The configuration that each node applied.
    status: Statuses::open
    /// What was said last in the turns of each seat.
    histories: Histories::open
    /// The keys that seal the fleet's records, wrapped.
    keys: Keys::open
    /// Seals the records that hold conversations.
    conversations: Conversations::open
}
