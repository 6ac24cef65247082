//! The bytes of a sealed text: a zero byte, the format, the key's id, a nonce, the ciphertext and its tag.
//!
//! Uses `chacha20poly1305`. Tests: in `seal.rs`.

use bytes::Bytes;
use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{Tag, XChaCha20Poly1305, XNonce};
use zeroize::Zeroizing;

use super::{Material, SealError};

/// The first byte of an envelope.
pub(super) const ENVELOPE: u8 = 0;
/// The formats: two bits.
pub(super) const COMPRESSED: u8 = 1;
const SEALED: u8 = 2;

const NONCE: usize = 24;
const TAG: usize = 16;

/// Seals a payload, whose format is 0 or [`COMPRESSED`].
pub(super) fn seal(
    (id, material): (&str, &Material),
    format: u8,
    purpose: &str,
    payload: &[u8],
) -> Result<Bytes, SealError> {
    let mut nonce = [0; NONCE];
    getrandom::fill(&mut nonce).map_err(|error| SealError::Random(error.to_string()))?;
    let header = header(format | SEALED, id);
    // The whole length at once: a buffer that grows would leave plain text behind.
    let mut sealed = Vec::with_capacity(header.len() + NONCE + payload.len() + TAG);
    sealed.extend_from_slice(&header);
    sealed.extend_from_slice(&nonce);
    let start = sealed.len();
    sealed.extend_from_slice(payload);
    let tag = cipher(material)
        .encrypt_inout_detached(&XNonce::from(nonce), &bound(&header, purpose), (&mut sealed[start..]).into())
        .expect("the cipher takes 256 GiB");
    sealed.extend_from_slice(&tag);
    Ok(sealed.into())
}

/// The format and the payload of an envelope that a key sealed. `key` finds a key by its id.
pub(super) fn open(
    purpose: &str,
    sealed: &[u8],
    key: impl FnOnce(&str) -> Result<Material, SealError>,
) -> Result<(u8, Zeroizing<Vec<u8>>), SealError> {
    let [ENVELOPE, format, rest @ ..] = sealed else { return Err(SealError::Format) };
    if format & !COMPRESSED != SEALED {
        return Err(SealError::Format);
    }
    let (id, rest) = key_id(rest).ok_or(SealError::Format)?;
    let (nonce, rest) = rest.split_first_chunk::<NONCE>().ok_or(SealError::Format)?;
    let (text, tag) = rest.split_last_chunk::<TAG>().ok_or(SealError::Format)?;
    let cipher = cipher(&key(id)?);
    let mut text = Zeroizing::new(text.to_vec());
    let bound = bound(&header(*format, id), purpose);
    cipher
        .decrypt_inout_detached(&XNonce::from(*nonce), &bound, (&mut text[..]).into(), &Tag::from(*tag))
        .map_err(|_| SealError::NotAuthentic { id: id.to_owned() })?;
    Ok((*format, text))
}

/// As [`super::sealed_with`].
pub(super) fn sealed_with(sealed: &[u8]) -> Option<&str> {
    match sealed {
        [ENVELOPE, format, rest @ ..] if format & SEALED != 0 => key_id(rest).map(|(id, _)| id),
        _ => None,
    }
}

fn cipher(material: &Material) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new_from_slice(&material[..]).expect("a material has the length of a key")
}

fn header(format: u8, id: &str) -> Vec<u8> {
    let length = u8::try_from(id.len()).expect("an id has at most 64 bytes");
    [&[ENVELOPE, format, length], id.as_bytes()].concat()
}

/// What the tag covers beside the text.
fn bound(header: &[u8], purpose: &str) -> Vec<u8> {
    [header, purpose.as_bytes()].concat()
}

fn key_id(rest: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = rest.split_first()?;
    let (id, rest) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(id).ok()?, rest))
}
