//! The records in the files and pages of a backup.
//!
//! A frame is two lengths of 32 bits, most significant byte first, then the key and the value. The value's length 2^32 − 1 stands
//! for a removal marker. Tests: `tests.rs`.

use bytes::Bytes;

/// The size of a frame's two lengths.
pub const HEAD_BYTES: usize = 8;

/// The largest frame, and the most that a restore sends in one request.
pub const BYTES_MAX: usize = 3 << 20;

const REMOVAL: u32 = u32::MAX;

/// A key and its value; `None` is a removal marker.
pub type Frame = (String, Option<Bytes>);

/// Appends a frame.
///
/// # Errors
/// A frame above [`BYTES_MAX`].
pub fn put(into: &mut Vec<u8>, key: &str, value: Option<&[u8]>) -> Result<(), String> {
    let bytes = value.unwrap_or_default();
    if HEAD_BYTES + key.len() + bytes.len() > BYTES_MAX {
        return Err(format!("the record {key} has {} bytes, and a backup takes {BYTES_MAX}", bytes.len()));
    }
    into.extend((key.len() as u32).to_be_bytes());
    into.extend(value.map_or(REMOVAL, |value| value.len() as u32).to_be_bytes());
    into.extend_from_slice(key.as_bytes());
    into.extend_from_slice(bytes);
    Ok(())
}

fn lengths([a, b, c, d, value @ ..]: [u8; HEAD_BYTES]) -> (usize, Option<usize>) {
    let value = u32::from_be_bytes(value);
    (u32::from_be_bytes([a, b, c, d]) as usize, (value != REMOVAL).then_some(value as usize))
}

/// The size of the frame that begins with `head`.
///
/// # Errors
/// A size that no frame has.
pub fn size(head: [u8; HEAD_BYTES]) -> Result<usize, String> {
    let (key, value) = lengths(head);
    let size = HEAD_BYTES.saturating_add(key).saturating_add(value.unwrap_or_default());
    if key == 0 || size > BYTES_MAX { Err("a record has an invalid length".to_owned()) } else { Ok(size) }
}

/// Reads whole frames.
///
/// # Errors
/// What is wrong with the first invalid one.
pub fn split(mut bytes: Bytes) -> Result<Vec<Frame>, String> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let cut = || "the last record is cut off".to_owned();
        let head = *bytes.first_chunk().ok_or_else(cut)?;
        let size = size(head)?;
        let (key, value) = lengths(head);
        if size > bytes.len() {
            return Err(cut());
        }
        let frame = bytes.split_to(size).slice(HEAD_BYTES..);
        let name = std::str::from_utf8(&frame[..key]).map_err(|_| "a key is not UTF-8")?;
        frames.push((name.to_owned(), value.map(|_| frame.slice(key..))));
    }
    Ok(frames)
}
