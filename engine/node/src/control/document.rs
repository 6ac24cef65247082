//! Reads the text of a company document or a node file, and packs a document into the body of a revision.
//!
//! A parser fills a `tree`, and `typing` makes a value of it by the table of fields. No error quotes a value, because a value
//! can be a credential. `docs/internals/node.md` has the reasons. Tests: `document/tests.rs`,
//! `engine/node/tests/node/documents.rs`.

mod from_json;
mod from_toml;
mod from_yaml;
mod mend;
mod parsed;
mod places;
mod stored;
mod syntax;
#[cfg(test)]
mod tests;
mod tree;
mod typing;

use std::fmt;

use bytes::Bytes;
use coordproto::record::status::cut;
use crewlet_state::seal::{Keyring, SealError};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

pub(crate) use self::parsed::{Kind, Parsed, parse};
pub(crate) use self::places::Finding;
pub(crate) use self::syntax::Syntax;

/// The largest text of a document, in bytes.
pub const TEXT_BYTES_MAX: usize = 4 << 20;

/// The most levels of lists and objects. The reader of a stored revision takes no more.
const DEPTH_MAX: usize = 127;

/// The most problems and the most warnings that the reader collects in one text.
const FLAWS_MAX: usize = 1_000;

const DUPLICATE: &str = "duplicate key";

/// The longest summary of a revision, in bytes.
const SUMMARY_BYTES_MAX: usize = 1_000;

/// The format of a document's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON.
    Json,
    /// YAML, of which JSON is a part.
    Yaml,
}

/// Why a text is no document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {rule}")]
pub struct TextError {
    /// Where: a path, or a line and a column.
    pub place: String,
    /// What holds there.
    pub rule: String,
}

/// Reads the text of a company document, in UTF-8, or in UTF-16 with a byte order mark. A scalar gets the type that its field has.
///
/// # Errors
/// The first place that breaks the format or a limit, or has a duplicate key, an unknown tag or an ambiguous value.
pub fn read(text: &[u8], format: Format) -> Result<Value, TextError> {
    let error = |finding| TextError::of(finding, format);
    let parsed = parse(text, format.into(), Kind::Company).map_err(error)?;
    match parsed.findings(&[]).into_iter().next() {
        Some(first) if !parsed.value.is_null() => Err(error(first)),
        // An empty text is `null`, which the document's rules refuse.
        _ => Ok(parsed.value),
    }
}

impl TextError {
    fn of(Finding { line, column, path, rule, .. }: Finding, format: Format) -> TextError {
        let place = match format {
            _ if path.is_empty() => format!("line {line}, column {column}"),
            Format::Json if rule == DUPLICATE => path,
            Format::Json | Format::Yaml => format!("line {line}, column {column}: {path}"),
        };
        TextError { place, rule }
    }
}

/// What a body is sealed for.
pub(super) const PURPOSE: &str = "config";

/// The content of a revision's body. Its first line is about the document, and the rest is the document's text.
#[derive(Clone, PartialEq, Eq)]
pub struct Content {
    /// What the revision changes, in the author's words. It travels with the document, so that every node's history has it.
    pub summary: String,
    /// The document's text: JSON, with every `${VAR}` as it was written.
    pub text: Zeroizing<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    summary: String,
}

impl Content {
    /// The content for a document. A long summary is cut, because it travels in messages too.
    pub fn new(summary: &str, document: &Value) -> Content {
        let text = serde_json::to_vec(document).expect("a value has a JSON form");
        Content { summary: cut(summary, SUMMARY_BYTES_MAX).into_owned(), text: Zeroizing::new(text) }
    }

    /// Seals the content. Without keys, it is plain text.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn seal(&self, keyring: &Keyring) -> Result<Bytes, SealError> {
        let line = serde_json::to_vec(&Line { summary: self.summary.clone() }).expect("a text has a JSON form");
        keyring.seal(PURPOSE, &Zeroizing::new([&line[..], b"\n", &self.text[..]].concat()))
    }

    /// Opens a body.
    ///
    /// # Errors
    /// A missing key, or a body that this build does not know.
    pub fn open(keyring: &Keyring, body: &[u8]) -> Result<Content, SealError> {
        let plain = keyring.open(PURPOSE, body)?;
        let end = plain.iter().position(|byte| *byte == b'\n').ok_or(SealError::Format)?;
        let Line { summary } = serde_json::from_slice(&plain[..end]).map_err(|_| SealError::Format)?;
        Ok(Content { summary, text: Zeroizing::new(plain[end + 1..].to_vec()) })
    }

    /// The document.
    ///
    /// # Errors
    /// A text that is no JSON document.
    pub fn document(&self) -> Result<Value, TextError> {
        stored::read(&self.text)
    }
}

/// Hides the document from logs.
impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").field("summary", &self.summary).field("bytes", &self.text.len()).finish()
    }
}
