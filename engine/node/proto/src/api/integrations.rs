//! The state of the registered webhooks.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::record::delivery::dropped::Dropped;
use crate::record::registration::{Disconnect, Finding, Phase};

/// The integrations, by name.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct IntegrationList {
    pub integrations: Vec<IntegrationView>,
}

/// The status of one integration.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct IntegrationView {
    /// Its name in the company.
    pub name: String,
    /// The seat that gets its webhooks. Null if this node's company lacks the integration.
    pub seat: Option<String>,
    pub phase: Phase,
    /// The URL that the sender has confirmed.
    pub address: Option<String>,
    /// The sender's id of the hook.
    pub hook_id: Option<String>,
    pub findings: Vec<Finding>,
    /// The request to remove the hook, until an operator connects again.
    pub disconnect: Option<Disconnect>,
    /// The node of the last attempt.
    pub node: Option<String>,
    /// When the last attempt began.
    pub attempted_at: Option<Timestamp>,
    /// When the next attempt is due, although nothing changed.
    pub next_attempt_at: Option<Timestamp>,
    /// Its webhooks that failed their verification. Only the list has them, if the node that verifies answers.
    pub dropped: Option<Dropped>,
}
