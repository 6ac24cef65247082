//! Where each sender puts its signature, its id and the name of its event. It needs no secret, and sends no request.
//!
//! Uses [`signature`] for the forms of digests. Tests: `inbox/intake/tests.rs`.

use std::collections::BTreeMap;

use base64_simd::STANDARD;
use hyper::HeaderMap;
use jiff::Timestamp;
use nodeproto::company::Scheme;
use nodeproto::record::delivery::Hook;
use serde_json::value::RawValue;

use super::body::WebhookBody;
use super::{IntakeRefusal, proof};
use crate::inbox::signature::{self, hex};

/// How far a signed time may be from the moment of intake, in seconds.
const TOLERANCE_SECONDS: u64 = 300;

/// The longest id of a sender, and the longest signature of GitHub's form.
const WORD_BYTES_MAX: usize = 200;

/// The longest header with several signatures.
const SIGNATURES_BYTES_MAX: usize = 2048;

/// The longest name of an event.
const EVENT_BYTES_MAX: usize = 100;

/// A webhook that has all that its scheme asks for.
pub(super) struct SignedWebhook {
    /// Its record, without an id.
    pub(super) hook: Hook,
    /// What Slack wants in the reply when it checks the URL.
    pub(super) challenge: Option<String>,
}

/// Reads a request that came in at the time `at`.
pub(super) fn read(
    scheme: Scheme,
    integration: &str,
    headers: &HeaderMap,
    body: &WebhookBody<'_>,
    at: Timestamp,
) -> Result<SignedWebhook, IntakeRefusal> {
    let headers = WebhookHeaders(headers);
    let content_type = headers.text("content-type").unwrap_or("");
    body.check_content_encoding(headers.text("content-encoding").unwrap_or(""))?;
    let mut hook = record(integration, body, at);
    hook.charset = body.charset(content_type)?;
    hook.is_form = content_type.to_ascii_lowercase().starts_with("application/x-www-form-urlencoded");
    // A body that is not JSON names no id and no event.
    let text = body.text(&hook)?;
    let json = || RawMembers::of(&text);
    let id_in = |id: Option<String>| id.filter(|id| is_word(id.as_bytes()));
    let mut challenge = None;
    match scheme {
        Scheme::Github => {
            hook.sender_id = headers.word(&["x-github-delivery", "x-delivery-id"])?;
            hook.signature = Some(headers.required(&["x-hub-signature-256", "x-signature"])?);
            hook.event = event(headers.text("x-github-event"));
        }
        Scheme::Jira => {
            hook.sender_id = headers.word(&["x-atlassian-webhook-identifier"])?;
            hook.signature = Some(headers.required(&["x-hub-signature"])?);
            hook.event = event(json().text("webhookEvent").as_deref());
        }
        Scheme::Gitlab => gitlab(&mut hook, &headers, body)?,
        Scheme::Shopify => {
            hook.sender_id = headers.word(&["x-shopify-webhook-id"])?;
            let name = "x-shopify-hmac-sha256";
            hook.signature = Some(digests(name, from_base64(&headers.required(&[name])?))?);
            hook.event = event(headers.text("x-shopify-topic"));
        }
        Scheme::Stripe => {
            let name = "stripe-signature";
            let list = headers.list(name)?;
            let all = |key| list.split(',').filter_map(move |pair| pair.trim().strip_prefix::<&str>(key));
            hook.signed_prefix = format!("{}.", recent(name, all("t=").next().unwrap_or(""), at)?);
            hook.signature = Some(digests(name, all("v1=").map(str::to_owned))?);
            let json = json();
            hook.sender_id = id_in(json.text("id"));
            hook.event = event(json.text("type").as_deref());
        }
        Scheme::Slack => {
            let name = "x-slack-signature";
            let time = "x-slack-request-timestamp";
            let digest = headers.required(&[name])?;
            hook.signature = Some(digests(name, digest.strip_prefix("v0=").map(str::to_owned))?);
            hook.signed_prefix = format!("v0:{}:", recent(time, &headers.required(&[time])?, at)?);
            let json = json();
            hook.sender_id = id_in(json.text("event_id"));
            let kind = json.text("type");
            challenge = json.text("challenge").filter(|_| kind.as_deref() == Some("url_verification"));
            hook.event = event(json.object("event").text("type").or(kind).as_deref());
        }
        Scheme::StandardWebhooks => {
            standard(&mut hook, &headers)?;
            hook.event = event(json().text("type").as_deref());
        }
    }
    Ok(SignedWebhook { hook, challenge })
}

/// The record of a body, without what the headers say.
fn record(integration: &str, body: &WebhookBody<'_>, at: Timestamp) -> Hook {
    let mut hook = Hook { integration: integration.to_owned(), at, ..Hook::default() };
    match std::str::from_utf8(body.sent()) {
        Ok(text) => hook.body = text.to_owned(),
        Err(_) => hook.body_base64 = Some(STANDARD.encode_to_string(body.sent())),
    }
    hook
}

/// GitLab sends a plain token, a signature of Standard Webhooks, or both. The signing secret may belong to either.
fn gitlab(hook: &mut Hook, headers: &WebhookHeaders<'_>, body: &WebhookBody<'_>) -> Result<(), IntakeRefusal> {
    // Not `X-Gitlab-Event-UUID`: events that one webhook caused share it.
    hook.sender_id = headers.word(&["webhook-id", "idempotency-key"])?;
    hook.event = event(headers.text("x-gitlab-event"));
    let token = headers.0.get("x-gitlab-token").filter(|token| !token.is_empty());
    if token.is_none() && !headers.0.contains_key("webhook-signature") {
        return Err(missing("x-gitlab-token or webhook-signature"));
    }
    let signed = standard(hook, headers);
    let Some(token) = token else { return signed };
    hook.token_proof = Some(proof::token_proof(token.as_bytes(), hook, body));
    Ok(())
}

