//! The hook that the applied company asks for, with its references resolved. It stays in memory.
//!
//! Uses [`crewlet_state::applied::values`]. Tests: `integrations/tests/plans.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crewlet_state::applied::Applied;
use hmac::{Hmac, KeyInit, Mac};
use nodeproto::company::Template;
use nodeproto::record::registration::{Finding, Hook};
use parking_lot::Mutex;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Map, Value};
use sha2::Sha256;
use zeroize::Zeroizing;

/// The finding of a `register` that this node cannot turn into a request.
const UNRESOLVED: &str = "unresolved";

/// One integration's hook. It has no `Debug`, because most of it is secret.
pub(super) struct Wanted {
    /// The sender's list of hooks.
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// Further fields of the hook.
    pub(super) body: Map<String, Value>,
    pub(super) secret: Zeroizing<String>,
    /// What a record may say about it. The id is empty.
    pub(super) hook: Hook,
}

/// The signing secret that this holder of the duty has given to each sender. No record may have even a digest of it.
#[derive(Clone, Default)]
pub(super) struct Sent(Arc<Mutex<BTreeMap<String, Zeroizing<String>>>>);

impl Sent {
    pub(super) fn has(&self, name: &str, wanted: &Wanted) -> bool {
        self.0.lock().get(name) == Some(&wanted.secret)
    }

    pub(super) fn note(&self, name: &str, wanted: &Wanted) {
        self.0.lock().insert(name.to_owned(), wanted.secret.clone());
    }

    pub(super) fn forget(&self, name: &str) {
        self.0.lock().remove(name);
    }
}

/// Whether the company asks for a hook of this name.
pub(super) fn is_registered(applied: &Applied, name: &str) -> bool {
    applied.company.integrations.get(name).is_some_and(|integration| integration.register.is_some())
}

/// The integrations that have a `register`, by name.
pub(super) fn registered(applied: &Applied) -> impl Iterator<Item = &String> {
    applied.company.integrations.iter().filter_map(|(name, integration)| integration.register.as_ref().map(|_| name))
}

impl Wanted {
    pub(super) fn of(applied: &Applied, name: &str) -> Result<Wanted, Finding> {
        let bad = |field: &str, why: &str| Finding::new(UNRESOLVED, format!("{field}: {why}"));
        let resolve =
            |field: &str, text: &Template| applied.values.resolve(text).map_err(|unset| bad(field, &unset.to_string()));
        let company = &applied.company;
        let integration = company.integrations.get(name).ok_or_else(|| bad(name, "the company lacks it"))?;
        let register = integration.register.as_ref().ok_or_else(|| bad("register", "it is missing"))?;
        let base = company.public_url.as_deref().ok_or_else(|| bad("public_url", "it is missing"))?;
        if base.contains(['?', '#']) {
            return Err(bad("public_url", "it has a query or a fragment, so no path can follow it"));
        }
        // A sender may accept such an address, and its hook would replace one that works.
        if base.contains("${") || Url::parse(base).is_err() {
            return Err(bad("public_url", "it has a reference, or it is not a valid URL"));
        }
        let url = match Url::parse(&resolve("register.url", &register.url)?) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => url,
            _ => return Err(bad("register.url", "its value is not an HTTP URL")),
        };
        let mut headers = HeaderMap::new();
        for (header, text) in &register.headers {
            let field = format!("register.headers.{header}");
            let (Ok(header), Ok(mut value)) =
                (HeaderName::try_from(header), HeaderValue::from_bytes(resolve(&field, text)?.as_bytes()))
            else {
                return Err(bad(&field, "it has a line end or another character that no header can have"));
            };
            value.set_sensitive(true);
            headers.insert(header, value);
        }
        let secret = resolve("signing_secret", &integration.signing_secret)?;
        let body = register.body.clone();

        let mut hook = Hook::default();
        hook.address = format!("{}/webhooks/{name}", base.trim_end_matches('/'));
        // New credentials in the headers or the query leave the sender and its hook as they are.
        hook.sender = digest(name, &(url.origin().ascii_serialization(), url.path().trim_end_matches('/')));
        hook.digest = digest(name, &(&hook.sender, &hook.address, &body));
        Ok(Wanted { url, headers, body, secret, hook })
    }

    /// Whether a confirmed hook was made from the same values, apart from the secret.
    pub(super) fn is(&self, hook: &Hook) -> bool {
        self.hook.digest == hook.digest
    }
}

/// The first 64 bits of an HMAC. They are stored, so no secret may enter them.
fn digest(key: &str, value: &impl serde::Serialize) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("a key has any length");
    mac.update(&serde_json::to_vec(value).expect("it has a JSON form"));
    mac.finalize().into_bytes().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
