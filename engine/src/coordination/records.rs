//! The records other than leases, one accessor for each slot.
//!
//! Uses [`crate::slots`]. Tests: the slots' own, in `tests/src/cases`.

use coordproto::slot;

use super::Coordination;
use crate::slots::buckets::Buckets;
use crate::slots::budgets::Budgets;
use crate::slots::channels::Channels;
use crate::slots::config::Activations;
use crate::slots::cooldowns::Cooldowns;
use crate::slots::custody::Custody;
use crate::slots::deliveries::DeliveryClaims;
use crate::slots::fires::Fires;
use crate::slots::follows::Follows;
use crate::slots::integrations::Integrations;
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
use crate::store::{SlotBucket, Store};

macro_rules! records {
    ($($(#[$doc:meta])* $name:ident: $family:ident in $slot:ident)*) => {
        pub(super) struct FleetRecords<S: Store> {
            /// Where programs keep their own budgets.
            pub(super) budgets_bucket: SlotBucket<S::Bucket>,
            $($name: $family<S>,)*
        }

        impl<S: Store> FleetRecords<Buckets<S>> {
            pub(super) fn new(buckets: &Buckets<S>) -> Self {
                FleetRecords {
                    budgets_bucket: buckets.of(&slot::BUDGETS).clone(),
                    $($name: $family::on(buckets.of(&slot::$slot).clone()),)*
                }
            }
        }

        /// # The records of a fleet
        ///
        /// The first call on a kind of record opens its bucket, and creates it if it is missing.
        impl<S: Store> Coordination<S> {
            $($(#[$doc])*
            pub fn $name(&self) -> &$family<S> {
                &self.0.records.$name
            })*
        }
    };
}

records! {
    /// Token budgets and their counters.
    budgets: Budgets in BUDGETS
    /// Questions between two seats.
    channels: Channels in CHANNELS
    /// The active configuration.
    config: Activations in CONFIG
    /// Credentials that a vendor refuses for a while.
    cooldowns: Cooldowns in COOLDOWNS
    /// Which node keeps a batch of events.
    custody: Custody in CUSTODY
    /// Which node handles a delivery.
    deliveries: DeliveryClaims in CLAIMS
    /// Scheduled dispatches that fire once.
    fires: Fires in FIRES
    /// Chat threads that a seat follows.
    follows: Follows in FOLLOWS
    /// The reconcile states of integrations.
    integrations: Integrations in INTEGRATIONS
    /// Triggers that were worked.
    ledger: Ledger in LEDGER
    /// The seats' mailboxes.
    mailboxes: Mailboxes in MAILBOXES
    /// The object store of a fleet's files, and its last garbage collection.
    objects: Objects in OBJECTS
    /// Paused seats.
    pauses: SeatPauses in POSITIONS
    /// How far nodes have applied the state log, and what its trim waits for.
    positions: Positions in POSITIONS
    /// The limit on notifications.
    rate: RateValve in RATE
    /// The timestamps for late work.
    rebases: Rebases in REBASES
    /// Detached coding runs.
    sandbox_runs: SandboxRuns in SANDBOX_RUNS
    /// Sealed secrets.
    secrets: Secrets in SECRETS
    /// The configuration that each node applied.
    status: Statuses in STATUS
}
