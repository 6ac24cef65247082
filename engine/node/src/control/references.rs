//! Finds the references of the active company that have no value, as on a node that lacks the variable behind a deleted secret.
//!
//! A node keeps the values of its last apply, so it works until it restarts. Uses `apply` and the fleet's broadcast.
//! Tests: `control/tests/references.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use crewlet_state::applied::values::{Unresolved, first_paths};
use crewlet_state::fleet_store::ask::TopicEvent;
use crewlet_state::observe::faults::Faults;
use crewlet_state::support::race::unless;
use nodeproto::company::Company;
use nodeproto::fault::Kind;

use super::{ActivateError, Control, SharedControl};

/// The subject of the message with the name of a secret that has lost its value.
const SECRET_REMOVED: &str = "secrets.removed";

/// A check waits for a random part of this time. Otherwise all nodes would list the secrets at once.
const CHECK_JITTER: Duration = Duration::from_secs(2);

/// The most references that a node names in its faults, or in the warnings of one activation.
const NAMED_MAX: usize = 10;

const CONSEQUENCE: &str = "Running nodes keep the old value, and a node that restarts has no company";
const ADVICE: &str = "Set the secret and reload, or apply a company without the reference";

/// Keeps the fault `reference_missing` current. It sends no request while nothing changes and no such fault stands.
pub(crate) async fn watch(Control(shared): Control, faults: Faults) {
    let env = &shared.deps.env;
    let is_used =
        |name: &str| shared.deps.runtime.current().is_some_and(|it| it.company.references().contains_key(name));
    let heard = |event| match event {
        TopicEvent::Subscribed => {}
        TopicEvent::Message(_, message) if !is_used(&String::from_utf8_lossy(&message.payload)) => {}
        TopicEvent::Message(..) | TopicEvent::Reconnected => shared.check_references.notify_one(),
    };
    let not_heard = |unknown| tracing::warn!(subject = SECRET_REMOVED, %unknown, "broadcast_unavailable");
    let check = async {
        let mut companies = shared.deps.runtime.watch();
        let mut is_known_resolved = true;
        loop {
            if is_known_resolved {
                shared.check_references.notified().await;
            } else {
                unless(companies.changed(), env.sleep(shared.next_poll_interval())).await;
            }
            env.sleep(env.jitter(CHECK_JITTER)).await;
            let served = companies.borrow_and_update().clone();
            let found = match served {
                Some(served) => shared.unresolved(&served.company).await.map_err(ActivateError::from),
                None => shared.unresolved_in_active().await,
            };
            is_known_resolved = matches!(found.as_deref(), Ok([]));
            match found {
                Ok(found) => {
                    let fault = |Unresolved { name, why }| (name, format!("{why}. {CONSEQUENCE}. {ADVICE}"));
                    faults.set(Kind::ReferenceMissing, found.into_iter().take(NAMED_MAX).map(fault));
                }
                Err(error) => tracing::debug!(%error, "references_unknown"),
            }
        }
    };
    unless(shared.topic(SECRET_REMOVED).hear(heard, not_heard), Box::pin(check)).await;
}

/// The warnings about the active revision, for an activation that no node has rehearsed.
pub(crate) async fn activation_warnings(Control(shared): &Control) -> Vec<String> {
    let node = &shared.options.node;
    let warning = |reference: Unresolved| {
        format!("{node} cannot apply the revision, because {}. {CONSEQUENCE}. {ADVICE}", reference.why)
    };
    match shared.unresolved_in_active().await {
        Ok(found) => found.into_iter().take(NAMED_MAX).map(warning).collect(),
        Err(error) => vec![format!("it is unknown whether the revision's references have values: {error}")],
    }
}

impl SharedControl {
    /// The fields that refer to this name in the active revision, or else in an earlier one that this node serves.
    pub(super) async fn fields_using(&self, name: &str) -> Result<Option<String>, ActivateError> {
        let fields = |company: &Company| company.references().get(name).map(|paths| first_paths(paths));
        let in_active = self.active_company().await?.as_ref().and_then(fields);
        Ok(in_active.or_else(|| fields(&self.deps.runtime.current()?.company)))
    }

    /// Lets every node check its company. A node that misses the message finds the fault at its next apply.
    pub(super) async fn announce_removal(&self, name: &str) {
        if let Err(error) = self.deps.fleet_store.broadcast().send(SECRET_REMOVED, name.to_owned().into()).await {
            tracing::debug!(%error, "references_unknown");
        }
    }

    /// The references of a company that an apply on this node would not resolve now.
    pub(super) async fn unresolved(&self, company: &Company) -> Result<Vec<Unresolved>, Unknown> {
        if company.references().is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.read_values().await?.unresolved(company))
    }

    async fn unresolved_in_active(&self) -> Result<Vec<Unresolved>, ActivateError> {
        match self.active_company().await? {
            Some(company) => Ok(self.unresolved(&company).await?),
            None => Ok(Vec::new()),
        }
    }

    /// `None` before the first activation.
    async fn active_company(&self) -> Result<Option<Company>, ActivateError> {
        let Some(target) = self.read_pointer().await? else { return Ok(None) };
        Ok(Some(self.open_company(&target).await?))
    }
}
