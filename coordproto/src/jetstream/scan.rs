//! A small JSON reader for API replies.
//!
//! Acknowledgements and leader reads are frequent, and a parsed tree would cost more than the request. So the reader returns
//! slices and numbers, and skips other fields unchecked. Tests: in this file.

use std::borrow::Cow;

use super::UnreadableReply;

/// The deepest nesting accepted. The API's replies stay below ten.
const NESTING_MAX: u32 = 64;

/// A position in a reply.
#[derive(Clone)]
pub(super) struct JsonCursor<'a> {
    text: &'a [u8],
    at: usize,
}

/// A string as written in the reply, without its quotes.
#[derive(Clone, Copy)]
pub(super) struct RawString<'a> {
    pub(super) text: &'a [u8],
    /// Where the text starts in the reply.
    pub(super) start: usize,
    /// Whether the text contains escapes.
    pub(super) escaped: bool,
}

impl<'a> RawString<'a> {
    /// Whether the string equals `wanted`.
    pub(super) fn is(&self, wanted: &str) -> bool {
        if self.escaped { self.unescape().is_ok_and(|text| text == wanted) } else { self.text == wanted.as_bytes() }
    }

    /// The string with its escapes undone.
    pub(super) fn unescape(&self) -> Result<Cow<'a, str>, UnreadableReply> {
        const UNREADABLE: UnreadableReply = UnreadableReply("a string that cannot be read");
        if !self.escaped {
            return std::str::from_utf8(self.text).map(Cow::Borrowed).map_err(|_| UNREADABLE);
        }
        let mut quoted = Vec::with_capacity(self.text.len() + 2);
        quoted.push(b'"');
        quoted.extend_from_slice(self.text);
        quoted.push(b'"');
        serde_json::from_slice(&quoted).map(Cow::Owned).map_err(|_| UNREADABLE)
    }
}

impl<'a> JsonCursor<'a> {
    /// Starts at the reply's object.
    pub(super) fn object(text: &'a [u8]) -> Result<JsonCursor<'a>, UnreadableReply> {
        let mut scan = JsonCursor { text, at: 0 };
        scan.open()?;
        Ok(scan)
    }

    /// Steps into an object.
    pub(super) fn open(&mut self) -> Result<(), UnreadableReply> {
        self.expect(b'{')
    }

    /// The next field's name, with the position before its value; `None` once the object has closed.
    pub(super) fn field(&mut self) -> Result<Option<&'a [u8]>, UnreadableReply> {
        Ok(self.field_at()?.map(|raw| raw.text))
    }

