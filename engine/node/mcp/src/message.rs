//! Reads one message of a server as its bytes arrive, and keeps only the part of a result that the model can read.
//!
//! rmcp builds every value of a message, which takes many times the size of its text. Tests: `message/tests.rs`.

#[cfg(test)]
mod tests;

use std::fmt;

use coordproto::input::JSON_VALUES_MAX;

/// The longest message, and the longest list of tools.
pub(crate) const BYTES_MAX: usize = 16 << 20;

/// How much of a result's `content` is kept, and of each string in it. An escape takes up to six bytes for one.
const CONTENT_BYTES: usize = 512 << 10;

/// How much of `structuredContent` is kept.
const STRUCTURE_BYTES: usize = 96 << 10;

/// The only key of a `structuredContent` that was longer. Its value is the beginning of the JSON text.
pub(crate) const BEGINNING: &str = "crewlet/beginning";

/// Stands for the parts of `content` that are not kept.
const FURTHER_PARTS: &[u8] = br#",{"type":"further parts"}"#;

/// The message of the error that stands for a message above a limit. A server can use the same codes.
const STAND_IN: &str = "crewlet/too-large";

/// The longest key that matters, and the longest id.
const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 256;

/// The limit that a message exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Excess {
    Bytes,
    Values,
    /// It is no JSON that rmcp can read.
    Syntax,
}

impl Excess {
    /// The code of the error that rmcp gets in place of the message.
    fn code(self) -> i32 {
        match self {
            Excess::Bytes => 41_301,
            Excess::Values => 41_302,
            Excess::Syntax => 41_303,
        }
    }

    /// The limit that an error with this code and message stands for.
    pub(crate) fn of_error(code: i32, message: &str) -> Option<Excess> {
        [Excess::Bytes, Excess::Values, Excess::Syntax]
            .into_iter()
            .find(|excess| excess.code() == code && message == STAND_IN)
    }

    /// The answer that ends the request with this id, which is JSON.
    pub(crate) fn answer(self, id: &str) -> String {
        format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{{"code":{},"message":"{STAND_IN}"}}}}"#, self.code())
    }
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Excess::Bytes => write!(f, "is above the limit of {} MiB", BYTES_MAX >> 20),
            Excess::Values => write!(f, "is above the limit of {JSON_VALUES_MAX} JSON values"),
            Excess::Syntax => write!(f, "is no MCP message"),
        }
    }
}

/// The member of the message that is being read.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Member {
    #[default]
    Other,
    Id,
    Result,
    /// `result.content`, which begins here in the kept bytes.
    Content(usize),
    /// `result.structuredContent`, with its start and the number of values before it.
    Structure(usize, usize),
}

/// Where the reader is in a string.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Lexeme {
    #[default]
    Outside,
    Text,
    Escape,
    /// The number of digits that a `\u` escape still needs.
    Digits(u8),
}

/// A message that is being read. It checks no syntax: valid JSON stays valid, and rmcp refuses the rest.
#[derive(Default)]
pub(crate) struct Message {
    kept: Vec<u8>,
    read: usize,
    /// How many values `kept` has, less one.
    values: usize,
    excess: Option<Excess>,
    depth: usize,
    member: Member,
    lexeme: Lexeme,
    /// The beginning of the last string, which is a key if a colon follows.
    word: Vec<u8>,
    /// How much more of this string is kept. `None`: its rest is dropped.
    room: Option<usize>,
    /// Whether the next value is the data of an image or a file.
    is_binary: bool,
    /// Whether the rest of this member is dropped.
    is_skipping: bool,
    id: Vec<u8>,
    is_answer: bool,
}

