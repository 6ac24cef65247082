//! The limits of a new document, field by field.

use serde_json::{Map, Value, json};

use super::super::fields::{COMPANY, LINE_CHARS_MAX, MESSAGE_CHARS_MAX, SEATS_MAX};
use super::super::format::Format;
use super::super::limits::{KEY_CHARS_MAX, SCHEDULES_MAX};
use super::super::problem::SHOWN_MAX;
use super::super::shape::{Field, Shape};
use super::super::*;
use super::problems;

fn named(count: usize, entry: &Value) -> Value {
    (0..count).map(|index| (format!("n{index}"), entry.clone())).collect::<Map<_, _>>().into()
}

fn with_role(role: &Value) -> Value {
    json!({"name": "Acme", "roles": {"ada": role}})
}

/// Every field of the table, with the keys that lead to it. Each map of names has the entry `a`.
pub(super) fn all_fields() -> Vec<(Vec<&'static str>, Field)> {
    fn list(shape: &Shape, path: &[&'static str], all: &mut Vec<(Vec<&'static str>, Field)>) {
        match shape {
            Shape::Named(_, of) => list(of, &[path, &["a"]].concat(), all),
            Shape::Fields(fields) => {
                for field in *fields {
                    let path = [path, &[field.name]].concat();
                    list(&field.shape, &path, all);
                    all.push((path, *field));
                }
            }
            _ => {}
        }
    }
    let mut all = Vec::new();
    list(&COMPANY, &[], &mut all);
    all
}

/// A document with 100,001 seats.
#[test]
fn seats_are_accepted_up_to_their_limit() {
    let mut document = json!({"name": "Acme", "roles": named(SEATS_MAX, &json!({}))});
    assert_eq!(Company::read(&document).unwrap().roles.len(), 100_000);
    document["roles"]["one-more"] = json!({});
    assert_eq!(problems(&document), ["roles: has 100001 entries; the limit is 100000"]);
    assert_eq!(Company::adopt(&document).unwrap().roles.len(), 100_001, "a stored revision keeps its meaning");
}

/// A schedule's message of 1.5 MB.
#[test]
fn message_is_accepted_up_to_what_a_delivery_holds() {
    let scheduled =
        |message: String| with_role(&json!({"schedules": {"s": {"cron": "0 9 * * *", "message": message}}}));
    let longest = "\u{1}".repeat(MESSAGE_CHARS_MAX);
    assert!(json!(longest).to_string().len() < 1_000_000);
    assert_eq!(problems(&scheduled(longest)), [""; 0]);
    let document = scheduled("m".repeat(1_500_000));
    assert_eq!(problems(&document), ["roles.ada.schedules.s.message: has 1500000 characters; the limit is 150000"]);
    assert!(Company::adopt(&document).is_ok());
}

/// A label of 70,000 characters, as a value and as a key.
#[test]
fn label_is_accepted_up_to_its_limit() {
    let labelled = |key: &str, value: &str| with_role(&json!({"placement": {"labels": {key: value}}}));
    assert_eq!(problems(&labelled("zone", &"é".repeat(LINE_CHARS_MAX))), [""; 0]);
    let long = "z".repeat(70_000);
    let want = "roles.ada.placement.labels.zone: has 70000 characters; the limit is 1000";
    assert_eq!(problems(&labelled("zone", &long)), [want]);
    assert!(Company::adopt(&labelled("zone", &long)).is_ok());
    assert!(matches!(&problems(&labelled(&long, "a"))[..], [one, _] if one.len() < 300));
}

#[test]
fn name_of_a_header_is_accepted_up_to_its_limit() {
    let document = |length| with_role(&json!({"headers": {"h".repeat(length): "${A}"}}));
    assert_eq!(problems(&document(KEY_CHARS_MAX)), [""; 0]);
    assert!(problems(&document(70_000))[0].ends_with("has 70000 characters in its name; the limit is 256"));
    assert!(!jsonschema::is_valid(&schema(), &document(KEY_CHARS_MAX + 1)));
}

