//! Masks the secrets of a document for an answer, and puts them back when the answer returns as a new document.
//!
//! A mask in a list has a number, because an operator may have removed the item before it. Keys that this build does not know
//! are masked whole. Tests: `company/tests.rs` and `company/tests/masks.rs`.

use serde_json::Value;

use super::fields::COMPANY;
use super::problem::{At, Problem, Problems};
use super::shape::{Field, Shape};
use super::{harmless, template};

const MASK: &str = "<redacted>";
const MASK_BEGINS: &str = "<redacted";

/// Masks every secret. References such as `${KEY}` stay, because a reference is not a secret.
pub fn redact(document: &mut Value) {
    hide(&COMPANY, document, Masked::None, None);
}

/// Masks two documents for a comparison. Where equal masks would hide a difference, the one in `to` says `changed`.
pub fn redact_both(from: &mut Value, to: &mut Value) {
    let differences = Differences::between(from, to);
    redact(from);
    redact(to);
    if let Some(differences) = differences {
        differences.mark(from, to);
    }
}

/// The parts in which two values differ, by key or index.
struct Differences(Vec<(Step, Differences)>);

enum Step {
    Key(String),
    Item(usize),
}

impl Differences {
    fn between(from: &Value, to: &Value) -> Option<Differences> {
        if from == to {
            return None;
        }
        let parts = match (from, to) {
            (Value::Object(from), Value::Object(to)) => {
                let found = from.iter().filter_map(|(key, from)| Some((key, Self::between(from, to.get(key)?)?)));
                found.map(|(key, inner)| (Step::Key(key.clone()), inner)).collect()
            }
            (Value::Array(from), Value::Array(to)) => {
                let pairs = from.iter().zip(to).enumerate();
                pairs.filter_map(|(index, (from, to))| Some((Step::Item(index), Self::between(from, to)?))).collect()
            }
            _ => Vec::new(),
        };
        Some(Differences(parts))
    }

    fn mark(&self, from: &Value, to: &mut Value) {
        if let (Value::String(from), Value::String(mask)) = (from, &mut *to)
            && from == mask
        {
            *mask = mask.replace('>', ", changed>");
        }
        for (step, inner) in &self.0 {
            let pair = match step {
                Step::Key(key) => from.get(key).zip(to.get_mut(key)),
                Step::Item(index) => from.get(index).zip(to.get_mut(index)),
            };
            if let Some((from, to)) = pair {
                inner.mark(from, to);
            }
        }
    }
}

