//! Builds the tree of a JSON text.
//!
//! `serde_json` parses. It tells neither places nor the spelling of a number, so a cursor follows it from token to token.
//! Tests: `engine/node/tests/node/documents.rs`.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};

use super::mend;
use super::tree::{Builder, Flaw, Id, Style};

pub(super) fn build(text: &str) -> Result<Builder, Flaw> {
    let mut cursor = Cursor { text, at: 0, builder: Builder::default(), stopped: None };
    let mut parser = serde_json::Deserializer::from_str(text);
    match (&mut cursor).deserialize(&mut parser).and_then(|()| parser.end()) {
        Ok(()) => Ok(cursor.builder),
        Err(error) => Err(cursor.stopped.unwrap_or_else(|| mend::json(text, &error))),
    }
}

struct Cursor<'a> {
    text: &'a str,
    /// The end of the last token that the parser has accepted.
    at: usize,
    builder: Builder,
    /// Why the builder ended the reading.
    stopped: Option<Flaw>,
}

impl Cursor<'_> {
    /// Passes the token that the parser has just accepted, and returns its start.
    fn pass(&mut self) -> usize {
        let bytes = self.text.as_bytes();
        let is_between = |byte: &&u8| b" \t\n\r,:]}".contains(byte);
        let start = self.at + bytes[self.at..].iter().take_while(is_between).count();
        self.at = start + 1;
        match bytes[start] {
            b'[' | b'{' => {}
            b'"' => {
                while bytes[self.at] != b'"' {
                    self.at += if bytes[self.at] == b'\\' { 2 } else { 1 };
                }
                self.at += 1;
            }
            _ => {
                let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                self.at += bytes[self.at..].iter().take_while(is_inside).count();
            }
        }
        start
    }

    fn literal<E: Error>(&mut self, style: Style) -> Result<(), E> {
        let start = self.pass();
        let added = self.builder.scalar(start, &self.text[start..self.at], style);
        self.go_on(added)
    }

    fn begin<E: Error>(&mut self, is_map: bool) -> Result<(), E> {
        let start = self.pass();
        self.builder.begin(start, is_map).map_err(|flaw| self.stop(flaw))
    }

    fn end<E: Error>(&mut self) -> Result<(), E> {
        let ended = self.builder.end();
        self.go_on(ended)
    }

    fn go_on<E: Error>(&mut self, built: Result<Id, Flaw>) -> Result<(), E> {
        built.map(drop).map_err(|flaw| self.stop(flaw))
    }

    fn stop<E: Error>(&mut self, flaw: Flaw) -> E {
        self.stopped = Some(flaw);
        E::custom("stopped")
    }
}

impl<'de> DeserializeSeed<'de> for &mut Cursor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Cursor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.literal(Style::Null)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.literal(Style::Literal)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        self.literal(Style::Literal)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        self.literal(Style::Literal)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        self.literal(Style::Literal)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let start = self.pass();
        let added = self.builder.scalar(start, text, Style::Quoted);
        self.go_on(added)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.begin::<A::Error>(false)?;
        while items.next_element_seed(&mut *self)?.is_some() {}
        self.end()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.begin::<A::Error>(true)?;
        while entries.next_key_seed(&mut *self)?.is_some() {
            entries.next_value_seed(&mut *self)?;
        }
        self.end()
    }
}