#[test]
fn schedules_of_all_seats_are_accepted_up_to_their_limit() {
    let role = json!({"schedules": named(1_000, &json!({"cron": "0 9 * * *", "message": "m"}))});
    let mut document = json!({"name": "Acme", "roles": named(SCHEDULES_MAX / 1_000, &role)});
    let company = Company::read(&document).unwrap();
    assert!(company.warnings().iter().any(|warning| warning.rule.starts_with("above 34000 schedules")));
    document["roles"] = named(100, &role);
    assert_eq!(problems(&document), ["roles: has 100000 schedules in all; the limit is 50000"]);
}

#[test]
fn every_field_has_a_limit_that_reader_and_schema_keep() {
    let is_bounded = |shape: &Shape| match shape {
        Shape::Text(format) => matches!(format, Format::Name | Format::Id | Format::TimeZone),
        Shape::List(_) | Shape::Named(..) | Shape::Object(_) => false,
        _ => true,
    };
    let schema = schema();
    for (path, field) in all_fields() {
        let step = |schema: &Value, key: &&str| match *key {
            "a" => schema["additionalProperties"].clone(),
            key => schema["properties"][key].clone(),
        };
        let stated = path.iter().fold(schema.clone(), |schema, key| step(&schema, key));
        let holds = |most: usize, value: &dyn Fn(usize) -> Value| {
            let found = |size| {
                let (mut found, document) =
                    (Vec::new(), path.iter().rfold(value(size), |inner, key| json!({*key: inner})));
                limits::check(&document, &mut found);
                found
            };
            assert_eq!(found(most), [], "{path:?}");
            let over = found(most + 1);
            assert!(matches!(&over[..], [only] if only.rule.ends_with(&format!("the limit is {most}"))), "{path:?}");
        };
        assert_eq!(field.most.is_none(), is_bounded(&field.shape), "{path:?}");
        let (Some(most), text) = (field.most, |size: usize| Value::from("a".repeat(size))) else { continue };
        match field.shape {
            Shape::List(of) => {
                holds(most, &|size| vec![0; size].into());
                assert_eq!((field.each.is_none(), &stated["maxItems"]), (is_bounded(of), &json!(most)), "{path:?}");
                if let Some(each) = field.each {
                    holds(each, &|size| json!([text(size)]));
                    assert_eq!(stated["items"]["maxLength"], each);
                }
            }
            Shape::Named(_, of) => {
                holds(most, &|size| named(size, &Value::Null));
                assert_eq!(field.each.is_none(), is_bounded(of), "{path:?}");
                field.each.into_iter().for_each(|each| holds(each, &|size| json!({"a": text(size)})));
                assert_eq!(stated["maxProperties"], most);
                assert_eq!(stated["additionalProperties"]["maxLength"], json!(field.each));
            }
            Shape::Object(_) => {
                holds(most, &|size| json!({"a": text(size - r#"{"a":""}"#.len())}));
                assert!(stated["description"].as_str().unwrap().contains(&most.to_string()));
            }
            _ => {
                holds(most, &text);
                assert_eq!(stated["maxLength"], most);
            }
        }
    }
}

/// 25,000 seats with a wrong key and without a provider, beside 1,000 providers.
#[test]
fn many_problems_are_all_found_and_the_first_ones_shown() {
    let providers = named(1_000, &json!({"base_url": "http://a", "model": "m"}));
    let document = json!({"name": "Acme", "providers": providers, "roles": named(25_000, &json!({"titel": "a"}))});
    let problems = Company::read(&document).unwrap_err();
    assert_eq!(problems.all().len(), 50_000);
    assert!(problems.all().iter().all(|problem| problem.rule.len() < 200));
    let shown = problems.shown();
    assert_eq!((shown.len(), &*shown[SHOWN_MAX].rule), (SHOWN_MAX + 1, "49900 more problems are not shown"));
    assert_eq!(problems.to_string().lines().count(), SHOWN_MAX + 1);
}
