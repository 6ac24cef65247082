//! The text of a webhook's body, which may be compressed with gzip, and UTF-8, UTF-16 with a BOM, or Latin-1.
//!
//! The bytes alone decide how they are read, so the node that verifies needs no header. Uses `miniz_oxide`. Tests: in this file.

use std::borrow::Cow;

use coordproto::input;
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

/// The largest body, also after it is inflated. Its record has to fit into the fleet's store.
pub(crate) const BYTES_MAX: usize = 512 << 10;

/// How gzip begins. No UTF-8 text begins so.
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// Why a body has no text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadBody {
    #[error("the body begins as gzip, but is not one whole gzip member")]
    Damaged,
    #[error("the body is above the limit of {} KiB after it is inflated", BYTES_MAX >> 10)]
    TooLarge,
    #[error("the body has the Content-Encoding {0:?}; send it plain or with gzip")]
    Encoding(String),
    #[error("the body is not UTF-8, and its Content-Type names the charset {0:?}; send UTF-8 or ISO-8859-1")]
    Charset(String),
}

/// A body as it came, and without its compression.
pub(crate) struct Body<'a> {
    sent: &'a [u8],
    inflated: Option<Vec<u8>>,
}

impl<'a> Body<'a> {
    pub(crate) fn read(sent: &'a [u8]) -> Result<Body<'a>, BadBody> {
        Ok(Body { sent, inflated: sent.starts_with(&GZIP).then(|| inflate(sent)).transpose()? })
    }

    pub(crate) fn sent(&self) -> &'a [u8] {
        self.sent
    }

    /// The bytes that a signature may cover. A sender signs before or after it compresses.
    pub(crate) fn signed(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(self.sent).chain(self.inflated.as_deref())
    }

    fn plain(&self) -> &[u8] {
        self.inflated.as_deref().unwrap_or(self.sent)
    }

    /// The text, without a BOM. What is not Unicode is read as Latin-1.
    pub(crate) fn text(&self) -> Cow<'_, str> {
        self.unicode().unwrap_or_else(|| self.plain().iter().copied().map(char::from).collect())
    }

    /// The text that a seat reads.
    pub(crate) fn readable(&self, is_form: bool) -> Cow<'_, str> {
        let text = self.text();
        is_form.then(|| super::form::decoded(&text)).flatten().map_or(text, Cow::Owned)
    }

    fn unicode(&self) -> Option<Cow<'_, str>> {
        match (std::str::from_utf8(self.plain()), self.plain()) {
            (Ok(text), _) => Some(Cow::Borrowed(text.strip_prefix('\u{feff}').unwrap_or(text))),
            (Err(_), marked @ ([0xff, 0xfe, ..] | [0xfe, 0xff, ..])) => input::text(marked).ok(),
            (Err(_), _) => None,
        }
    }

    /// Refuses bytes that are not Unicode, if these headers say that they are not Latin-1 either.
    pub(crate) fn check(&self, content_encoding: &str, content_type: &str) -> Result<(), BadBody> {
        if self.unicode().is_some() {
            return Ok(());
        }
        let encoding = content_encoding.to_ascii_lowercase();
        if !["", "identity", "gzip", "x-gzip"].contains(&&*encoding) {
            return Err(BadBody::Encoding(encoding));
        }
        let content_type = content_type.to_ascii_lowercase();
        let charset = content_type.split(';').find_map(|part| part.trim().strip_prefix("charset="));
        match charset.map(|name| name.trim_matches('"')) {
            None | Some("iso-8859-1" | "iso8859-1" | "iso_8859-1" | "latin1" | "latin-1") => Ok(()),
            Some(other) => Err(BadBody::Charset(other.to_owned())),
        }
    }
}

