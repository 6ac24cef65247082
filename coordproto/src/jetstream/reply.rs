//! The error object of any reply, and the short replies to stream and consumer operations.
//!
//! Tests: in this file.

use super::scan::{JsonCursor, decimal};
use super::{ApiError, ApiReply, UnreadableReply};

/// Reads an error object at the cursor's position.
pub(super) fn error(scan: &mut JsonCursor<'_>) -> Result<ApiError, UnreadableReply> {
    let mut code = None;
    let mut err_code = 0;
    let mut operand = None;
    scan.open()?;
    while let Some(name) = scan.field()? {
        match name {
            b"code" => code = Some(error_code(scan.number()?)?),
            b"err_code" => err_code = error_code(scan.number()?)?,
            b"description" => {
                // The digits of an escape such as `\u0026` are no part of the number.
                let raw = scan.string()?;
                let unescaped = raw.escaped.then(|| raw.unescape().unwrap_or_default());
                let text = unescaped.as_ref().map_or(raw.text, |text| text.as_bytes());
                let digits = text.iter().rev().take_while(|b| b.is_ascii_digit()).count();
                operand = decimal(&text[text.len() - digits..]);
            }
            _ => {
                scan.skip()?;
            }
        }
    }
    Ok(ApiError { code: code.ok_or(UnreadableReply("an error without a code"))?, err_code, operand })
}

fn error_code(number: u64) -> Result<u16, UnreadableReply> {
    u16::try_from(number).map_err(|_| UnreadableReply("an error code beyond 16 bits"))
}

/// Reads a reply for its error and the fields that `take` knows. `take` returns whether it consumed the value.
fn fields(
    payload: &[u8],
    mut take: impl FnMut(&[u8], &mut JsonCursor<'_>) -> Result<bool, UnreadableReply>,
) -> Result<Option<ApiError>, UnreadableReply> {
    let mut refused = None;
    let mut scan = JsonCursor::object(payload)?;
    while let Some(name) = scan.field()? {
        if name == b"error" {
            refused = Some(error(&mut scan)?);
        } else if !take(name, &mut scan)? {
            scan.skip()?;
        }
    }
    scan.end()?;
    Ok(refused)
}

/// The reply to `STREAM.PURGE`: how many messages were removed.
///
/// # Errors
/// When it has neither a count nor an error.
pub fn purged(payload: &[u8]) -> Result<ApiReply<u64>, UnreadableReply> {
    let mut succeeded = false;
    let mut purged = None;
    let refused = fields(payload, |name, scan| {
        match name {
            b"success" => succeeded = scan.boolean()?,
            b"purged" => purged = Some(scan.number()?),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    match (refused, succeeded, purged) {
        (Some(error), _, _) => Ok(ApiReply::Refused(error)),
        (None, true, Some(purged)) => Ok(ApiReply::Ok(purged)),
        _ => Err(UnreadableReply("a purge that neither succeeded nor failed")),
    }
}

/// The reply to `STREAM.DELETE` and `CONSUMER.DELETE`.
///
/// # Errors
/// As for [`purged`].
pub fn deleted(payload: &[u8]) -> Result<ApiReply<()>, UnreadableReply> {
    let mut succeeded = false;
    let refused = fields(payload, |name, scan| {
        if name != b"success" {
            return Ok(false);
        }
        succeeded = scan.boolean()?;
        Ok(true)
    })?;
    match (refused, succeeded) {
        (Some(error), _) => Ok(ApiReply::Refused(error)),
        (None, true) => Ok(ApiReply::Ok(())),
        (None, false) => Err(UnreadableReply("a deletion that neither succeeded nor failed")),
    }
}

/// The reply to `STREAM.CREATE` and `STREAM.UPDATE`: the stream has the configuration sent.
///
/// # Errors
/// As for [`purged`].
pub fn configured(payload: &[u8]) -> Result<ApiReply<()>, UnreadableReply> {
    let mut config = false;
    let refused = fields(payload, |name, scan| {
        if name != b"config" {
            return Ok(false);
        }
        scan.skip()?;
        config = true;
        Ok(true)
    })?;
    match (refused, config) {
        (Some(error), _) => Ok(ApiReply::Refused(error)),
        (None, true) => Ok(ApiReply::Ok(())),
        (None, false) => Err(UnreadableReply("a stream without a configuration")),
    }
}

/// The reply to `CONSUMER.CREATE`: how many messages it delivers, those already delivered included, since the request may be a
/// repeat.
///
/// # Errors
/// As for [`purged`].
pub fn consumer(payload: &[u8]) -> Result<ApiReply<u64>, UnreadableReply> {
    let mut pending = None;
    let mut delivered = None;
    let refused = fields(payload, |name, scan| {
        match name {
            b"num_pending" => pending = Some(scan.number()?),
            b"delivered" => {
                scan.open()?;
                while let Some(name) = scan.field()? {
                    if name == b"consumer_seq" {
                        delivered = Some(scan.number()?);
                    } else {
                        scan.skip()?;
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    match (refused, pending, delivered) {
        (Some(error), _, _) => Ok(ApiReply::Refused(error)),
        (None, Some(pending), Some(delivered)) => Ok(ApiReply::Ok(pending.saturating_add(delivered))),
        _ => Err(UnreadableReply("a consumer without its counts")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_as_the_server_sends_them() {
        let purge = br#"{"type":"io.nats.jetstream.api.v1.stream_purge_response","success":true,"purged":3}"#;
        assert_eq!(purged(purge), Ok(ApiReply::Ok(3)));
        let leaderless = br#"{"type":"io.nats.jetstream.api.v1.stream_purge_response","error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"},"purged":0}"#;
        let error = ApiError { code: 503, err_code: 10008, operand: None };
        assert_eq!(purged(leaderless), Ok(ApiReply::Refused(error)));
        assert_eq!(deleted(br#"{"type":"t","success":true}"#), Ok(ApiReply::Ok(())));
        let made =
            br#"{"type":"t","config":{"num_pending":9},"delivered":{"consumer_seq":2,"stream_seq":7},"num_pending":1}"#;
        assert_eq!(consumer(made), Ok(ApiReply::Ok(3)));
        assert_eq!(configured(br#"{"type":"t","config":{},"did_create":true}"#), Ok(ApiReply::Ok(())));
    }

    #[test]
    fn a_reply_that_says_neither_is_garbage() {
        for text in [&b"{}"[..], br#"{"success":false}"#, br#"{"success":true,"purged":-1}"#, b"", b"[]", b"ok"] {
            assert!(purged(text).is_err());
        }
        assert!(deleted(br#"{"success":false}"#).is_err());
        assert!(consumer(b"{}").is_err());
        assert!(configured(b"{}").is_err());
        assert!(deleted(br#"{"error":{"description":"no code"}}"#).is_err());
    }

    #[test]
    fn operand_takes_no_digits_from_an_escape() {
        for (description, operand) in [(r"a\u0026", None), (r"a\u00267", Some(7))] {
            let text = format!(r#"{{"error":{{"code":400,"description":"{description}"}}}}"#);
            assert_eq!(deleted(text.as_bytes()), Ok(ApiReply::Refused(ApiError { code: 400, err_code: 0, operand })));
        }
    }

    #[test]
    fn an_error_without_an_own_code_has_code_zero() {
        let bare = br#"{"error":{"code":503,"description":"raft: not leader"},"stream":"X","seq":0}"#;
        assert_eq!(deleted(bare), Ok(ApiReply::Refused(ApiError { code: 503, err_code: 0, operand: None })));
    }
}
