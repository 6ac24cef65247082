//! A seat's provider with its references resolved: where a request goes, and what it carries beside the messages.
//!
//! Uses the applied company. Tests: `turn/tests/providers.rs`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use coordproto::record::cooldown::Credential;
use crewlet_state::applied::Applied;
use crewlet_state::support::redact::Secrets;
use nodeproto::company::Template;
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde::Serialize;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

/// The longest part of a provider's error that people read.
const ERROR_BYTES_MAX: usize = 500;

/// The longest answer to a probe. Some providers refuse a lower limit.
pub(crate) const PROBE_TOKENS_MAX: u64 = 16;

const PATH: &str = "/chat/completions";

/// The fields that providers refuse in a request without tools.
const TOOL_FIELDS: [&str; 2] = ["tool_choice", "parallel_tool_calls"];

/// A provider as one seat uses it. It stays in memory, and has no printed form.
pub(crate) struct SeatProvider {
    name: String,
    /// A hash of the URL and the model.
    pub(super) model: u64,
    pub(super) url: Zeroizing<String>,
    pub(super) headers: HeaderMap,
    /// At least one.
    pub keys: Vec<ProviderKey>,
    pub(super) answer_timeout: Duration,
    /// The model, with the `body` of the provider and of the role.
    fields: Map<String, Value>,
    /// False where a `body` removes `tool_choice`.
    takes_tool_choice: bool,
    secrets: Secrets,
}

pub(crate) struct ProviderKey {
    pub credential: Credential,
    /// `None` for a provider without API keys.
    pub(super) header: Option<(HeaderName, HeaderValue)>,
}

#[derive(Serialize)]
struct ProviderRequest<'a> {
    #[serde(flatten)]
    fields: Map<String, Value>,
    messages: &'a [Value],
    #[serde(skip_serializing_if = "<[Value]>::is_empty")]
    tools: &'a [Value],
}

/// The credential of each API key that [`SeatProvider::resolve`] can give to a seat.
pub(crate) fn credentials(applied: &Applied) -> Vec<Credential> {
    let mut credentials = Vec::new();
    for (name, stated) in &applied.company.providers {
        let keys = stated.api_keys.iter().flat_map(|key| applied.values.resolve(key));
        let keys = keys.chain(stated.api_keys.is_empty().then(Zeroizing::default));
        credentials.extend(keys.flat_map(|key| Credential::new(name, key.trim().as_bytes())));
    }
    credentials
}

impl SeatProvider {
    /// Resolves the provider of a seat. The error is a fault of the configuration, and has no secret.
    pub(crate) fn resolve(applied: &Applied, handle: &str) -> Result<SeatProvider, String> {
        let role = applied.company.roles.get(handle).ok_or("the company has no such seat")?;
        let (name, stated) = applied.company.provider(role).ok_or("the seat has no provider")?;
        let fault = |why: &str| format!("the provider {name}: {why}");
        // A secret that was read from a file often ends with a line break.
        let trimmed = |text: Zeroizing<String>| Zeroizing::new(text.trim().to_owned());
        let resolve = |text| applied.values.resolve(text).map(trimmed).map_err(|unset| fault(&unset.to_string()));

        let mut secrets = Vec::new();
        let mut keys = Vec::new();
        for key in &stated.api_keys {
            let secret = resolve(key)?;
            let credential = Credential::new(name, secret.as_bytes()).map_err(|error| fault(&error.to_string()))?;
            let header = match &stated.api_key_header {
                Some(name) => header(name, &secret),
                None => header(AUTHORIZATION.as_str(), &Zeroizing::new(format!("Bearer {}", *secret))),
            };
            let header = header.ok_or_else(|| fault(&format!("{credential} has characters that no API key has")))?;
            keys.push(ProviderKey { credential, header: Some(header) });
            secrets.push(secret);
        }
        if keys.is_empty() {
            let credential = Credential::new(name, b"").map_err(|error| fault(&error.to_string()))?;
            keys.push(ProviderKey { credential, header: None });
        }
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        for (name, value) in stated.headers.iter().chain(&role.headers) {
            let secret = resolve(value)?;
            let unfit = || fault(&format!("the header {name} has characters that no header has"));
            let (name, value) = header(name, &secret).ok_or_else(unfit)?;
            headers.insert(name, value);
            secrets.extend(secret.strip_prefix("Bearer ").map(|token| Zeroizing::new(token.to_owned())));
            secrets.push(secret);
        }
        let templates = stated.api_keys.iter().chain(stated.headers.values()).chain(role.headers.values());
        let references = templates.chain([&stated.base_url]).flat_map(Template::references);
        secrets.extend(references.filter_map(|name| applied.values.get(name)).map(trimmed));

        let mut fields = Map::from_iter([("model".to_owned(), resolve(&stated.model)?.as_str().into())]);
        merge(&mut fields, &stated.body);
        merge(&mut fields, &role.body);
        let tool_choice = role.body.get("tool_choice").or_else(|| stated.body.get("tool_choice"));
        let url = endpoint(&resolve(&stated.base_url)?).ok_or_else(|| fault("base_url is not an HTTP URL"))?;
        Ok(SeatProvider {
            name: name.to_owned(),
            model: BuildHasherDefault::<DefaultHasher>::default().hash_one((&*url, fields.get("model"))),
            url,
            headers,
            keys,
            answer_timeout: Duration::from_secs(stated.timeout_seconds),
            fields,
            takes_tool_choice: tool_choice != Some(&Value::Null),
            secrets: Secrets::new(secrets),
        })
    }

