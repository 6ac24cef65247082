//! Turns a tree into a value. The table of fields gives each scalar its type.
//!
//! A scalar that fits no type of its place keeps its own, and the document's rules refuse it. Tests: `engine/node/tests/node/documents.rs`.

use std::collections::HashSet;
use std::fmt::Write;

use coordproto::input::{self, InvalidInput};
use nodeproto::expected::{Expected, Kind, push_key};
use serde_json::{Map, Number, Value};

use super::FLAWS_MAX;
use super::mend::{find_stray, stray};
use super::tree::{Flaw, Id, Style, Tree, View};

/// No number is longer. The bound keeps a message short.
const NUMBER_BYTES_MAX: usize = 64;

/// A value, and what its spelling leaves open.
#[derive(Default)]
pub(super) struct Typed {
    pub(super) value: Value,
    pub(super) flaws: Vec<Flaw>,
    pub(super) warnings: Vec<Flaw>,
}

pub(super) fn value(tree: &Tree, expected: &Expected) -> Typed {
    let mut walk = Walk { tree, steps: Vec::new(), told: HashSet::new(), typed: Typed::default() };
    let value = tree.root.map(|root| walk.value(root, expected)).unwrap_or_default();
    Typed { value, ..walk.typed }
}

struct Walk<'a> {
    tree: &'a Tree,
    /// The way from the root: each key, or each item with its index.
    steps: Vec<(Id, Option<usize>)>,
    /// The bytes that have a flaw. The aliases of an anchor would repeat it.
    told: HashSet<(usize, String)>,
    typed: Typed,
}

impl Walk<'_> {
    fn value(&mut self, id: Id, expected: &Expected) -> Value {
        let tree = self.tree;
        if expected.kind() == &Kind::Prose {
            self.check_comment(id);
        }
        match tree.view(id) {
            View::Scalar(..) if tree.is_null(id) => Value::Null,
            View::Scalar(text, style) => self.scalar(text, style, expected.kind()),
            View::List(items) => {
                let of = expected.item();
                let mut list = Vec::with_capacity(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.steps.push((*item, Some(index)));
                    list.push(self.value(*item, &of));
                    self.steps.pop();
                }
                Value::Array(list)
            }
            View::Map(entries) => {
                let mut object = Map::new();
                for (key, entry) in entries {
                    let name = tree.key(*key);
                    self.steps.push((*key, None));
                    let of = expected.key(name);
                    self.check_key(name, *entry, expected.kind(), of.kind());
                    object.insert(name.to_owned(), self.value(*entry, &of));
                    self.steps.pop();
                }
                Value::Object(object)
            }
        }
    }

    fn check_comment(&mut self, id: Id) {
        // A comment in the place of the whole value follows the key.
        let key = self.steps.last().map(|(key, _)| *key).filter(|_| self.tree.is_null(id));
        if self.tree.before_hash.binary_search(&key.unwrap_or(id)).is_ok() {
            let rule = "the text ends before the #, which begins a comment; quote the text, or put a space after the #";
            self.warn(rule.to_owned());
        }
    }

    fn check_key(&mut self, name: &str, value: Id, parent: &Kind, own: &Kind) {
        let is_group = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit());
        let is_bare = matches!(self.tree.view(value), View::Scalar("", Style::Plain));
        match (parent, own) {
            (Kind::Parts, Kind::Unknown) | (Kind::Verbatim, _) if is_group && is_bare => {
                let rule = "inside { }, a comma ends the number before it; write it without commas, as 2500 or 0.7";
                self.refuse(rule.to_owned());
            }
            // The key would get `null`, which is a valid value here.
            (Kind::Verbatim, _) if is_bare && name.contains(':') => {
                self.refuse("the key has a colon and no value; put a space after the colon".to_owned());
            }
            (Kind::Parts, _)
                if own != &Kind::Note
                    && let Some(stray) = name.chars().find_map(stray) =>
            {
                self.refuse(format!("the key has {stray}"));
            }
            _ => {}
        }
    }

    fn scalar(&mut self, text: &str, style: Style, kind: &Kind) -> Value {
        let is_plain = style == Style::Plain;
        match kind {
            Kind::Text | Kind::Prose => {
                match stray_at_the_edge(text).filter(|_| is_plain) {
                    Some(stray) if kind == &Kind::Text => self.refuse(format!("the value has {stray}")),
                    Some(stray) => self.warn(format!("the value has {stray}, unless it belongs to the text")),
                    None => {}
                }
                return text.into();
            }
            Kind::Count | Kind::Seconds => match count(text, style, kind == &Kind::Seconds) {
                Ok(Some(count)) => return count.into(),
                Ok(None) => {}
                Err(invalid) => self.refuse(invalid.rule),
            },
            Kind::Flag if let Some(flag) = flag(text.trim()) => return flag.into(),
            Kind::Verbatim if is_plain && let Some(rule) = two_readings(text) => self.refuse(rule.to_owned()),
            // Such a space after a colon, or before a key, hides the key from the parser.
            Kind::Parts if is_plain && let Some(stray) = find_stray(text) => {
                self.refuse(format!("the value has {stray}"));
            }
            _ => {}
        }
        match style {
            Style::Plain | Style::Literal => untyped(text, style),
            Style::Quoted | Style::Null => text.into(),
        }
    }

    fn refuse(&mut self, rule: String) {
        if self.typed.flaws.len() < FLAWS_MAX {
            let flaw = self.flaw(rule);
            self.typed.flaws.extend(flaw);
        }
    }

    fn warn(&mut self, rule: String) {
        if self.typed.warnings.len() < FLAWS_MAX {
            let warning = self.flaw(rule);
            self.typed.warnings.extend(warning);
        }
    }

    fn flaw(&mut self, rule: String) -> Option<Flaw> {
        let node = self.steps.last().map(|(id, _)| *id).or(self.tree.root);
        let at = node.map_or(0, |id| self.tree.at(id));
        if !self.told.insert((at, rule.clone())) {
            return None;
        }
        let mut path = String::new();
        for (id, index) in &self.steps {
            match index {
                Some(index) => write!(path, "[{index}]").expect("a string takes any text"),
                None => push_key(&mut path, self.tree.key(*id)),
            }
        }
        Some(Flaw { path, ..Flaw::new(at, rule) })
    }
}