/// Inflates one member of RFC 1952. The signature protects the content, so the checksum is not read.
fn inflate(gzip: &[u8]) -> Result<Vec<u8>, BadBody> {
    let data = after_header(gzip).ok_or(BadBody::Damaged)?;
    let mut plain = vec![0; BYTES_MAX + 1];
    let mut state = Box::<DecompressorOxide>::default();
    let (status, read, written) = decompress(&mut state, data, &mut plain, 0, TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF);
    if written > BYTES_MAX {
        return Err(BadBody::TooLarge);
    }
    // A checksum and the length end the member.
    if status != TINFLStatus::Done || data.get(read + 4..) != Some(&(written as u32).to_le_bytes()[..]) {
        return Err(BadBody::Damaged);
    }
    plain.truncate(written);
    Ok(plain)
}

fn after_header(gzip: &[u8]) -> Option<&[u8]> {
    const DEFLATE: u8 = 8;
    let (&[_, _, DEFLATE, flags, ..], mut rest) = gzip.split_first_chunk::<10>()? else { return None };
    let [checksum, extra, name, comment] = [2, 4, 8, 16].map(|flag| flags & flag != 0);
    if extra {
        let (length, field) = rest.split_first_chunk::<2>()?;
        rest = field.get(usize::from(u16::from_le_bytes(*length))..)?;
    }
    for _ in 0..u8::from(name) + u8::from(comment) {
        rest = &rest[rest.iter().position(|byte| *byte == 0)? + 1..];
    }
    rest.get(if checksum { 2 } else { 0 }..)
}

/// A gzip member without a checksum.
#[cfg(test)]
pub(crate) fn gzip(plain: &[u8]) -> Vec<u8> {
    let data = miniz_oxide::deflate::compress_to_vec(plain, 1);
    [&GZIP[..], &[8, 0, 0, 0, 0, 0, 0, 3], &data, &[0; 4], &(plain.len() as u32).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(sent: &[u8]) -> Result<String, BadBody> {
        Body::read(sent).map(|body| body.text().into_owned())
    }

    #[test]
    fn gzip_is_inflated_only_when_it_is_whole() {
        // Written by Python's `gzip`, with a file name.
        let whole = base64_simd::STANDARD.decode_to_vec("H4sICAAAAAAC/2EuanNvbgCrVspTsjKsBQB+O0vUBwAAAA==").unwrap();
        assert_eq!(text(&whole).as_deref(), Ok(r#"{"n":1}"#));
        for length in 2..whole.len() {
            assert_eq!(text(&whole[..length]), Err(BadBody::Damaged), "{length}");
        }
        assert_eq!(text(&whole.repeat(2)), Err(BadBody::Damaged));
        let every_field =
            [&[0x1f, 0x8b, 8, 30, 0, 0, 0, 0, 0, 3][..], b"\x02\0x\0name\0comment\0cc", &gzip(b"a")[10..]];
        assert_eq!(text(&every_field.concat()).as_deref(), Ok("a"));
    }

    /// JSON as PowerShell and .NET send it: with a BOM, and as UTF-16.
    #[test]
    fn bom_is_signed_and_is_no_part_of_the_text() {
        let marked = "\u{feff}{\"n\":\"Müller\"}";
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for sent in [marked.as_bytes(), &utf16] {
            let body = Body::read(sent).unwrap();
            assert_eq!(body.text(), r#"{"n":"Müller"}"#);
            assert_eq!(body.signed().collect::<Vec<_>>(), [sent]);
            assert_eq!(body.check("", "Application/JSON; charset=UTF-16"), Ok(()));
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
    fn other_bytes_are_latin1_unless_a_header_says_otherwise() {
        let latin1 = Body::read(b"M\xfcller").unwrap();
        assert_eq!(latin1.text(), "Müller");
        assert_eq!(latin1.check("", "application/json"), Ok(()));
        assert_eq!(latin1.check("identity", "text/plain; Charset=\"ISO-8859-1\""), Ok(()));
        assert_eq!(latin1.check("br", ""), Err(BadBody::Encoding("br".into())));
        assert_eq!(latin1.check("", "text/plain;charset=Shift_JIS"), Err(BadBody::Charset("shift_jis".into())));
        assert_eq!(Body::read("Müller".as_bytes()).unwrap().check("UTF-8", "text/plain; charset=utf8"), Ok(()));
    }
}