    /// Its name in the company.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The body of a request. The last round of a turn asks for no call, because no later round would read a result.
    pub(crate) fn request(&self, messages: &[Value], tools: &[Value], is_last: bool) -> Bytes {
        let mut fields = self.fields.clone();
        if tools.is_empty() {
            fields.retain(|name, _| !TOOL_FIELDS.contains(&name.as_str()));
        } else if is_last && self.takes_tool_choice {
            fields.insert("tool_choice".to_owned(), "none".into());
        }
        // A buffer that doubles would hold twice a large message, for as long as the provider takes.
        let texts: usize = messages.iter().filter_map(|message| message["content"].as_str()).map(str::len).sum();
        let mut request = Vec::with_capacity(texts + texts / 8 + 4096);
        serde_json::to_writer(&mut request, &ProviderRequest { fields, messages, tools }).expect("it has a JSON form");
        request.into()
    }

    /// The cheapest request: without instructions or tools, and with a short answer. It names the seat that pays.
    pub(crate) fn probe(&self, seat: &str) -> Bytes {
        let mut fields = self.fields.clone();
        fields.retain(|name, _| !TOOL_FIELDS.contains(&name.as_str()) && name != "thinking");
        for limit in ["max_tokens", "max_completion_tokens"] {
            fields.entry(limit).and_modify(|tokens| *tokens = PROBE_TOKENS_MAX.into());
        }
        let messages = [("system", &*format!("Your handle is {seat}.")), ("user", "Reply with OK.")]
            .map(|(role, content)| json!({"role": role, "content": content}));
        serde_json::to_vec(&ProviderRequest { fields, messages: &messages, tools: &[] })
            .expect("it has a JSON form")
            .into()
    }

    /// A text of the provider as one short line without secrets.
    pub(super) fn redacted(&self, text: &str) -> String {
        let text = self.secrets.redact(text.as_bytes(), ERROR_BYTES_MAX);
        let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
        words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

fn header(name: &str, secret: &str) -> Option<(HeaderName, HeaderValue)> {
    let mut value = HeaderValue::from_bytes(secret.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some((name.parse().ok()?, value))
}

/// The URL of chat completions. Azure prints it whole, and with a query.
fn endpoint(base: &str) -> Option<Zeroizing<String>> {
    let mut url = Url::parse(base).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    let path = url.path().trim_end_matches('/');
    let path = format!("{}{PATH}", path.strip_suffix(PATH).unwrap_or(path));
    url.set_path(&path);
    Some(Zeroizing::new(url.into()))
}

/// Applies a JSON merge patch (RFC 7396).
fn merge(fields: &mut Map<String, Value>, patch: &Map<String, Value>) {
    for (name, value) in patch {
        match (fields.remove(name), value) {
            (_, Value::Null) => {}
            (earlier, Value::Object(patch)) => {
                let mut inner = if let Some(Value::Object(inner)) = earlier { inner } else { Map::new() };
                merge(&mut inner, patch);
                fields.insert(name.clone(), inner.into());
            }
            _ => {
                fields.insert(name.clone(), value.clone());
            }
        }
    }
}
