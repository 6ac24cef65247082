//! Describes the fields of a document, and checks a value against that description.
//!
//! The schema, the redaction and the list of references follow the same description. Tests: `company/tests.rs`.

use serde_json::{Map, Value};

use super::format::Format;
use super::problem::{At, Problem, nearest};

/// What a value has to be.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// A text that is not empty.
    Text(Format),
    /// One of these texts.
    OneOf(&'static [&'static str]),
    /// A whole number from the first to the second.
    Count(u64, u64),
    /// `true` or `false`.
    Flag,
    /// Any number of values of one shape.
    List(&'static Shape),
    /// Values of one shape by name.
    Named(Format, &'static Shape),
    /// Known fields. Keys that begin with `x-` are free for notes and YAML anchors.
    Fields(&'static [Field]),
    /// Any JSON object without these keys, which the node controls.
    Object(&'static [&'static str]),
}

/// One field of a document.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    /// What it is for, in the schema.
    pub(crate) about: &'static str,
    pub(crate) shape: Shape,
    pub(crate) required: bool,
    /// Whether its texts are masked in answers.
    pub(crate) secret: bool,
    /// For a field that can contain a credential among other things: whether answers may show one of its texts.
    pub(crate) is_harmless: Option<fn(&str) -> bool>,
    /// The first version of the document that has it.
    pub(crate) since: u32,
    /// The limit in a new document: characters of a text, items of a list, entries of a map, or bytes of a free object.
    pub(crate) most: Option<usize>,
    /// The most characters of each text in a list or a map.
    pub(crate) each: Option<usize>,
}

pub(crate) const fn field(name: &'static str, shape: Shape, about: &'static str) -> Field {
    Field { name, about, shape, required: false, secret: false, is_harmless: None, since: 1, most: None, each: None }
}

impl Field {
    pub(crate) const fn required(self) -> Field {
        Field { required: true, ..self }
    }

    pub(crate) const fn secret(self) -> Field {
        Field { secret: true, ..self }
    }

    pub(crate) const fn masked_unless(self, is_harmless: fn(&str) -> bool) -> Field {
        Field { is_harmless: Some(is_harmless), ..self }
    }

    pub(crate) const fn since(self, since: u32) -> Field {
        Field { since, ..self }
    }

    pub(crate) const fn most(self, most: usize) -> Field {
        Field { most: Some(most), ..self }
    }

    pub(crate) const fn each(self, each: usize) -> Field {
        Field { each: Some(each), ..self }
    }
}

/// Whether a key is free for notes.
pub(crate) fn is_note(key: &str) -> bool {
    key.starts_with("x-")
}

/// What to do with a key that this build does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unknown {
    Refuse,
    Ignore,
}

impl Shape {
    /// Adds every broken rule to `problems`. Returns the parts of `value` that break none, so that later checks can go on.
    pub(crate) fn check(&self, value: &Value, at: &At, unknown: Unknown, problems: &mut Vec<Problem>) -> Option<Value> {
        let mut refuse = |rule: String| {
            problems.push(at.problem(rule));
            None
        };
        match (self, value) {
            (Shape::Text(format), Value::String(text)) => match format.broken_rule(text) {
                Some(rule) => refuse(rule),
                None => Some(value.clone()),
            },
            (Shape::OneOf(known), Value::String(text)) => match known.contains(&&**text) {
                true => Some(value.clone()),
                false => refuse(format!("one of {}", known.join(", "))),
            },
            (Shape::Count(least, most), Value::Number(number)) => match whole(number) {
                Some(count) if (*least..=*most).contains(&count) => Some(count.into()),
                _ => refuse(format!("a whole number from {least} to {most}")),
            },
            (Shape::Flag, Value::Bool(_)) => Some(value.clone()),
            (Shape::List(of), Value::Array(items)) => {
                let items = items.iter().enumerate();
                Some(items.filter_map(|(index, item)| of.check(item, &at.item(index), unknown, problems)).collect())
            }
            (Shape::Named(names, of), Value::Object(entries)) => {
                let mut sound = Map::new();
                for (name, entry) in entries {
                    let at = at.key(name);
                    if let Some(rule) = names.broken_rule(name) {
                        problems.push(at.problem(format!("a name here is {rule}")));
                    }
                    if let Some(entry) = of.check(entry, &at, unknown, problems) {
                        sound.insert(name.clone(), entry);
                    }
                }
                Some(sound.into())
            }
            (Shape::Fields(fields), Value::Object(entries)) => {
                Some(check_fields(fields, entries, at, unknown, problems).into())
            }
            (Shape::Object(reserved), Value::Object(entries)) => {
                let stated = reserved.iter().filter(|key| entries.contains_key(**key));
                problems.extend(stated.map(|key| at.key(key).problem("the node controls this field; leave it out")));
                Some(value.clone())
            }
            // Leaving out a seat would remove it.
            (Shape::Fields(_), Value::Null) => refuse("null; it is an object. Write {} for its defaults".to_owned()),
            (_, Value::Null) => refuse(format!("null; it is {}. Leave the field out for its default", self.kind())),
            // A wrong value may be a misplaced secret, so no rule quotes it.
            _ => refuse(self.kind().to_owned()),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Shape::Text(_) | Shape::OneOf(_) => "a text",
            Shape::Count(..) => "a whole number",
            Shape::Flag => "true or false",
            Shape::List(_) => "a list",
            Shape::Named(..) | Shape::Fields(_) | Shape::Object(_) => "an object",
        }
    }
}

