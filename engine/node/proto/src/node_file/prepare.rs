//! Turns a node file as it is written into the values that it means: references, `~`, letter case, and numbers in quotes.
//!
//! The caller knows the variables and the file system. Tests: `node_file/tests.rs`, `engine/node/tests/node/saved.rs`.

use coordproto::input;
use serde::Deserialize;
use serde_json::Value;

use super::fields::FILE;
use super::warnings;
use crate::company::Template;
use crate::company::format::Format;
use crate::company::problem::{At, Problem};
use crate::company::shape::Shape;

/// A text of the node file with a reference, or a path that begins with `~`. It is never a secret.
#[derive(Clone, Debug)]
pub struct Written<'a> {
    /// Its key, such as `store.path`.
    pub key: &'a str,
    /// The text itself.
    pub text: &'a str,
    /// Whether it names a file or a directory.
    pub is_path: bool,
}

impl Written<'_> {
    /// The text as a template. In a path, a leading `~` stands for `${HOME}`.
    ///
    /// # Errors
    /// The rule, if a `${` begins no reference.
    pub fn template(&self) -> Result<Template, String> {
        let below_home = below_home(self.text).filter(|_| self.is_path);
        let text = below_home.map_or_else(|| self.text.to_owned(), |below| format!("${{HOME}}{below}"));
        match Format::Template.broken_rule(&text) {
            Some(rule) => Err(rule),
            None => Template::deserialize(Value::from(text)).map_err(|error| error.to_string()),
        }
    }
}

/// Replaces each value of a node file by what it means, for [`NodeFile::read`](super::NodeFile::read). Returns the warnings.
///
/// `resolve` gives the text for each [`Written`]. Where it has none, a value of the right shape stands in, so that the
/// other keys can be checked. Secrets stay as they are.
pub fn prepare(file: &mut Value, resolve: &mut dyn FnMut(&Written<'_>) -> Option<String>) -> Vec<Problem> {
    let mut walk = Walk { resolve, warnings: Vec::new() };
    walk.value(&FILE, file, false, &At::Root);
    walk.warnings.extend(warnings::between_keys(file));
    walk.warnings
}

/// Whether the field of this name holds a path.
pub(super) fn is_path(name: &str) -> bool {
    name.ends_with("_file") || ["store_dir", "path", "certificate", "key", "ca"].contains(&name)
}

/// What follows the `~` of the user's own directory.
pub(super) fn below_home(path: &str) -> Option<&str> {
    path.strip_prefix('~').filter(|below| below.is_empty() || below.starts_with('/'))
}

struct Walk<'a> {
    resolve: &'a mut dyn FnMut(&Written<'_>) -> Option<String>,
    warnings: Vec<Problem>,
}

impl Walk<'_> {
    fn value(&mut self, shape: &Shape, value: &mut Value, is_path: bool, at: &At) {
        match (shape, &mut *value) {
            (Shape::Fields(fields), Value::Object(entries)) => {
                for field in fields.iter().filter(|field| !field.secret) {
                    if let Some(entry) = entries.get_mut(field.name) {
                        self.value(&field.shape, entry, self::is_path(field.name), &at.key(field.name));
                    }
                }
            }
            (Shape::Named(_, of), Value::Object(entries)) => {
                entries.iter_mut().for_each(|(name, entry)| self.value(of, entry, false, &at.key(name)));
            }
            (Shape::List(of), Value::Array(items)) => {
                items.iter_mut().enumerate().for_each(|(index, item)| self.value(of, item, false, &at.item(index)));
            }
            (Shape::OneOf(known), Value::String(text)) => {
                let folded = text.trim().to_ascii_lowercase().replace(['_', ' '], "-");
                if known.contains(&&*folded) {
                    *text = folded;
                }
            }
            (Shape::Text(_) | Shape::Count(..) | Shape::Flag, Value::String(text)) => {
                let key = at.to_string();
                let meant = self.text(shape, &Written { key: &key, text, is_path });
                *value = meant;
            }
            _ => {}
        }
    }

    fn text(&mut self, shape: &Shape, written: &Written<'_>) -> Value {
        let Written { key, text, is_path } = *written;
        let mut warn = |rule: &str| self.warnings.push(Problem { path: key.to_owned(), rule: rule.to_owned() });
        if matches!(shape, Shape::Text(Format::Free | Format::Empty)) {
            warnings::of_text(written).into_iter().for_each(&mut warn);
        }
        if !(text.contains("${") || (is_path && below_home(text).is_some())) {
            return typed(shape, key, text);
        }
        // Sealed records carry the id as it is written.
        if key == "secrets.active_key_id" || (key.starts_with("secrets.keys[") && key.ends_with(".id")) {
            warn("the id of a key is taken as written, without references");
            return text.into();
        }
        (self.resolve)(written).map_or_else(|| stand_in(shape, key), |text| typed(shape, key, &text))
    }
}

/// A text as the number or the flag that its place needs. Any other text stays, and the check refuses it.
fn typed(shape: &Shape, key: &str, text: &str) -> Value {
    match (shape, &*text.trim().to_ascii_lowercase()) {
        (Shape::Count(..), _) => number(key, text.trim()).map_or_else(|| text.into(), Value::from),
        (Shape::Flag, "true" | "yes" | "on") => true.into(),
        (Shape::Flag, "false" | "no" | "off") => false.into(),
        _ => text.into(),
    }
}

/// A count, or a whole number of the unit in the key's name.
fn number(key: &str, text: &str) -> Option<u64> {
    let has_unit = text.ends_with(char::is_alphabetic);
    if has_unit && key.starts_with("stream.bucket_mib") {
        // `1k` could be a count of MiB too.
        input::size(text).ok().filter(|bytes| *bytes >= 1_000_000).map(|bytes| bytes.div_ceil(1 << 20))
    } else if has_unit && key.ends_with("_seconds") {
        let time = input::duration(text).ok().filter(|time| time.subsec_nanos() == 0);
        time.map(|time| time.as_secs())
    } else {
        input::count(text).ok()
    }
}

fn stand_in(shape: &Shape, key: &str) -> Value {
    match shape {
        // A port of 0 would switch the other keys of the API off.
        Shape::Count(least, _) => (*least).max(1).into(),
        Shape::Flag => true.into(),
        _ if key.starts_with("stream.cluster.peers") => "unknown:6222".into(),
        _ => "unknown".into(),
    }
}
