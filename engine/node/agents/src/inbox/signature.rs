//! The HMAC-SHA256 signature of a webhook's body. Tests: in this file.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use subtle::ConstantTimeEq;

/// Whether one digest of `signature` is that of `parts`. Each has 64 hex digits, perhaps after `sha256=`.
pub(super) fn is_signed(key: &[u8], parts: &[&[u8]], signature: &str) -> bool {
    let expected = mac(key, parts);
    let mut digests = signature.split(' ').filter_map(|one| from_hex(one.strip_prefix("sha256=").unwrap_or(one)));
    digests.any(|digest| digest[..].ct_eq(&expected[..]).into())
}

/// The HMAC-SHA256 of the parts in a row.
pub fn mac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("a key has any length");
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The digest that 64 hex digits stand for.
pub(super) fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok());
    let byte = |&[high, low]: &[u8; 2]| Some(digit(high)? << 4 | digit(low)?);
    if digits.len() != 64 {
        return None;
    }
    let (pairs, _) = digits.as_bytes().as_chunks();
    pairs.iter().map(byte).collect()
}

/// The signature that a sender sends.
pub fn sign(secret: &str, body: &str) -> String {
    format!("sha256={}", hex(&mac(secret.as_bytes(), &[body.as_bytes()])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_fits_one_secret_and_one_body() {
        let is_signed =
            |secret: &str, body: &str, digest: &str| is_signed(secret.as_bytes(), &[body.as_bytes()], digest);
        // Test case 2 of RFC 4231.
        let known = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        let body = "what do ya want for nothing?";
        assert!(is_signed("Jefe", body, known) && is_signed("Jefe", body, &format!("sha256={}", known.to_uppercase())));
        assert_eq!(sign("Jefe", body), format!("sha256={known}"));
        for (secret, body, signature) in [
            ("jefe", body, known),
            ("Jefe", "what do ya want for nothing", known),
            ("Jefe", body, &known[..62]),
            ("Jefe", body, &known[..63]),
            ("Jefe", body, &format!("{known}0")),
            ("Jefe", body, ""),
            ("Jefe", body, "sha256="),
            ("Jefe", body, &format!("é{}", &known[2..])),
        ] {
            assert!(!is_signed(secret, body, signature), "{secret} {body} {signature}");
        }
    }
}
