//! How far the reconcile loop got with the webhook of one integration. It holds no secret.
//!
//! Its key has two segments, so the listing of [`Integration`](coordproto::record::integration::Integration) skips it. Tests: in this file.

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::record::keyed::{KeyedRecord, key_of};
use coordproto::slot::{INTEGRATIONS, Slot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The first segment of every key.
const CLASS: &str = "registration";

/// The status of an integration's webhook at its sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Registration {
    /// The integration's name in the company.
    pub integration: String,
    /// How far it got.
    pub phase: Phase,
    /// What an operator should know.
    pub findings: Vec<Finding>,
    /// The hook that the sender has confirmed.
    pub hook: Option<Hook>,
    /// The addresses at which an unfinished attempt may have left a hook.
    pub tried: Vec<String>,
    /// An operator's request to remove the hook. It lasts until an operator connects again.
    pub disconnect: Option<Disconnect>,
    /// The attempts that began since the last success.
    pub attempts: u32,
    /// When the last attempt began.
    pub attempted_at: Option<Timestamp>,
    /// The node of the last attempt.
    pub node: Option<String>,
    /// When the next attempt is due, although nothing changed.
    pub next_attempt_at: Option<Timestamp>,
    /// The activation of the company that the last writer served. A node with an older company leaves the record alone.
    pub activated_at: Timestamp,
}

impl Registration {
    /// The status before the first attempt.
    pub fn new(integration: impl Into<String>) -> Registration {
        Registration { integration: integration.into(), ..Registration::default() }
    }
}

/// How far a registration got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = IntegrationPhase)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// An attempt to register the hook is due, or runs.
    #[default]
    Pending,
    /// The sender has the hook.
    Ready,
    /// The last attempt failed. The findings say why.
    Failing,
    /// An attempt to remove the hook is due, or runs.
    Disconnecting,
    /// The hook is removed, as an operator asked.
    Disconnected,
    /// The integration has no `register`. No record has this phase.
    Manual,
    /// A phase of a newer release.
    #[serde(other)]
    Other,
}

/// Something that an attempt found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = IntegrationFinding)]
pub struct Finding {
    /// For programs: `unresolved`, `unreachable`, `refused`, `rate_limited`, `bad_reply` or `hook_left_behind`.
    pub kind: String,
    /// For people. It quotes no value of `register`.
    pub detail: String,
}

impl Finding {
    /// A finding of this kind.
    pub fn new(kind: &str, detail: impl Into<String>) -> Finding {
        Finding { kind: kind.to_owned(), detail: detail.into() }
    }
}

/// A hook at a sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// The sender's id for it.
    pub id: String,
    /// The URL that it calls.
    pub address: String,
    /// A digest that tells one sender from another.
    pub sender: String,
    /// A digest of its sender, address and body. The signing secret has no part in it.
    pub digest: String,
}

/// A request to remove a hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = IntegrationDisconnect)]
pub struct Disconnect {
    /// The id of the operator's token.
    pub by: String,
    /// When the operator asked.
    pub at: Timestamp,
}

impl Disconnect {
    /// The request of an operator.
    pub fn new(by: impl Into<String>, at: Timestamp) -> Disconnect {
        Disconnect { by: by.into(), at }
    }
}

impl KeyedRecord for Registration {
    const SLOT: &'static Slot = &INTEGRATIONS;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.integration
    }

    fn key_of(integration: &str) -> Result<Key, BadArgument> {
        key_of(&[("class", CLASS), ("integration", integration)])
    }

    fn filter() -> KeyFilter {
        KeyClass::parse(CLASS).expect("it is made of literal bytes").filter()
    }
}

#[cfg(test)]
mod tests {
    use coordproto::record::integration::Integration;

    use super::*;

    #[test]
    fn registration_and_a_programs_record_skip_each_other() {
        let key = Registration::key_of("shop").unwrap();
        assert_eq!(key.as_str(), "registration.shop");
        assert!(!Integration::is_key(&key));
        for own in ["shop", "registration", "registration.shop"] {
            assert!(!Registration::filter().selects(Integration::key_of(own).unwrap().as_str()), "{own}");
        }
    }

    #[test]
    fn record_of_a_newer_release_is_read() {
        let key = Registration::key_of("shop").unwrap();
        let record = Registration::decode(&key, br#"{"integration": "shop", "phase": "paused", "more": 1}"#).unwrap();
        assert_eq!(record, Registration { phase: Phase::Other, ..Registration::new("shop") });
    }
}