fn check_fields(
    fields: &[Field],
    entries: &Map<String, Value>,
    at: &At,
    unknown: Unknown,
    problems: &mut Vec<Problem>,
) -> Map<String, Value> {
    let mut sound = Map::new();
    for (key, value) in entries {
        if let Some(field) = fields.iter().find(|field| field.name == key) {
            let value = field.shape.check(value, &at.key(key), unknown, problems);
            sound.extend(value.map(|value| (key.clone(), value)));
        } else if unknown == Unknown::Refuse && !is_note(key) {
            // A hint takes time, and a reply carries only the first problems.
            let names = fields.iter().map(|field| field.name).filter(|_| problems.len() < 1_000);
            let hint = match nearest(key, names) {
                Some(known) => format!("unknown key; did you mean {known}?"),
                None if problems.len() >= 1_000 => "unknown key".to_owned(),
                None => {
                    let known: Vec<_> = fields.iter().map(|field| field.name).collect();
                    format!("unknown key; known are {}", known.join(", "))
                }
            };
            problems.push(at.key(key).problem(hint));
        }
    }
    for field in fields.iter().filter(|field| field.required && !entries.contains_key(field.name)) {
        problems.push(at.key(field.name).problem("missing".to_owned()));
    }
    sound
}

/// A whole number, also when it is written as `1e6` or `3.0`.
fn whole(number: &serde_json::Number) -> Option<u64> {
    let float = || number.as_f64().filter(|float| float.fract() == 0.0 && (0.0..=COUNT_MAX as f64).contains(float));
    number.as_u64().or_else(|| float().map(|float| float as u64))
}

/// The greatest count. Every JSON reader keeps it exactly.
pub(crate) const COUNT_MAX: u64 = (1 << 53) - 1;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whole_numbers_are_read_in_every_spelling() {
        let count = |text: &str| serde_json::from_str::<serde_json::Number>(text).ok().and_then(|n| whole(&n));
        for (text, want) in [("3", Some(3)), ("3.0", Some(3)), ("1e6", Some(1_000_000)), ("3.5", None), ("-1", None)] {
            assert_eq!(count(text), want, "{text}");
        }
        assert_eq!(count("1e300"), None);
    }

    #[test]
    fn sound_parts_survive_a_problem_beside_them() {
        const SHAPE: Shape =
            Shape::Fields(&[field("a", Shape::Count(1, 9), ""), field("b", Shape::List(&Shape::Flag), "")]);
        let mut problems = Vec::new();
        let value = json!({"a": 10, "b": [true, 3, false], "x-c": 1, "d": 1});
        let sound = SHAPE.check(&value, &At::Root, Unknown::Refuse, &mut problems);
        assert_eq!(sound, Some(json!({"b": [true, false]})));
        let paths: Vec<_> = problems.iter().map(|problem| problem.path.as_str()).collect();
        assert_eq!(paths, ["a", "b[1]", "d"]);
    }
}
