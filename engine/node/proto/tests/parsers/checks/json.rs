//! Compares a reader of the broker's replies with a model that reads the tree of `serde_json`.

use std::fmt::Debug;

use coordproto::jetstream::{ApiError, ApiReply, UnreadableReply};
use serde_json::Value;

/// `model` says what a reply without an error means, or `None` for garbage. `read` must never say anything else. It must
/// read every reply that has the broker's form, and none that is cut short or has a second value.
pub(crate) fn agree<T: PartialEq + Debug>(
    bytes: &[u8],
    read: impl Fn(&[u8]) -> Result<ApiReply<T>, UnreadableReply>,
    model: impl Fn(&Value) -> Option<T>,
) {
    let got = read(bytes);
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<Value>();
    let tree = match values.next() {
        Some(Ok(tree)) if bytes[values.byte_offset()..].trim_ascii().is_empty() => tree,
        // The scanner does not check the syntax of what it skips.
        Some(Err(error)) if !error.is_eof() => return,
        _ => return assert!(got.is_err(), "{got:?} from a reply that is not one whole value"),
    };
    let want = match tree.get("error") {
        Some(found) => error(found).map(ApiReply::Refused),
        None => model(&tree).map(ApiReply::Ok),
    };
    let plain = read(tree.to_string().as_bytes());
    for got in [Some(&plain), (!has_needless_escape(bytes)).then_some(&got)].into_iter().flatten().flatten() {
        assert_eq!(Some(got), want.as_ref());
    }
    // Beside an error, a field of a wrong type may make the reply garbage.
    if depth(&tree) < 60 && (tree.get("error").is_none() || tree.as_object().is_some_and(|all| all.len() == 1)) {
        assert_eq!(plain.ok(), want);
    }
}

/// A field that may be missing. `None` if it has another type.
pub(crate) fn optional<'a, T>(of: &'a Value, name: &str, read: impl Fn(&'a Value) -> Option<T>) -> Option<Option<T>> {
    of.as_object()?.get(name).map_or(Some(None), |value| read(value).map(Some))
}

fn error(error: &Value) -> Option<ApiError> {
    let small = |value: &Value| u16::try_from(value.as_u64()?).ok();
    let text = optional(error, "description", Value::as_str)?.unwrap_or_default();
    let operand = text.rsplit(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok();
    Some(ApiError { code: small(&error["code"])?, err_code: optional(error, "err_code", small)?.unwrap_or(0), operand })
}

/// Of the visible ASCII characters, Go writes only `<`, `>` and `&` as numbers, and it leaves `/` alone.
fn has_needless_escape(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let mut escaped = text.split("\\u00").skip(1).filter_map(|rest| u8::from_str_radix(rest.get(..2)?, 16).ok());
    text.contains("\\/") || escaped.any(|byte| (b' '..=b'~').contains(&byte) && !b"<>&".contains(&byte))
}

fn depth(value: &Value) -> usize {
    let inner =
        value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(|all| all.values()));
    1 + inner.map(depth).max().unwrap_or(0)
}
