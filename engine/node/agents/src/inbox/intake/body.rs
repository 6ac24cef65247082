//! The text of a webhook's body, which may be compressed with gzip.
//!
//! The webhook's record keeps the charset, because the node that verifies has no headers. Uses `flate2` and `encoding_rs`.
//! Tests: in this file, and `engine/node/src/tests/inbox/webhooks.rs`.

use std::borrow::Cow;
use std::io::Read;

use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use flate2::bufread::MultiGzDecoder;
use nodeproto::record::delivery::Hook;

use super::form;

/// The largest body, also after it is inflated. Its record has to fit into the fleet's store.
pub const BYTES_MAX: usize = 512 << 10;

/// How gzip begins. No UTF-8 text begins so.
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// Why a body has no text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    #[error("the body begins as gzip, but is cut off or damaged")]
    Damaged,
    #[error("the body is above the limit of {} KiB after it is inflated", BYTES_MAX >> 10)]
    TooLarge,
    #[error("the body has the Content-Encoding {0:?}; send it plain or with gzip")]
    Encoding(String),
    #[error(
        "the body's Content-Type names the unknown charset {0:?}; send UTF-8, or a standard name such as ISO-8859-1"
    )]
    Charset(String),
}

/// A body as it came, and without its compression.
pub struct WebhookBody<'a> {
    sent: &'a [u8],
    inflated: Option<Vec<u8>>,
}

impl<'a> WebhookBody<'a> {
    pub fn read(sent: &'a [u8]) -> Result<WebhookBody<'a>, BadBody> {
        let inflated = if sent.starts_with(&GZIP) { Some(inflate(sent)?) } else { None };
        Ok(WebhookBody { sent, inflated })
    }

    pub fn sent(&self) -> &'a [u8] {
        self.sent
    }

    /// The bytes that a signature may cover. A sender signs before or after it compresses.
    pub fn signed(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(self.sent).chain(self.inflated.as_deref())
    }

    fn plain(&self) -> &[u8] {
        self.inflated.as_deref().unwrap_or(self.sent)
    }

    /// The `charset` of this body's record: the one that `Content-Type` names, or else UTF-8.
    ///
    /// Senders also put words such as `binary` there. An unknown one refuses only a body that is not UTF-8.
    pub(super) fn charset(&self, content_type: &str) -> Result<Option<String>, BadBody> {
        let content_type = content_type.to_ascii_lowercase();
        let label = content_type.split(';').find_map(|part| part.trim().strip_prefix("charset="));
        let encoding = match encoding_of(label.map_or("utf-8", |label| label.trim_matches('"'))) {
            Err(_) if self.is_utf8() => UTF_8,
            named => named?,
        };
        let is_plain = encoding == UTF_8 && self.is_utf8();
        Ok((!is_plain).then(|| encoding.name().to_owned()))
    }

    /// Refuses another compression than gzip. Some senders put a charset or `none` into this header, over a plain text.
    pub(super) fn check_content_encoding(&self, header: &str) -> Result<(), BadBody> {
        match &*header.to_ascii_lowercase() {
            "" | "identity" | "gzip" | "x-gzip" | "utf-8" => Ok(()),
            _ if self.is_utf8() => Ok(()),
            other => Err(BadBody::Encoding(other.to_owned())),
        }
    }

    fn is_utf8(&self) -> bool {
        std::str::from_utf8(self.plain()).is_ok()
    }

    /// The text that a seat reads. A byte order mark overrides the charset, and U+FFFD replaces each malformed sequence.
    pub fn text(&self, hook: &Hook) -> Result<Cow<'_, str>, BadBody> {
        let encoding = match &hook.charset {
            Some(name) => encoding_of(name)?,
            None if self.is_utf8() => UTF_8,
            // Only releases up to 0.5.0 stored other bytes without a charset, and they accepted them as Latin-1.
            None => WINDOWS_1252,
        };
        let (text, ..) = encoding.decode(self.plain());
        let decoded = if hook.is_form { form::decoded(&text) } else { None };
        Ok(match decoded {
            // A form's escapes are read as UTF-8, which would lose those of another charset.
            Some(decoded) if encoding == UTF_8 || !decoded.contains(char::REPLACEMENT_CHARACTER) => decoded.into(),
            Some(_) | None => text,
        })
    }
}

fn encoding_of(label: &str) -> Result<&'static Encoding, BadBody> {
    Encoding::for_label_no_replacement(label.as_bytes()).ok_or_else(|| BadBody::Charset(label.to_owned()))
}

fn inflate(gzip: &[u8]) -> Result<Vec<u8>, BadBody> {
    let mut plain = Vec::new();
    MultiGzDecoder::new(gzip).take(BYTES_MAX as u64 + 1).read_to_end(&mut plain).map_err(|_| BadBody::Damaged)?;
    if plain.len() > BYTES_MAX {
        return Err(BadBody::TooLarge);
    }
    Ok(plain)
}

