//! Documents generated from the table of fields, with slips: the reader, the schema and the redaction agree about them.

use std::sync::LazyLock;

use proptest::prelude::*;
use serde_json::{Map, Value, json};

use super::super::fields::COMPANY;
use super::super::format::Format;
use super::super::shape::{Field, Shape, Unknown, field};
use super::super::*;

static SCHEMA: LazyLock<jsonschema::Validator> = LazyLock::new(|| jsonschema::validator_for(&schema()).unwrap());

/// Texts that keep the rule or nearly do. The checks decide which.
fn text(format: Format) -> BoxedStrategy<String> {
    let url = "https?://[a-z.@]{0,3}(:80)?[/?#]?[a-z @é]{0,2}";
    let template = "[$\\{\\}Aa1 -]{0,7}";
    match format {
        Format::Free | Format::Empty => ".{0,3}".boxed(),
        Format::Name | Format::Id | Format::Header => {
            prop_oneof![4 => "[ab]", 1 => "[a-cA1_. é-]{0,4}", 1 => "a{62,66}"].boxed()
        }
        Format::Variable => prop_oneof!["[AB]", "[A1_ -]{0,3}"].boxed(),
        Format::TimeZone => prop::sample::select(vec!["UTC", "Europe/Berlin", "Asia/Kolkata"]).prop_map_into().boxed(),
        Format::Cron => prop::sample::select(vec!["* * * * *", "0 9 * * 1-5", "0 9,17 1 * *"]).prop_map_into().boxed(),
        Format::Instant => Just("2026-09-23T18:00:00Z".to_owned()).boxed(),
        Format::Conversation => "shared|slack_thread|github|/?[ab/]{0,2}( /?[ab]{0,2})?".boxed(),
        Format::IgnoreRule => r#"/a? (=|!=|same as) (/b|"a b"|[a"' ]{0,2})( and /a = b?)?"#.boxed(),
        Format::Tool => "[ab_]{0,2}/?[a /]{0,2}".boxed(),
        Format::Url => url.boxed(),
        Format::Template => prop_oneof!["\\$\\{[AB]\\}", template].boxed(),
        Format::UrlTemplate => prop_oneof!["\\$\\{A\\}/v1", url, template, "https://\\$\\{A\\}/v1"].boxed(),
    }
}

fn slip() -> impl Strategy<Value = Value> {
    let slips =
        vec![json!(null), json!(""), json!([]), json!({}), json!(0), json!(1.5), json!(3.0), json!(true), json!([{}])];
    prop::sample::select(slips)
}

pub(crate) fn value(shape: &'static Shape) -> BoxedStrategy<Value> {
    let kept = match shape {
        Shape::Text(format) => text(*format).prop_map(Value::from).boxed(),
        Shape::OneOf(known) => prop::sample::select(*known).prop_map_into().boxed(),
        Shape::Count(least, most) => {
            prop_oneof![Just(*least), Just(*most), Just(most + 1), least.saturating_sub(1)..*most]
                .prop_map_into()
                .boxed()
        }
        Shape::Flag => any::<bool>().prop_map_into().boxed(),
        Shape::List(of) => prop::collection::vec(value(of), 0..3).prop_map_into().boxed(),
        Shape::Named(names, of) => {
            let entries = prop::collection::vec((text(*names), value(of)), 0..3);
            entries.prop_map(|entries| entries.into_iter().collect::<Map<_, _>>().into()).boxed()
        }
        Shape::Object(_) => {
            prop::sample::select(vec![json!({"a": {"b": null}}), json!({"seed": 1}), json!({"stream": true})]).boxed()
        }
        Shape::Fields(fields) => object(fields),
    };
    prop_oneof![40 => kept, 1 => slip()].boxed()
}

fn object(fields: &'static [Field]) -> BoxedStrategy<Value> {
    let start = Just(Map::new()).boxed();
    let known = fields.iter().fold(start, |object, field| {
        let present = prop::bool::weighted(if field.required { 0.97 } else { 0.5 });
        let with = |(mut object, value, present): (Map<String, Value>, Value, bool), name: &str| {
            if present {
                object.insert(name.to_owned(), value);
            }
            object
        };
        (object, value(&field.shape), present).prop_map(move |parts| with(parts, field.name)).boxed()
    });
    let extra = prop_oneof![30 => Just(None), 1 => Just(Some("x-a")), 1 => Just(Some("zz"))];
    let with = |(mut object, extra): (Map<String, Value>, Option<&str>)| {
        object.extend(extra.map(|key| (key.to_owned(), json!([SHOWN]))));
        object.into()
    };
    (known, extra).prop_map(with).boxed()
}

const SHOWN: &str = "TOK";

/// Whether only a database or a parser can find the problem.
fn is_beyond_schema(problem: &Problem) -> bool {
    let rules = ["a cron pattern", "not in the IANA", "an offset or", "the IANA time", "an instant such as"];
    rules.iter().any(|rule| problem.rule.starts_with(rule))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn schema_and_reader_agree(document in value(&COMPANY)) {
        let mut problems = vec![];
        let sound = COMPANY.check(&document, &At::Root, Unknown::Refuse, &mut problems);
        problems.retain(|problem| !is_beyond_schema(problem));
        prop_assert_eq!(SCHEMA.is_valid(&document), problems.is_empty(), "{:?}", problems);
        // What the table accepts, the typed document holds.
        if let Some(sound) = sound {
            prop_assert!(Company::typed(&sound).is_ok(), "{}", sound);
        }
        let read = Company::read(&document);
        prop_assert!(read.is_err() || SCHEMA.is_valid(&document));
        prop_assert!(read.is_err() || Company::adopt(&document) == read);
    }

    #[test]
    fn redaction_is_undone_by_the_same_document(document in value(&COMPANY)) {
        let mut shown = document.clone();
        redact(&mut shown);
        prop_assert!(!shown.to_string().contains(SHOWN));
        let mut again = shown.clone();
        redact(&mut again);
        prop_assert_eq!(&again, &shown);
        prop_assert!(restore(&mut shown, Some(&document)).is_ok());
        prop_assert_eq!(shown, document);
    }
}

#[test]
fn a_version_is_that_of_the_newest_field_in_use() {
    const INNER: Shape =
        Shape::Fields(&[field("old", Shape::Flag, ""), Field { since: 3, ..field("new", Shape::Flag, "") }]);
    const SHAPE: Shape = Shape::Fields(&[Field { since: 2, ..field("parts", Shape::Named(Format::Name, &INNER), "") }]);
    for (document, version) in [
        (json!({}), 1),
        (json!({"parts": {"a": {"old": true}}}), 2),
        (json!({"parts": {"a": {"old": true}, "b": {"new": true}}}), 3),
    ] {
        assert_eq!(version_of(&SHAPE, &document), version, "{document}");
    }
}