/// Typographic quotes around a text, or an odd space at one of its ends. YAML takes both as a part of the text.
fn stray_at_the_edge(text: &str) -> Option<&'static str> {
    let ends = [text.chars().next()?, text.chars().next_back()?];
    let is_quote = |letter: &char| matches!(letter, '\u{2018}'..='\u{201e}' | '«' | '»');
    let in_quotes = ends.iter().all(is_quote);
    ends.into_iter().filter(|letter| in_quotes || !is_quote(letter)).find_map(stray)
}

/// `None` leaves the scalar to the document's rules, which name the range.
fn count(text: &str, style: Style, is_seconds: bool) -> Result<Option<u64>, InvalidInput> {
    if text.len() > NUMBER_BYTES_MAX || text.contains("${") {
        return Ok(None);
    }
    let invalid = match input::count(text) {
        Ok(count) => return Ok(Some(count)),
        Err(invalid) => invalid,
    };
    let is_number = style != Style::Quoted && number(text).is_some();
    if invalid.ambiguous {
        Err(invalid)
    } else if is_number || !text.trim_start().starts_with(|first: char| first.is_ascii_digit()) {
        Ok(None)
    } else if is_seconds && text.ends_with(char::is_alphabetic) {
        Ok(Some(input::duration(text)?).filter(|time| time.subsec_nanos() == 0).map(|time| time.as_secs()))
    } else {
        Err(invalid)
    }
}

fn flag(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 4]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    match is_one_of(["true", "yes", "y", "on"]) {
        true => Some(true),
        false => is_one_of(["false", "no", "n", "off"]).then_some(false),
    }
}

/// Where no table tells the type, the versions of YAML disagree about these scalars.
fn two_readings(text: &str) -> Option<&'static str> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let is_digits = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if flag(text).is_some() && text.len() < "true".len() {
        Some("yes, no, on, off, y and n are ambiguous here; write true or false, or quote the text")
    } else if is_digits && digits.len() > 1 && digits.starts_with('0') {
        Some("a leading zero is ambiguous here; write the number without it, or quote the text")
    } else if is_digits && integer(text).is_none()
        || [".inf", ".nan"].iter().any(|odd| odd.eq_ignore_ascii_case(digits))
    {
        Some("JSON cannot hold this number exactly; quote it")
    } else {
        None
    }
}

/// A scalar without quotes, by its looks.
fn untyped(text: &str, style: Style) -> Value {
    let of_json = || if style == Style::Literal { text.parse().ok() } else { None };
    flag(text)
        .map(Value::Bool)
        .or_else(|| of_json().or_else(|| number(text)).map(Value::Number))
        .unwrap_or_else(|| text.into())
}

fn number(text: &str) -> Option<Number> {
    integer(text).or_else(|| Number::from_f64(text.parse().ok()?))
}

/// An integer of YAML or TOML: with a sign, `0x`, `0o` or `0b`, and `_` between digits. `010` is left to the floats.
fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', _, ..] => return None,
        _ => (10, unsigned),
    };
    if !digits.split('_').all(|group| !group.is_empty() && group.chars().all(|digit| digit.is_digit(radix))) {
        return None;
    }
    let size = u64::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    if text.starts_with('-') { 0_i64.checked_sub_unsigned(size).map(Number::from) } else { Some(size.into()) }
}
