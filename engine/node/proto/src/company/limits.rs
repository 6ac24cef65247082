//! Holds a new document to the limits in the table of fields. A stored revision has no limits, because it predates them.
//!
//! Texts are counted in characters, as a JSON Schema counts them. Tests: `company/tests/limits.rs`.

use serde_json::Value;

use super::fields::COMPANY;
use super::problem::{At, Problem};
use super::shape::Shape;

/// The most schedules of all seats together.
pub(super) const SCHEDULES_MAX: usize = 50_000;

/// The longest key of a map of names, in characters. Most kinds of name are shorter by their format.
pub(super) const KEY_CHARS_MAX: usize = 256;

/// Adds every limit that is exceeded. Returns whether the document is small enough for its other checks.
pub(super) fn check(document: &Value, problems: &mut Vec<Problem>) -> bool {
    let is_small = walk(&COMPANY, document, (None, None), &At::Root, problems);
    let roles = document["roles"].as_object().into_iter().flat_map(|roles| roles.values());
    let schedules: usize = roles.filter_map(|role| role["schedules"].as_object()).map(|named| named.len()).sum();
    if schedules > SCHEDULES_MAX {
        problems.push(At::Root.key("roles").problem(over(schedules, "schedules in all", SCHEDULES_MAX)));
    }
    is_small && schedules <= SCHEDULES_MAX
}

/// The limits of a value and of each of its parts: `Field::most` and `Field::each`.
type Limits = (Option<usize>, Option<usize>);

fn walk(shape: &Shape, value: &Value, (most, each): Limits, at: &At, problems: &mut Vec<Problem>) -> bool {
    let mut holds = |size: usize, unit: &str| {
        let exceeded = most.filter(|most| size > *most);
        problems.extend(exceeded.map(|most| at.problem(over(size, unit, most))));
        exceeded.is_none()
    };
    let mut is_small = true;
    match (shape, value) {
        (Shape::Text(_), Value::String(text)) => _ = holds(text.chars().count(), "characters"),
        (Shape::Object(_), Value::Object(_)) => _ = holds(value.to_string().len(), "bytes as JSON"),
        (Shape::List(of), Value::Array(items)) => {
            if !holds(items.len(), "items") {
                return false;
            }
            for (index, item) in items.iter().enumerate() {
                is_small &= walk(of, item, (each, None), &at.item(index), problems);
            }
        }
        (Shape::Named(_, of), Value::Object(entries)) => {
            if !holds(entries.len(), "entries") {
                return false;
            }
            for (name, entry) in entries {
                let at = at.key(name);
                let length = name.chars().count();
                if length > KEY_CHARS_MAX {
                    problems.push(at.problem(over(length, "characters in its name", KEY_CHARS_MAX)));
                }
                is_small &= walk(of, entry, (each, None), &at, problems);
            }
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            for (field, value) in fields.iter().filter_map(|field| Some((field, entries.get(field.name)?))) {
                is_small &= walk(&field.shape, value, (field.most, field.each), &at.key(field.name), problems);
            }
        }
        _ => {}
    }
    is_small
}

fn over(size: usize, unit: &str, most: usize) -> String {
    format!("has {size} {unit}; the limit is {most}")
}