#[cfg(test)]
pub(crate) fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut gzip = Vec::new();
    flate2::bufread::GzEncoder::new(plain, flate2::Compression::fast()).read_to_end(&mut gzip).unwrap();
    gzip
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: &str = "application/x-www-form-urlencoded";

    /// The text of a body, as the node that verifies reads it from the stored record.
    fn text_as(content_type: &str, sent: &[u8]) -> Result<String, BadBody> {
        let body = WebhookBody::read(sent)?;
        let mut record = stored(body.charset(content_type)?);
        record.is_form = content_type.starts_with(FORM);
        Ok(body.text(&record)?.into_owned())
    }

    fn text(sent: &[u8]) -> Result<String, BadBody> {
        text_as("", sent)
    }

    fn stored(charset: Option<String>) -> Hook {
        Hook { charset, ..Hook::default() }
    }

    #[test]
    fn gzip_is_inflated_only_when_it_is_whole() {
        // Written by Python's `gzip`, with a file name.
        let whole = base64_simd::STANDARD.decode_to_vec("H4sICAAAAAAC/2EuanNvbgCrVspTsjKsBQB+O0vUBwAAAA==").unwrap();
        assert_eq!(text(&whole).as_deref(), Ok(r#"{"n":1}"#));
        for length in 2..whole.len() {
            assert_eq!(text(&whole[..length]), Err(BadBody::Damaged), "{length}");
        }
        assert_eq!(text(&whole.repeat(2)).as_deref(), Ok(r#"{"n":1}{"n":1}"#));
        assert_eq!(text(&[&whole[..], b"text after the gzip data"].concat()), Err(BadBody::Damaged));
    }

    /// JSON as PowerShell and .NET send it: with a BOM, and as UTF-16.
    #[test]
    fn bom_is_signed_and_is_no_part_of_the_text() {
        let marked = "\u{feff}{\"n\":\"Müller\"}";
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for sent in [marked.as_bytes(), &utf16] {
            for content_type in ["", "Application/JSON; charset=UTF-16"] {
                assert_eq!(text_as(content_type, sent).as_deref(), Ok(r#"{"n":"Müller"}"#));
            }
            assert_eq!(WebhookBody::read(sent).unwrap().signed().collect::<Vec<_>>(), [sent]);
        }
    }

    #[test]
    fn inflated_size_is_bounded() {
        assert_eq!(text(&gzip(&vec![b'x'; BYTES_MAX])).map(|text| text.len()), Ok(BYTES_MAX));
        for length in [BYTES_MAX + 1, 4 * BYTES_MAX] {
            assert_eq!(text(&gzip(&vec![b'x'; length])), Err(BadBody::TooLarge));
        }
    }

    #[test]
    fn body_is_read_in_the_named_charset_or_else_as_utf8() {
        for (content_type, sent, read) in [
            ("text/plain; Charset=\"ISO-8859-1\"", &b"M\xfcller"[..], "Müller"),
            ("text/plain;charset=Shift_JIS", b"\x93\xfa\x96\x7b", "日本"),
            ("text/plain; charset=utf-16le", b"h\0i\0", "hi"),
            ("text/plain; charset=utf8", "Müller".as_bytes(), "Müller"),
            ("text/plain; charset=binary", "Müller".as_bytes(), "Müller"),
            ("application/json", b"M\xfcller", "M\u{fffd}ller"),
        ] {
            assert_eq!(text_as(content_type, sent).as_deref(), Ok(read), "{content_type}");
        }
        assert_eq!(text_as("text/plain; charset=klingon", b"\xfc"), Err(BadBody::Charset("klingon".into())));
    }

    #[test]
    fn form_with_escapes_of_another_charset_stays_as_sent() {
        let latin1 = format!("{FORM}; charset=ISO-8859-1");
        assert_eq!(text_as(&latin1, b"name=Ada+King").as_deref(), Ok("name=Ada King"));
        assert_eq!(text_as(&latin1, b"name=M%FCller").as_deref(), Ok("name=M%FCller"));
    }

    #[test]
    fn base64_that_curl_calls_a_form_stays_as_sent() {
        for sent in ["YWI+Y2Q/+w==", "YWI+Y2Q="] {
            assert_eq!(text_as(FORM, sent.as_bytes()).as_deref(), Ok(sent));
        }
    }

    #[test]
    fn stored_body_without_a_charset_is_utf8_or_latin1() {
        for sent in ["Müller".as_bytes(), b"M\xfcller", b"\xff\xfeM\0\xfc\0l\0l\0e\0r\0"] {
            assert_eq!(WebhookBody::read(sent).unwrap().text(&stored(None)).as_deref(), Ok("Müller"));
        }
    }

    #[test]
    fn other_compression_is_refused_by_name() {
        let check = |sent: &[u8], header| WebhookBody::read(sent).unwrap().check_content_encoding(header);
        assert_eq!(check(b"\xfc", "BR"), Err(BadBody::Encoding("br".into())));
        for header in ["", "identity", "GZIP", "UTF-8"] {
            assert_eq!(check(b"\xfc", header), Ok(()));
        }
        assert_eq!(check(b"text", "none"), Ok(()));
    }
}
