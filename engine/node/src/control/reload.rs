//! Activates the current revision again, so that every node reads its secrets and variables again.
//!
//! Uses `activate`. Tests: `control/tests`.

use engine::slots::config::ActiveRevision;
use nodeproto::api::payload::{Payload, RevisionKept};

use super::activate::{ActivateError, Activated, Author};
use super::{Control, SharedControl};

/// The event after a reload.
pub(super) const RELOADED: &str = "config_reloaded";

impl Control {
    /// Activates the current revision again.
    ///
    /// # Errors
    /// As [`Control::activate`].
    pub async fn reload(&self, author: &Author) -> Result<Activated, ActivateError> {
        let activated = loop {
            let Some(target) = self.0.read_pointer().await? else { return Err(ActivateError::none_active()) };
            match self.0.reload(&target, author).await {
                // The activation that won does not replace this one:
                // nodes may have applied it before the secrets changed.
                Err(ActivateError::Lost { .. } | ActivateError::Advanced { .. }) => {}
                activated => break activated?,
            }
        };
        let summary = format!("{} reloaded by {}", activated.revision, author.name);
        let revision_id = activated.revision.clone();
        let by = author.name.clone();
        let payload = Payload::Kept(RevisionKept { revision_id, epoch: activated.epoch, by });
        self.0.record_event(RELOADED, false, summary, payload).await;
        Ok(activated)
    }
}

impl SharedControl {
    pub(super) async fn reload(&self, target: &ActiveRevision, author: &Author) -> Result<Activated, ActivateError> {
        let company = match self.open_company(target).await {
            // The other nodes may have its key.
            Err(error) if error.is_about_content() => {
                let warning = format!("this node cannot read the configuration: {error}");
                return self.activate_again(target, vec![warning], author).await;
            }
            company => company?,
        };
        let with_children = company.roles.iter().filter(|(_, role)| !role.mcp_servers.is_empty());
        let seats: Vec<&str> = with_children.map(|(handle, _)| handle.as_str()).collect();
        let warning = format!(
            "the MCP servers of single seats keep their credentials until the seat changes its node: {}",
            seats.join(", ")
        );
        self.activate_again(target, if seats.is_empty() { Vec::new() } else { vec![warning] }, author).await
    }
}