impl Message {
    /// Reads the next bytes.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.read = self.read.saturating_add(bytes.len());
        if self.read > BYTES_MAX {
            self.exceed(Excess::Bytes);
        }
        for &byte in bytes {
            if self.member == Member::Id && self.id.len() <= ID_BYTES {
                self.id.push(byte);
            }
            if self.lexeme == Lexeme::Outside { self.between(byte) } else { self.within(byte) }
        }
    }

    /// The limit that the message has exceeded so far.
    pub(crate) fn excess(&self) -> Option<Excess> {
        self.excess
    }

    /// The id of the request that the message answers, as JSON, once it was read.
    pub(crate) fn answers(&self) -> Option<&str> {
        let (_end, id) = self.id.split_last().filter(|_| self.is_answer && self.member != Member::Id)?;
        str::from_utf8(id).ok().filter(|_| id.len() < ID_BYTES).map(str::trim)
    }

    /// What is kept of the message.
    pub(crate) fn finish(self) -> Result<Vec<u8>, Excess> {
        self.excess.map_or(Ok(self.kept), Err)
    }

    fn exceed(&mut self, excess: Excess) {
        self.excess = self.excess.or(Some(excess));
        self.kept = Vec::new();
    }

    fn keep(&mut self, byte: u8) {
        if self.is_skipping || self.excess.is_some() {
            return;
        }
        self.kept.push(byte);
        self.is_skipping = matches!(self.member, Member::Structure(at, _) if self.kept.len() - at > STRUCTURE_BYTES);
    }

    /// Reads a byte of a string.
    fn within(&mut self, byte: u8) {
        if self.lexeme == Lexeme::Text && byte == b'"' {
            self.lexeme = Lexeme::Outside;
            return self.keep(byte);
        }
        if self.word.len() < KEY_BYTES {
            self.word.push(byte);
        }
        // A cut divides no character, no escape and no pair of surrogates.
        if self.room == Some(0) && self.lexeme == Lexeme::Text && byte & 0xc0 != 0x80 && !ends_in_pair(&self.kept) {
            self.room = None;
        }
        self.lexeme = match (self.lexeme, byte) {
            (Lexeme::Text, b'\\') => Lexeme::Escape,
            (Lexeme::Escape, b'u') => Lexeme::Digits(4),
            (Lexeme::Digits(left @ 2..), _) => Lexeme::Digits(left - 1),
            _ => Lexeme::Text,
        };
        if let Some(room) = self.room {
            self.room = Some(room.saturating_sub(1));
            self.keep(byte);
        }
    }

    /// Reads a byte outside of strings.
    fn between(&mut self, byte: u8) {
        match (byte, self.member) {
            (b' ' | b'\t' | b'\r' | b'\n', Member::Content(_) | Member::Structure(..)) => return,
            (b'"', member) => {
                let room = if self.is_binary { 0 } else { CONTENT_BYTES };
                self.room = Some(if matches!(member, Member::Content(_)) { room } else { usize::MAX });
                self.lexeme = Lexeme::Text;
                self.word.clear();
            }
            (b':', _) => {
                self.keep(byte);
                return self.begin_member();
            }
            (b',', Member::Content(at)) if self.depth == 3 && !self.is_skipping && is_long_list(&self.kept, at) => {
                self.kept.extend_from_slice(FURTHER_PARTS);
                self.is_skipping = true;
            }
            (b']' | b'}', Member::Content(_)) if self.depth == 3 => self.is_skipping = false,
            (b',' | b']' | b'}', _) => self.end_member(),
            _ => {}
        }
        self.is_binary = false;
        match byte {
            b'[' | b'{' => self.depth += 1,
            b']' | b'}' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.values += usize::from(matches!(byte, b',' | b'[' | b'{') && !self.is_skipping);
        if self.values >= JSON_VALUES_MAX {
            self.exceed(Excess::Values);
        }
        self.keep(byte);
    }

    fn begin_member(&mut self) {
        match (self.depth, self.member, &self.word[..]) {
            (1, _, b"id") => (self.member, self.id) = (Member::Id, Vec::new()),
            (1, _, b"result") => (self.member, self.is_answer) = (Member::Result, true),
            (1, _, b"error") => self.is_answer = true,
            (2, Member::Result, b"content") => self.member = Member::Content(self.kept.len()),
            (2, Member::Result, b"structuredContent") => self.member = Member::Structure(self.kept.len(), self.values),
            (_, Member::Content(_), b"data" | b"blob") => self.is_binary = true,
            _ => {}
        }
    }

    fn end_member(&mut self) {
        match (self.depth, self.member) {
            (1, _) => self.member = Member::Other,
            (2, Member::Content(_)) => self.member = Member::Result,
            (2, Member::Structure(at, values)) => {
                if self.is_skipping && self.excess.is_none() {
                    let beginning = self.kept.split_off(at);
                    let stand_in = serde_json::json!({BEGINNING: String::from_utf8_lossy(&beginning)});
                    self.kept.extend_from_slice(stand_in.to_string().as_bytes());
                    self.values = values + 1;
                }
                self.member = Member::Result;
                self.is_skipping = false;
            }
            _ => {}
        }
    }
}

/// Whether the value that begins at `at` is an array, and has used up its room.
fn is_long_list(kept: &[u8], at: usize) -> bool {
    kept.len() > at + CONTENT_BYTES && kept[at] == b'['
}

/// Whether a JSON string ends with the escape of a high surrogate.
fn ends_in_pair(text: &[u8]) -> bool {
    matches!(text, [.., b'\\', b'u', b'd' | b'D', b'8' | b'9' | b'a' | b'b' | b'A' | b'B', _, _])
}