    /// As [`JsonCursor::field`], with the position of the name.
    pub(super) fn field_at(&mut self) -> Result<Option<RawString<'a>>, UnreadableReply> {
        match self.peek()? {
            b'}' => {
                self.at += 1;
                return Ok(None);
            }
            b',' => self.at += 1,
            _ => {}
        }
        let name = self.string()?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    /// A string.
    pub(super) fn string(&mut self) -> Result<RawString<'a>, UnreadableReply> {
        self.expect(b'"')?;
        let start = self.at;
        let mut escaped = false;
        loop {
            let rest = self.text.get(self.at..).unwrap_or_default();
            let found = memchr::memchr2(b'"', b'\\', rest).ok_or(UnreadableReply("a string without an end"))?;
            self.at += found;
            if self.text[self.at] == b'"' {
                let text = &self.text[start..self.at];
                self.at += 1;
                return Ok(RawString { text, start, escaped });
            }
            escaped = true;
            self.at += 2;
        }
    }

    /// A whole number, not negative.
    pub(super) fn number(&mut self) -> Result<u64, UnreadableReply> {
        self.peek()?;
        let rest = &self.text[self.at..];
        let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
        self.at += digits;
        // With a fraction or an exponent, the digits read so far are not the number.
        if digits == 0 || matches!(self.text.get(self.at), Some(b'.' | b'e' | b'E')) {
            return Err(UnreadableReply("not a whole number"));
        }
        decimal(&rest[..digits]).ok_or(UnreadableReply("a number beyond 64 bits"))
    }

    /// `true` or `false`.
    pub(super) fn boolean(&mut self) -> Result<bool, UnreadableReply> {
        self.peek()?;
        let rest = &self.text[self.at..];
        if rest.starts_with(b"true") {
            self.at += 4;
            Ok(true)
        } else if rest.starts_with(b"false") {
            self.at += 5;
            Ok(false)
        } else {
            Err(UnreadableReply("neither true nor false"))
        }
    }

    /// Skips one value of any type, and returns its range.
    pub(super) fn skip(&mut self) -> Result<std::ops::Range<usize>, UnreadableReply> {
        self.peek()?;
        let start = self.at;
        let mut depth = 0;
        loop {
            match self.peek()? {
                b'{' | b'[' if depth == NESTING_MAX => return Err(UnreadableReply("nested too deep")),
                b'{' | b'[' => {
                    depth += 1;
                    self.at += 1;
                }
                b'}' | b']' if depth == 0 => return Err(UnreadableReply("a value is missing")),
                b'}' | b']' => {
                    depth -= 1;
                    self.at += 1;
                }
                b'"' => {
                    self.string()?;
                }
                b',' | b':' if depth > 0 => {
                    self.at += 1;
                    continue;
                }
                _ => {
                    let word = self.text[self.at..]
                        .iter()
                        .take_while(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'+' | b'-'))
                        .count();
                    if word == 0 {
                        return Err(UnreadableReply("not JSON"));
                    }
                    self.at += word;
                }
            }
            if depth == 0 {
                return Ok(start..self.at);
            }
        }
    }

    /// Nothing but space may follow the object.
    pub(super) fn end(&mut self) -> Result<(), UnreadableReply> {
        match self.peek() {
            Err(_) => Ok(()),
            Ok(_) => Err(UnreadableReply("more than one value")),
        }
    }

    fn expect(&mut self, byte: u8) -> Result<(), UnreadableReply> {
        if self.peek()? != byte {
            return Err(UnreadableReply("not the JSON it should be"));
        }
        self.at += 1;
        Ok(())
    }

    fn peek(&mut self) -> Result<u8, UnreadableReply> {
        while let Some(&byte) = self.text.get(self.at) {
            if !matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                return Ok(byte);
            }
            self.at += 1;
        }
        Err(UnreadableReply("cut short"))
    }
}

/// The number that these decimal digits spell; `None` for other text, the empty one included.
pub(super) fn decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0u64, |n, b| {
        let digit = b.is_ascii_digit().then(|| u64::from(b - b'0'))?;
        n.checked_mul(10)?.checked_add(digit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn fields_are_found_in_any_order_and_the_rest_is_skipped() {
        let mut scan =
            JsonCursor::object(br#" { "a" : [1,{"b":"}"}] , "n":18446744073709551615,"t":true,"s":"x\"y" } "#).unwrap();
        assert_eq!(scan.field().unwrap(), Some(&b"a"[..]));
        scan.skip().unwrap();
        assert_eq!(scan.field().unwrap(), Some(&b"n"[..]));
        assert_eq!(scan.number().unwrap(), u64::MAX);
        assert_eq!(scan.field().unwrap(), Some(&b"t"[..]));
        assert!(scan.boolean().unwrap());
        assert_eq!(scan.field().unwrap(), Some(&b"s"[..]));
        assert!(scan.string().unwrap().is("x\"y"));
        assert_eq!(scan.field().unwrap(), None);
        scan.end().unwrap();
    }

    #[test]
    fn what_is_not_a_whole_number_is_refused() {
        for text in ["-1", "1.5", "1e3", "18446744073709551616", "\"1\"", "null", ""] {
            assert!(JsonCursor { text: text.as_bytes(), at: 0 }.number().is_err(), "{text}");
        }
    }

    fn walk(text: &[u8]) -> Result<(), UnreadableReply> {
        let mut scan = JsonCursor::object(text)?;
        while scan.field()?.is_some() {
            scan.skip()?;
        }
        scan.end()
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused_and_never_panic(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = walk(&text);
        }

        #[test]
        fn what_is_cut_short_is_refused(cut in 0usize..60) {
            let whole = br#"{"a":[1,{"b":"c\"d"}],"n":12,"t":true,"o":{"x":null},"z":""}"#;
            prop_assert!(walk(whole).is_ok());
            prop_assert!(walk(&whole[..cut.min(whole.len() - 1)]).is_err());
        }
    }
}