/// Adds a signature of Standard Webhooks. After an error the record is unchanged.
fn standard(hook: &mut Hook, headers: &WebhookHeaders<'_>) -> Result<(), IntakeRefusal> {
    let name = "webhook-signature";
    let time = "webhook-timestamp";
    let each = headers.list(name)?.split(' ').filter_map(|one| from_base64(one.strip_prefix("v1,")?));
    let signature = digests(name, each)?;
    let id = headers.required(&["webhook-id"])?;
    hook.signed_prefix = format!("{id}.{}.", recent(time, &headers.required(&[time])?, hook.at)?);
    hook.signature = Some(signature);
    hook.sender_id = Some(id);
    hook.base64_key = true;
    Ok(())
}

/// The signed time of a header, if it is near the moment of intake.
fn recent<'a>(header: &str, time: &'a str, at: Timestamp) -> Result<&'a str, IntakeRefusal> {
    match time.parse::<i64>().map(|signed| signed.abs_diff(at.as_second())) {
        Ok(..=TOLERANCE_SECONDS) => Ok(time),
        Ok(off) => Err(IntakeRefusal::Signature(format!(
            "the time in {header} differs from this node's clock by {off} s, and {TOLERANCE_SECONDS} s are allowed"
        ))),
        Err(_) => Err(IntakeRefusal::Signature(format!("{header} has no time in seconds since 1970"))),
    }
}

/// The digests of a header, as the record has them.
fn digests(header: &str, each: impl IntoIterator<Item = String>) -> Result<String, IntakeRefusal> {
    let each: Vec<String> = each.into_iter().filter(|digest| signature::from_hex(digest).is_some()).collect();
    if each.is_empty() {
        return Err(IntakeRefusal::Signature(format!("{header} has no HMAC-SHA256 in the form of this sender")));
    }
    Ok(each.join(" "))
}

fn from_base64(digest: &str) -> Option<String> {
    STANDARD.decode_to_vec(digest).ok().map(|bytes| hex(&bytes))
}

/// The name of an event. A model reads it and most senders do not sign it, so only a short, plain one is kept.
fn event(name: Option<&str>) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b" _-./:".contains(&byte);
    name.filter(|name| (1..=EVENT_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain)).map(str::to_owned)
}

fn is_word(bytes: &[u8]) -> bool {
    (1..=WORD_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
}

fn missing(header: &str) -> IntakeRefusal {
    IntakeRefusal::Signature(format!("the integration's scheme needs the header {header}"))
}

/// The unparsed value at a JSON pointer.
pub(super) fn json_at<'a>(body: &'a str, pointer: &str) -> Option<&'a str> {
    let mut json = body.trim_start();
    for name in pointer.split('/').skip(1) {
        json = if json.starts_with('[') {
            let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            let index: usize = name.parse().ok()?;
            items.get(index)?.get()
        } else {
            RawMembers::of(json).json(&name.replace("~1", "/").replace("~0", "~"))?
        };
    }
    Some(json)
}

/// The members of a JSON object, unparsed. Parsed, a stranger's body of tiny values would take 80 times its size.
#[derive(Default)]
pub(super) struct RawMembers<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> RawMembers<'a> {
    pub(super) fn of(text: &'a str) -> RawMembers<'a> {
        serde_json::from_str(text).map(RawMembers).unwrap_or_default()
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        serde_json::from_str(self.0.get(name)?.get()).ok()
    }

    pub(super) fn json(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).map(|value| value.get())
    }

    pub(super) fn object(&self, name: &str) -> RawMembers<'a> {
        self.0.get(name).map(|value| RawMembers::of(value.get())).unwrap_or_default()
    }
}

struct WebhookHeaders<'a>(&'a HeaderMap);

impl<'a> WebhookHeaders<'a> {
    /// A header in ASCII.
    fn text(&self, name: &str) -> Option<&'a str> {
        self.0.get(name)?.to_str().ok()
    }

    /// The first of these headers that the request has.
    fn word(&self, names: &[&str]) -> Result<Option<String>, IntakeRefusal> {
        let Some((name, value)) = names.iter().find_map(|name| Some((name, self.0.get(*name)?))) else {
            return Ok(None);
        };
        match value.to_str() {
            Ok(word) if is_word(word.as_bytes()) => Ok(Some(word.to_owned())),
            _ => Err(IntakeRefusal::Header(format!(
                "{name}: 1 to {WORD_BYTES_MAX} visible ASCII characters without a space"
            ))),
        }
    }

    fn required(&self, names: &[&str]) -> Result<String, IntakeRefusal> {
        self.word(names)?.ok_or_else(|| missing(&names.join(" or ")))
    }

    /// A header with several signatures.
    fn list(&self, name: &str) -> Result<&'a str, IntakeRefusal> {
        match self.0.get(name).ok_or_else(|| missing(name))?.to_str() {
            Ok(list) if list.len() <= SIGNATURES_BYTES_MAX => Ok(list),
            _ => Err(IntakeRefusal::Header(format!("{name}: at most {SIGNATURES_BYTES_MAX} ASCII characters"))),
        }
    }
}

/// The value at a JSON pointer. A text loses its quotes. Null and an empty text are no value.
pub(super) fn field(body: &str, pointer: &str) -> Option<String> {
    let json = json_at(body, pointer).filter(|json| !["null", "\"\""].contains(json))?;
    Some(serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}