/// Whether any text could be a mask. Without one, [`restore`] changes nothing and needs no earlier revision.
pub fn may_have_masks(document: &Value) -> bool {
    match document {
        Value::String(text) => text.contains(MASK_BEGINS),
        Value::Array(items) => items.iter().any(may_have_masks),
        Value::Object(entries) => entries.values().any(may_have_masks),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Puts the secrets of `earlier` where `document` has their masks.
///
/// # Errors
/// Every mask without a counterpart in `earlier`, with its path.
pub fn restore(document: &mut Value, earlier: Option<&Value>) -> Result<(), Problems> {
    let mut problems = Vec::new();
    put_back(&COMPANY, document, earlier, Masked::None, &At::Root, &mut problems);
    Problems::some(problems).map_or(Ok(()), Err)
}

/// Which texts of a field are masked.
#[derive(Clone, Copy)]
pub(super) enum Masked {
    None,
    /// All but those that this function accepts.
    Unless(fn(&str) -> bool),
}

impl Masked {
    pub(super) const SECRETS: Masked = Masked::Unless(template::is_bare);

    pub(super) fn in_field(self, field: &Field) -> Masked {
        if field.secret { Masked::SECRETS } else { field.is_harmless.map_or(self, Masked::Unless) }
    }

    fn in_free_field(self, name: &str) -> Masked {
        if harmless::field_name(name) { self } else { Masked::SECRETS }
    }

    pub(super) fn covers(self, text: &str) -> bool {
        matches!(self, Masked::Unless(is_harmless) if !is_harmless(text))
    }
}

/// Masks the secrets in a value. `index` is its position, if it is in a list.
fn hide(shape: &Shape, value: &mut Value, masked: Masked, index: Option<usize>) {
    match (shape, value) {
        (Shape::List(of), Value::Array(items)) => {
            items.iter_mut().enumerate().for_each(|(index, item)| hide(of, item, masked, Some(index)));
        }
        (Shape::Named(_, of), Value::Object(entries)) => {
            entries.iter_mut().for_each(|(_, entry)| hide(of, entry, masked, None));
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            for (key, value) in entries {
                match known(fields, key) {
                    Some(field) => hide(&field.shape, value, masked.in_field(field), None),
                    None => *value = mask(None),
                }
            }
        }
        (Shape::Text(_), Value::String(text)) if !masked.covers(text) => {}
        (Shape::Count(..), Value::Number(_)) | (Shape::Flag, Value::Bool(_)) => {}
        (Shape::OneOf(known), Value::String(text)) if known.contains(&text.as_str()) => {}
        (Shape::Object(_), value @ Value::Object(_)) => hide_in_free_object(value, masked, None),
        // A value of the wrong kind belongs to a newer build, or is a slip that may be a secret.
        (_, value) => *value = mask(index),
    }
}

fn hide_in_free_object(value: &mut Value, masked: Masked, index: Option<usize>) {
    match value {
        Value::Array(items) => {
            items.iter_mut().enumerate().for_each(|(index, item)| hide_in_free_object(item, masked, Some(index)));
        }
        Value::Object(entries) => {
            entries.iter_mut().for_each(|(name, entry)| hide_in_free_object(entry, masked.in_free_field(name), None));
        }
        Value::String(text) if masked.covers(text) => *value = mask(index),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn mask(index: Option<usize>) -> Value {
    match index {
        Some(index) => format!("{MASK_BEGINS} {}>", index + 1).into(),
        None => MASK.into(),
    }
}

fn put_back(
    shape: &Shape,
    value: &mut Value,
    earlier: Option<&Value>,
    masked: Masked,
    at: &At,
    problems: &mut Vec<Problem>,
) {
    match (shape, value) {
        (Shape::List(of), Value::Array(items)) => {
            let counterparts = counterparts(items, earlier, masked);
            for (index, (item, earlier)) in items.iter_mut().zip(counterparts).enumerate() {
                put_back(of, item, earlier, masked, &at.item(index), problems);
            }
        }
        (Shape::Named(_, of), Value::Object(entries)) => {
            for (name, entry) in entries {
                put_back(of, entry, earlier.and_then(|map| map.get(name)), masked, &at.key(name), problems);
            }
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            for (key, value) in entries {
                let earlier = earlier.and_then(|map| map.get(key));
                let at = at.key(key);
                match known(fields, key) {
                    Some(field) => put_back(&field.shape, value, earlier, masked.in_field(field), &at, problems),
                    None => unmask(value, earlier, &at, problems),
                }
            }
        }
        (Shape::Object(_), value @ Value::Object(_)) => put_back_in_free_object(value, earlier, masked, at, problems),
        // Only a value of the wrong kind was masked here.
        (Shape::Text(_), Value::String(_))
            if matches!(masked, Masked::None) && earlier.is_none_or(Value::is_string) => {}
        (_, value) => unmask(value, earlier, at, problems),
    }
}

fn put_back_in_free_object(
    value: &mut Value,
    earlier: Option<&Value>,
    masked: Masked,
    at: &At,
    problems: &mut Vec<Problem>,
) {
    match (masked, value) {
        (_, Value::Array(items)) => {
            let counterparts = counterparts(items, earlier, masked);
            for (index, (item, earlier)) in items.iter_mut().zip(counterparts).enumerate() {
                put_back_in_free_object(item, earlier, masked, &at.item(index), problems);
            }
        }
        (_, Value::Object(entries)) => {
            for (name, entry) in entries {
                let earlier = earlier.and_then(|map| map.get(name));
                put_back_in_free_object(entry, earlier, masked.in_free_field(name), &at.key(name), problems);
            }
        }
        (Masked::None, _) => {}
        (Masked::Unless(_), value) => unmask(value, earlier, at, problems),
    }
}

/// For each item of a list, the earlier item that its mask names, or else the one at the same position.
///
/// Once a list with a moved mask is applied, the mask's number names another item. So such a mask has no counterpart if
/// the list otherwise equals the earlier one, or if that item has no mask.
fn counterparts<'a>(items: &[Value], earlier: Option<&'a Value>, masked: Masked) -> Vec<Option<&'a Value>> {
    let earlier = earlier.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let named_index = |item: &Value| item.as_str().and_then(masked_index);
    let is_applied = items.len() == earlier.len()
        && items.iter().zip(earlier).all(|(item, earlier)| named_index(item).is_some() || item == earlier);
    let has_mask = |item: &&Value| item.as_str().is_none_or(|text| masked.covers(text));
    let counterpart = |(index, item)| match named_index(item) {
        Some(named) if named != index => earlier.get(named).filter(has_mask).filter(|_| !is_applied),
        Some(_) | None => earlier.get(index),
    };
    items.iter().enumerate().map(counterpart).collect()
}

fn unmask(value: &mut Value, earlier: Option<&Value>, at: &At, problems: &mut Vec<Problem>) {
    let Some(text) = value.as_str().filter(|text| text.contains(MASK_BEGINS)) else { return };
    match earlier {
        Some(earlier) if text == MASK || masked_index(text).is_some() => *value = earlier.clone(),
        _ => problems.push(at.problem(
            "a mask, and the earlier revision has no secret here; state the value, or show the document again",
        )),
    }
}

/// The position of a masked item in its list.
fn masked_index(text: &str) -> Option<usize> {
    text.strip_prefix(MASK_BEGINS)?.strip_prefix(' ')?.strip_suffix('>')?.parse::<usize>().ok()?.checked_sub(1)
}

fn known<'a>(fields: &'a [Field], key: &str) -> Option<&'a Field> {
    fields.iter().find(|field| field.name == key)
}
