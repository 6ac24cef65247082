//! The stages of an apply, in their order, and the trait through which a part of the node joins one.
//!
//! Before [`Stage::Epoch`], a part only checks and builds, so its failure refuses the revision and changes nothing.
//! After that stage, a part takes over the new company, and the apply waits for it for one second at most. If it fails
//! there, the node logs the failure and asks the part again.
//!
//! Uses [`crate::applied`]. Tests: `engine/node/src/control/tests/apply.rs`.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use crate::applied::Applied;

macro_rules! stages {
    ($($(#[$doc:meta])* $stage:ident = $name:literal)*) => {
        /// A stage of an apply. The order is that of the apply.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Stage { $($(#[$doc])* $stage),* }

        impl Stage {
            /// Its name in `applied_subsystems`.
            pub fn name(self) -> &'static str {
                match self { $(Stage::$stage => $name),* }
            }
        }
    };
}

stages! {
    /// Reads the fleet's secrets again.
    Secrets = "secrets"
    /// Resolves every reference of the document.
    Company = "company"
    /// The built-in tracker and knowledge base.
    Native = "native"
    /// The runtime of sandboxes.
    SandboxRuntime = "sandbox_runtime"
    /// Plans which MCP servers change.
    Tools = "tools"
    /// What agents learn from.
    Learning = "learning"
    /// The sandboxes' catalogue.
    Sandbox = "sandbox"
    /// Who takes part in conversations.
    Parties = "parties"
    /// The integrations' clients.
    Integrations = "integrations"
    /// Replaces the company in one step.
    Epoch = "epoch"
    /// Regular cleaning.
    Maintenance = "maintenance"
    /// Starts, restarts and stops the MCP servers that the node's seats share.
    SeatTools = "seat_tools"
    /// The seats' mailboxes.
    Mailboxes = "mailboxes"
    /// Regular learning.
    LearningPasses = "learning_passes"
    /// The schedules.
    Scheduler = "scheduler"
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The work of a part in its stage. Its error lists every fault that the part found.
pub type Step<'a> = Pin<Box<dyn Future<Output = Result<(), Vec<String>>> + Send + 'a>>;

/// A part of a node that follows the company.
pub trait Part: Send + Sync + 'static {
    /// The stage in which the apply calls this part.
    fn stage(&self) -> Stage;

    /// Checks `next` in a stage before [`Stage::Epoch`], and takes it over in a later one.
    /// A rehearsal calls only the former.
    fn apply<'a>(&'a self, next: &'a Arc<Applied>) -> Step<'a>;
}
