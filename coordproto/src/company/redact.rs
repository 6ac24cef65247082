//! Masks the secrets of a document for an answer, and puts them back when the answer returns as a new document.
//!
//! A mask in a list has a number, because an operator may have removed the item before it. Keys that this build does not know
//! are masked whole. Tests: `company/tests.rs`.

use serde_json::Value;

use super::fields::COMPANY;
use super::problem::{At, Problem, Problems};
use super::shape::{Field, Shape};
use super::template;

const MASK: &str = "<redacted>";
const MASK_BEGINS: &str = "<redacted";

/// Masks every secret. References such as `${KEY}` stay, because a reference is not a secret.
pub fn redact(document: &mut Value) {
    walk(&COMPANY, document, false, None, &mut |value, index| {
        *value = match index {
            Some(index) => format!("{MASK_BEGINS} {}>", index + 1).into(),
            None => MASK.into(),
        };
    });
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
    put_back(&COMPANY, document, earlier, false, &At::Root, &mut problems);
    Problems::some(problems).map_or(Ok(()), Err)
}

/// Calls `mask` for every value to be masked, with its index if it is in a list.
fn walk(
    shape: &Shape,
    value: &mut Value,
    secret: bool,
    index: Option<usize>,
    mask: &mut dyn FnMut(&mut Value, Option<usize>),
) {
    match (shape, value) {
        (Shape::List(of), Value::Array(items)) => {
            items.iter_mut().enumerate().for_each(|(index, item)| walk(of, item, secret, Some(index), mask));
        }
        (Shape::Named(_, of), Value::Object(entries)) => {
            entries.iter_mut().for_each(|(_, entry)| walk(of, entry, secret, None, mask));
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            for (key, value) in entries {
                match known(fields, key) {
                    Some(field) => walk(&field.shape, value, secret || field.secret, None, mask),
                    None => mask(value, None),
                }
            }
        }
        (Shape::Text(_), Value::String(text)) if !secret || template::is_bare(text) => {}
        (Shape::Text(_), value @ Value::String(_)) => mask(value, index),
        (Shape::Count(..), Value::Number(_)) | (Shape::Flag, Value::Bool(_)) => {}
        (Shape::OneOf(known), Value::String(text)) if known.contains(&text.as_str()) => {}
        (Shape::Object(_), Value::Object(_)) => {}
        // A value of the wrong kind belongs to a newer build, or is a slip that may be a secret.
        (_, value) => mask(value, index),
    }
}

fn put_back(
    shape: &Shape,
    value: &mut Value,
    earlier: Option<&Value>,
    secret: bool,
    at: &At,
    problems: &mut Vec<Problem>,
) {
    match (shape, value) {
        (Shape::List(of), Value::Array(items)) => {
            for (index, item) in items.iter_mut().enumerate() {
                let from = item.as_str().and_then(masked_index).unwrap_or(index);
                put_back(of, item, earlier.and_then(|list| list.get(from)), secret, &at.item(index), problems);
            }
        }
        (Shape::Named(_, of), Value::Object(entries)) => {
            for (name, entry) in entries {
                put_back(of, entry, earlier.and_then(|map| map.get(name)), secret, &at.key(name), problems);
            }
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            for (key, value) in entries {
                let earlier = earlier.and_then(|map| map.get(key));
                let at = at.key(key);
                match known(fields, key) {
                    Some(field) => put_back(&field.shape, value, earlier, secret || field.secret, &at, problems),
                    None => unmask(value, earlier, &at, problems),
                }
            }
        }
        // Only a value of the wrong kind was masked here.
        (Shape::Text(_), Value::String(_)) if !secret && earlier.is_none_or(Value::is_string) => {}
        (_, value) => unmask(value, earlier, at, problems),
    }
}

fn unmask(value: &mut Value, earlier: Option<&Value>, at: &At, problems: &mut Vec<Problem>) {
    let Some(text) = value.as_str().filter(|text| text.contains(MASK_BEGINS)) else { return };
    match earlier {
        Some(earlier) if text == MASK || masked_index(text).is_some() => *value = earlier.clone(),
        _ => problems.push(at.problem("a mask, and the earlier revision has no secret here; state the value")),
    }
}

/// The position of a masked item in its list.
fn masked_index(text: &str) -> Option<usize> {
    text.strip_prefix(MASK_BEGINS)?.strip_prefix(' ')?.strip_suffix('>')?.parse::<usize>().ok()?.checked_sub(1)
}

fn known<'a>(fields: &'a [Field], key: &str) -> Option<&'a Field> {
    fields.iter().find(|field| field.name == key)
}
