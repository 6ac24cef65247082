//! The changed fields of a preview, and the masks of a comparison.

use serde_json::{Map, Value, json};

use super::super::preview::FIELDS_MAX;
use super::super::shape::Shape;
use super::super::*;
use super::limits::all_fields;
use super::{SECRET, acme};

fn preview(from: &Value, to: &Value) -> Preview {
    Preview::after(from, to, &Company::read(to).unwrap()).unwrap()
}

/// A provider's `base_url` changes, and nothing else.
#[test]
fn changed_provider_url_is_in_the_preview() {
    let mut to = acme();
    assert_eq!(preview(&acme(), &to).fields, []);
    to["providers"]["smart"]["base_url"] = "https://other.example.com".into();
    let want = json!([{
        "path": "providers.smart.base_url", "change": "changed",
        "from": "https://llm.example.com/v1", "to": "https://other.example.com",
    }]);
    let preview = preview(&acme(), &to);
    assert_eq!(json!(preview.fields), want);
}

/// The comparison needs no valid values, so each field gets two of its kind.
#[test]
fn every_field_of_the_table_is_compared_and_no_secret_is_shown() {
    let (company, mut compared) = (Company::read(&json!({"name": "Acme"})).unwrap(), 0);
    for (path, field) in all_fields() {
        let (value, below): (fn(String) -> Value, &str) = match field.shape {
            Shape::Fields(_) | Shape::Named(_, Shape::Fields(_)) => continue,
            Shape::Named(..) => (|text| json!({"a": text}), ".a"),
            Shape::List(_) => (|text| json!([text]), ""),
            _ => (Value::from, ""),
        };
        let document =
            |end: &str| path.iter().rfold(value(format!("{SECRET}{end}")), |inner, key| json!({*key: inner}));
        let found = Preview::of(Some(&document("1")), &document("2"), &company, Plan::default()).fields;
        assert!(matches!(&found[..], [only] if only.path == path.join(".") + below), "{path:?}: {found:?}");
        assert!(!field.secret || !json!(found).to_string().contains(SECRET), "{path:?}");
        compared += 1;
    }
    assert!(compared > 40, "{compared}");
}

#[test]
fn notes_and_parts_that_come_and_go_are_named_without_their_content() {
    let mut to = acme();
    to["x-note"] = json!({SECRET: SECRET});
    to["providers"]["new"] = json!({"base_url": "http://a", "model": "m", "api_keys": [SECRET]});
    to["roles"]["eve"] = json!({"provider": "fast"});
    to["roles"]["ada"].as_object_mut().unwrap().remove("schedules");
    let want = json!([
        {"path": "x-note", "change": "changed"},
        {"path": "providers.new", "change": "added"},
        {"path": "roles.ada.schedules.standup", "change": "removed"},
    ]);
    assert_eq!(json!(preview(&acme(), &to).fields), want);
}

#[test]
fn many_changed_fields_are_counted() {
    let titled = |title: &str| {
        let roles: Map<_, _> = (0..2_500).map(|seat| (format!("s{seat}"), json!({"title": title}))).collect();
        json!({"name": title, "roles": roles})
    };
    let preview = preview(&titled("a"), &titled("b"));
    assert_eq!((preview.fields.len(), preview.fields_more, &*preview.fields[0].path), (FIELDS_MAX, 1_501, "name"));
}

#[test]
fn masks_of_a_comparison_say_what_changed() {
    let (mut from, mut to) = (acme(), acme());
    to["x-note"]["more"] = SECRET.into();
    to["providers"]["fast"]["api_keys"][1] = "TOK_OTHER".into();
    to["roles"]["ada"]["title"] = "<b>".into();
    let (mut want_from, mut want_to) = (from.clone(), to.clone());
    redact(&mut want_from);
    redact(&mut want_to);
    want_to["x-note"] = "<redacted, changed>".into();
    want_to["providers"]["fast"]["api_keys"][1] = "<redacted 2, changed>".into();
    redact_both(&mut from, &mut to);
    assert_eq!((from, to), (want_from, want_to));
}
