//! Whether a webhook comes from a sender that has the integration's secret. Every comparison takes constant time.
//!
//! Uses [`signature`](crate::inbox::signature). Tests: `inbox/intake/tests.rs`.

use crewlet_state::applied::Applied;
use nodeproto::record::delivery::Hook;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::body::WebhookBody;
use crate::inbox::signature::{hex, is_signed, mac};

/// How many hashes one guess at a plain token costs a reader of the store. Intake pays about as much for its largest body.
const TOKEN_ROUNDS: usize = 8192;

/// The seat that gets a webhook, or why none does.
pub fn recipient<'a>(applied: &'a Applied, hook: &Hook, body: &WebhookBody<'_>) -> Result<&'a str, String> {
    let integration = applied.company.integrations.get(&hook.integration);
    let integration = integration.ok_or("the company has no such integration")?;
    if hook.signature.is_none() && hook.token_proof.is_none() {
        return Err("it has no signature".to_owned());
    }
    // It was signed before it was received, so a secret that has ended since is good.
    let previous = integration.previous_signing_secret.iter().filter(|previous| previous.until > hook.at);
    let mut unusable = None;
    for secret in std::iter::once(&integration.signing_secret).chain(previous.map(|previous| &previous.secret)) {
        let secret = applied.values.resolve(secret).map_err(|unset| unset.to_string());
        match secret.and_then(|secret| is_proven(&secret, hook, body)) {
            Ok(true) => return Ok(&integration.seat),
            Ok(false) => {}
            Err(why) => unusable = unusable.or(Some(why)),
        }
    }
    Err(unusable.unwrap_or_else(|| "its signature is wrong".to_owned()))
}

/// Whether the sender had this secret. An error says why the secret cannot be a key.
fn is_proven(secret: &str, hook: &Hook, body: &WebhookBody<'_>) -> Result<bool, String> {
    if let Some(proof) = &hook.token_proof
        && bool::from(token_proof(secret.as_bytes(), hook, body).as_bytes().ct_eq(proof.as_bytes()))
    {
        return Ok(true);
    }
    let Some(signature) = &hook.signature else { return Ok(false) };
    let key = Zeroizing::new(if hook.base64_key {
        let digits = secret.strip_prefix("whsec_").unwrap_or(secret);
        match base64_simd::forgiving_decode_to_vec(digits.as_bytes()) {
            Ok(key) if !key.is_empty() => key,
            // Then the secret is meant as a plain token.
            _ if hook.token_proof.is_some() => return Ok(false),
            _ => return Err("the signing secret is not `whsec_` and a key in base64".to_owned()),
        }
    } else {
        secret.as_bytes().to_vec()
    });
    Ok(body.signed().any(|bytes| is_signed(&key, &[hook.signed_prefix.as_bytes(), bytes], signature)))
}

/// What is stored in place of a plain token. It fits only this webhook, so it authenticates no other request.
pub(super) fn token_proof(token: &[u8], hook: &Hook, body: &WebhookBody<'_>) -> String {
    let Hook { integration, sender_id, at, .. } = hook;
    let salt = serde_json::to_vec(&(integration, sender_id, &hook.event, at)).expect("it has a JSON form");
    let key = (0..TOKEN_ROUNDS).fold(mac(token, &[&salt]), |key, _| Sha256::digest(key).into());
    hex(&mac(&key, &[body.sent()]))
}
