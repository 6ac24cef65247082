//! Decides whether a new company document is accepted: its rules, and its size as a revision.
//!
//! `plan`, `apply` and `check` all ask here, so they cannot disagree. The answer depends on the document alone: not on the
//! summary, and not on the node's keys. Uses [`coordproto::company`] and [`crate::seal`]. Tests: in this file.

use coordproto::company::Company;
use serde_json::Value;

use super::activate::ActivateError;
use super::document::{Content, TEXT_BYTES_MAX};
use crate::seal::Keyring;

/// The largest document after compression, in bytes. A record holds it with the longest summary, an envelope and a copy's line.
pub(crate) const COMPRESSED_BYTES_MAX: usize = 1_040_000;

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
    use engine::env::Env;
    use serde_json::json;

    use super::*;
    use crate::control::activate::seal_document;
    use crate::seal::Key;

    /// Random letters, of which four compress to a little over three bytes.
    fn noise(env: &Env, letters: usize) -> String {
        let bytes: Vec<u8> = (0..letters * 3 / 32).flat_map(|_| env.random().to_le_bytes()).collect();
        base64_simd::STANDARD.encode_to_string(bytes)
    }

    #[test]
    fn largest_accepted_document_is_stored_with_any_summary_and_key() {
        let env = Env::seeded(1);
        let document = |letters| json!({"name": "a", "x-noise": noise(&env, letters)});
        let Err(ActivateError::TooLarge { bytes, most: COMPRESSED_BYTES_MAX, .. }) = accept(&document(1_500_000))
        else {
            panic!("it is too large");
        };
        let largest = document(1_500_000 * (COMPRESSED_BYTES_MAX - 500) / bytes);
        accept(&largest).unwrap();
        let key = Key { id: "k".repeat(64), material: base64_simd::STANDARD.encode_to_string([7; 32]).into() };
        let sealed = seal_document(&Keyring::new(&[key], None).unwrap(), &Content::new(&noise(&env, 2_000), &largest));
        assert!(sealed.unwrap().len() > COMPRESSED_BYTES_MAX - 1_000);
    }
}
