//! Returns the sound parts of a document without copying a document that is sound as a whole.
//!
//! A parsed seat takes several kilobytes, so a copy would double the memory of a read. Uses `shape`. Tests: in this file.

use std::borrow::Cow;

use serde_json::Value;

use super::problem::{At, Problem};
use super::shape::{Shape, Unknown, is_note};

/// As [`Shape::check`], but the result may still have notes and ignored keys.
pub(super) fn parts<'a>(
    shape: &Shape,
    value: &'a Value,
    unknown: Unknown,
    problems: &mut Vec<Problem>,
) -> Option<Cow<'a, Value>> {
    if is_sound(shape, value, unknown) {
        return Some(Cow::Borrowed(value));
    }
    shape.check(value, &At::Root, unknown, problems).map(Cow::Owned)
}

/// Whether [`Shape::check`] finds no problem, and changes no known part.
fn is_sound(shape: &Shape, value: &Value, unknown: Unknown) -> bool {
    match (shape, value) {
        (Shape::Named(names, of), Value::Object(entries)) => {
            entries.iter().all(|(name, entry)| names.broken_rule(name).is_none() && is_sound(of, entry, unknown))
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            let is_kept = |(key, entry): (&String, &Value)| match fields.iter().find(|field| field.name == key) {
                Some(field) => is_sound(&field.shape, entry, unknown),
                None => unknown == Unknown::Ignore || is_note(key),
            };
            fields.iter().all(|field| !field.required || entries.contains_key(field.name))
                && entries.iter().all(is_kept)
        }
        _ => {
            let mut problems = Vec::new();
            shape.check(value, &At::Root, unknown, &mut problems).as_ref() == Some(value) && problems.is_empty()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::company::Company;
    use crate::company::fields::COMPANY;

    fn document(role: &Value) -> Value {
        json!({"name": "acme", "x-template": {"title": 1}, "roles": {"ada": role}})
    }

    #[test]
    fn sound_document_is_not_copied_and_its_notes_change_nothing() {
        let plain = json!({"budget": {"day": 5}, "placement": {"labels": {"zone": "a"}}});
        let noted =
            json!({"x-a": 1, "budget": {"day": 5, "x-b": "c"}, "placement": {"labels": {"zone": "a"}, "x-d": []}});
        let newer = json!({"a": 1, "budget": {"day": 5, "year": "c"}, "placement": {"labels": {"zone": "a"}, "d": []}});
        let expected = Company::read(&document(&plain)).unwrap();
        for (role, unknown) in [(&plain, Unknown::Refuse), (&noted, Unknown::Refuse), (&newer, Unknown::Ignore)] {
            let document = document(role);
            assert!(matches!(parts(&COMPANY, &document, unknown, &mut Vec::new()), Some(Cow::Borrowed(_))), "{role}");
            assert_eq!(Company::adopt(&document).unwrap(), expected, "{role}");
        }
    }

    #[test]
    fn document_with_a_problem_or_another_spelling_gets_the_whole_check() {
        let roles = [
            json!({"budget": {"day": 1e6}}),
            json!({"budget": {"day": 0}}),
            json!({"titel": "a"}),
            json!({"title": null}),
            json!({"schedules": {"a b": {"cron": "0 9 * * *", "message": "m"}}}),
            json!({"schedules": {"a": {"cron": "0 9 * * *"}}}),
            json!({"body": {"messages": []}}),
            json!({"tools": [1]}),
        ];
        for role in &roles {
            let (document, mut found, mut expected) = (document(role), Vec::new(), Vec::new());
            let checked = COMPANY.check(&document, &At::Root, Unknown::Refuse, &mut expected);
            assert_eq!(parts(&COMPANY, &document, Unknown::Refuse, &mut found).map(Cow::into_owned), checked, "{role}");
            assert_eq!(found, expected, "{role}");
        }
    }
}
