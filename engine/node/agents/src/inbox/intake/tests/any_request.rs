//! Any request to a webhook, against a sender that signs as each service documents it. `tests/fuzz` runs this check too.

use base64_simd::STANDARD;
use crewlet_state::applied::Applied;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use jiff::Timestamp;
use nodeproto::company::{Company, Scheme};
use nodeproto::record::delivery::Hook;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::inbox::intake::body::WebhookBody;
use crate::inbox::intake::{proof, senders};

const SECRET: &str = "whsec_a2V5IG9mIHRoZSBzaG9w";
const SIGNED_AT: i64 = 1_700_000_000;

/// Each scheme, what it signs before the body, and the headers of a true request. `%h` and `%b` stand for the signature in hex
/// and in base64, and `%t` for the secret.
const SENDERS: [(Scheme, &str, &str); 7] = [
    (Scheme::Github, "", "x-hub-signature-256:sha256=%h"),
    (Scheme::Jira, "", "x-hub-signature:sha256=%h"),
    (Scheme::Shopify, "", "x-shopify-hmac-sha256:%b"),
    (Scheme::Stripe, "1700000000.", "stripe-signature:t=1700000000,v1=%h"),
    (Scheme::Slack, "v0:1700000000:", "x-slack-signature:v0=%h\nx-slack-request-timestamp:1700000000"),
    (Scheme::StandardWebhooks, "m1.1700000000.", STANDARD_HEADERS),
    (Scheme::Gitlab, "m1.1700000000.", STANDARD_HEADERS),
];
const STANDARD_HEADERS: &str = "webhook-signature:v1,%b\nwebhook-id:m1\nwebhook-timestamp:1700000000";

/// The company that [`check`] needs. The sender has the secret of `shop`, and not that of `bank`.
pub(crate) fn company() -> Company {
    let with = |secret| json!({"seat": "ada", "signing_secret": secret});
    let integrations = json!({"shop": with(SECRET), "bank": with("whsec_YW5vdGhlciBrZXk=")});
    Company::adopt(&json!({"name": "acme", "integrations": integrations, "roles": {"ada": {}}})).unwrap()
}

/// RFC 2104, for a key that fits one block.
fn hmac(key: &[u8], message: &[u8]) -> Vec<u8> {
    let padded = |pad: u8| (0..64).map(|at| key.get(at).unwrap_or(&0) ^ pad).collect::<Vec<_>>();
    let inner = Sha256::new().chain_update(padded(0x36)).chain_update(message).finalize();
    Sha256::new().chain_update(padded(0x5c)).chain_update(inner).finalize().to_vec()
}

/// Reads `sender|seconds late|headers|body`, with one header on each line.
pub(crate) fn check(bytes: &[u8], applied: &Applied) {
    let mut parts = bytes.splitn(4, |byte| *byte == b'|');
    let mut text = || String::from_utf8_lossy(parts.next().unwrap_or_default());
    let (sender, late, lines) = (text().parse::<usize>().unwrap_or(0), text().parse::<i32>().unwrap_or(0), text());
    let Ok(body) = WebhookBody::read(parts.next().unwrap_or_default()) else { return };
    let (scheme, prefix, true_lines) = SENDERS[sender % SENDERS.len()];
    let key = if true_lines == STANDARD_HEADERS { "key of the shop" } else { SECRET };
    let digest = hmac(key.as_bytes(), &[prefix.as_bytes(), body.sent()].concat());
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();

    let read = |integration: &str, lines: &str| {
        let lines = lines.replace("%h", &hex).replace("%b", &STANDARD.encode_to_string(&digest)).replace("%t", SECRET);
        let header = |(name, value): (&str, &str)| Some((name.parse().ok()?, value.parse().ok()?));
        let headers = lines.lines().filter_map(|line| header(line.split_once(':')?));
        let headers = headers.collect::<Vec<(HeaderName, HeaderValue)>>().into_iter().collect::<HeaderMap>();
        let at = Timestamp::from_second(SIGNED_AT + i64::from(late)).unwrap();
        let hook = senders::read(scheme, integration, &headers, &body, at).ok()?.hook;
        // Another node verifies what was stored.
        let stored: Hook = serde_json::from_slice(&serde_json::to_vec(&hook).unwrap()).unwrap();
        assert_eq!(stored, hook);
        Some(stored)
    };
    let verifies = |hook: &Hook, body: &WebhookBody<'_>| proof::recipient(applied, hook, body).is_ok();
    let is_in_time = prefix.is_empty() || late.unsigned_abs() <= 300;
    assert_eq!(read("shop", true_lines).is_some_and(|hook| verifies(&hook, &body)), is_in_time);

    assert!(!read("bank", &lines).is_some_and(|hook| verifies(&hook, &body)), "another secret verifies");
    let Some(hook) = read("shop", &lines) else { return };
    let kept = hook.body_base64.as_ref().map(|text| STANDARD.decode_to_vec(text).unwrap());
    assert_eq!(kept.as_deref().unwrap_or(hook.body.as_bytes()), body.sent());
    if !verifies(&hook, &body) {
        return;
    }
    let has_token = scheme == Scheme::Gitlab && (lines.contains(":%t") || lines.contains(SECRET));
    let is_signed = hook.signature.as_ref().is_some_and(|all| all.to_ascii_lowercase().contains(&hex));
    assert!(has_token || (is_signed && is_in_time && hook.signed_prefix == prefix), "a forged request verifies");
    assert!(!verifies(&hook, &WebhookBody::read(&[b" ", body.sent()].concat()).unwrap()), "another body verifies");
}

#[test]
fn only_a_true_signature_verifies() {
    let values = crewlet_state::applied::values::Values::new(Default::default(), std::sync::Arc::new(|_| None));
    let (revision, activated_at) = ("cfg-1".to_owned(), Timestamp::UNIX_EPOCH);
    let applied = Applied { epoch: 1, revision, activated_at, company: company(), values };
    crate::mutants::run(include_str!("seeds/signatures.txt"), 300, |bytes| check(bytes, &applied));
}
