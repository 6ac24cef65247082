//! The JSON Schema of the company document, for editors and for checks before a rollout.
//!
//! It accepts every document that [`super::Company::read`] accepts. It cannot know time zones, schedules, instants, and which
//! names exist. Tests: `company/tests.rs`.

use serde_json::{Map, Value, json};

use super::fields::COMPANY;
use super::limits::KEY_CHARS_MAX;
use super::shape::{Field, Shape};

/// The JSON Schema (draft 2020-12) of the company document.
pub fn schema() -> Value {
    let mut schema = of(&COMPANY);
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "Company".into();
    schema["properties"]["$schema"] =
        json!({"type": "string", "description": "This schema, for editors. It is not stored."});
    schema
}

pub(crate) fn of(shape: &Shape) -> Value {
    match shape {
        Shape::Text(format) => match format.pattern() {
            Some(pattern) => json!({"type": "string", "pattern": pattern}),
            None => json!({"type": "string", "minLength": 1}),
        },
        Shape::OneOf(known) => json!({"enum": known}),
        Shape::Count(least, most) => json!({"type": "integer", "minimum": least, "maximum": most}),
        Shape::Flag => json!({"type": "boolean"}),
        Shape::List(item) => json!({"type": "array", "items": of(item)}),
        Shape::Named(names, entry) => json!({
            "type": "object",
            "propertyNames": {"pattern": names.pattern()},
            "additionalProperties": of(entry),
        }),
        Shape::Object(reserved) => json!({"type": "object", "propertyNames": {"not": {"enum": reserved}}}),
        Shape::Fields(fields) => {
            let properties: Map<String, Value> = fields.iter().map(property).collect();
            let required: Vec<&str> = fields.iter().filter(|field| field.required).map(|field| field.name).collect();
            json!({
                "type": "object",
                "properties": properties,
                "required": required,
                "patternProperties": {"^x-": true},
                "additionalProperties": false,
            })
        }
    }
}

fn property(field: &Field) -> (String, Value) {
    let mut schema = of(&field.shape);
    schema["description"] = field.about.into();
    match (&field.shape, field.most) {
        (Shape::Text(_), Some(most)) => schema["maxLength"] = most.into(),
        (Shape::List(_), Some(most)) => schema["maxItems"] = most.into(),
        (Shape::Named(..), Some(most)) => {
            schema["maxProperties"] = most.into();
            schema["propertyNames"]["maxLength"] = KEY_CHARS_MAX.into();
        }
        // No keyword counts the bytes of an object.
        (_, Some(most)) => schema["description"] = format!("{} At most {most} bytes as JSON.", field.about).into(),
        (_, None) => {}
    }
    if let Some(each) = field.each {
        let parts = if matches!(field.shape, Shape::List(_)) { "items" } else { "additionalProperties" };
        schema[parts]["maxLength"] = each.into();
    }
    (field.name.to_owned(), schema)
}
