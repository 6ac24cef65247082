//! Decides whether a new company document is accepted: its rules, and its size as a revision.
//!
//! `plan`, `apply` and `check` all ask here, so they cannot disagree. The answer depends on the document alone: not on the
//! summary, and not on the node's keys. Uses [`nodeproto::company`] and [`crewlet_state::seal`]. Tests: in this file.

use crewlet_state::seal::Keyring;
use nodeproto::company::Company;
use serde_json::Value;

use super::activate::ActivateError;
use super::document::{Content, TEXT_BYTES_MAX};

/// The largest document after compression, in bytes. A record holds it with the longest summary, an envelope and a copy's line.
/// It is above the 1,043,456 bytes of the largest stored revision of format 2, so that one can be applied again.
pub(crate) const COMPRESSED_BYTES_MAX: usize = 1_044_000;

/// Reads a document that an operator wrote. The company has its warnings.
///
/// # Errors
/// [`ActivateError::Problems`], or else [`ActivateError::TooLarge`].
pub(crate) fn accept(document: &Value) -> Result<Company, ActivateError> {
    let company = Company::read(document)?;
    check_size(document)?;
    Ok(company)
}

/// Refuses a document that no revision can hold.
///
/// # Errors
/// [`ActivateError::TooLarge`].
pub(crate) fn check_size(document: &Value) -> Result<(), ActivateError> {
    let check = |what, bytes, most| {
        if bytes > most { Err(ActivateError::TooLarge { what, bytes, most }) } else { Ok(()) }
    };
    let content = Content::new("", document);
    // A few bytes of YAML can stand for many of JSON.
    check("the document", content.text.len(), TEXT_BYTES_MAX)?;
    if content.text.len() <= COMPRESSED_BYTES_MAX {
        return Ok(());
    }
    // Without keys, sealing only compresses.
    check("the compressed document", content.seal(&Keyring::default())?.len(), COMPRESSED_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use coordproto::record::config::RevisionOrigin;
    use crewlet_state::seal::Key;
    use engine::env::Env;
    use engine::store::VALUE_BYTES_MAX;
    use nodeproto::record::kept::{EarlierActivation, KeptRecord};
    use serde_json::json;

    use super::*;
    use crate::control::activate::seal_document;

    /// Random letters, of which four compress to a little over three bytes.
    fn noise(env: &Env, letters: usize) -> String {
        let bytes: Vec<u8> = (0..letters * 3 / 32).flat_map(|_| env.random().to_le_bytes()).collect();
        base64_simd::STANDARD.encode_to_string(bytes)
    }

    /// A document within 200 bytes of the limit. It is larger than any that format 2 holds.
    #[test]
    fn largest_accepted_document_is_stored_with_any_summary_and_key() {
        let (env, largest_of_format_2) = (Env::seeded(1), 1_043_456);
        let letters = noise(&env, 1_500_000);
        let document = |count: usize| json!({"name": "a", "x-noise": letters[..count]});
        let Err(ActivateError::TooLarge { bytes, most: COMPRESSED_BYTES_MAX, .. }) = accept(&document(letters.len()))
        else {
            panic!("it is too large");
        };
        let largest = document(letters.len() * (COMPRESSED_BYTES_MAX - 100) / bytes);
        let alone = Content::new("", &largest).seal(&Keyring::default()).unwrap().len();
        assert!(alone > largest_of_format_2 && alone > COMPRESSED_BYTES_MAX - 200, "{alone}");
        accept(&largest).unwrap();

        let key = Key { id: "k".repeat(64), material: base64_simd::STANDARD.encode_to_string([7; 32]).into() };
        // Bytes that the document lacks compress worst.
        let summary: String = (0..1_000).filter_map(|_| char::from_u32(0x80 + (env.random() % 0x780) as u32)).collect();
        let body = seal_document(&Keyring::new(&[key], None).unwrap(), &Content::new(&summary, &largest)).unwrap();
        let (author, now) = ("a".repeat(1_024), env.wall());
        let origin =
            RevisionOrigin { author, author_kind: "operator".into(), source: "import".into(), created_at: now };
        let was = EarlierActivation { revision: "r".repeat(20), epoch: u64::MAX, activated_at: now, origin };
        assert!(KeptRecord { was, body }.encode().len() <= VALUE_BYTES_MAX, "the copy for an undo fits");
    }
}
