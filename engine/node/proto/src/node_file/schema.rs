//! The JSON Schema of the node file, for editors.
//!
//! It describes each key in its plain spelling, or with references. It cannot know the rules between keys.
//! Tests: `node_file/tests.rs`, and `engine/node/tests/node/saved/check.rs` for the examples of the docs.

use serde_json::{Value, json};

use super::fields::FILE;
use super::limits::{LABEL_BYTES_MAX, LABELS_MAX};
use crate::company::format::Format;
use crate::company::schema::of;
use crate::company::shape::Shape;

/// The JSON Schema (draft 2020-12) of the node file.
pub fn schema() -> Value {
    let mut schema = of(&FILE);
    widen(&FILE, &mut schema);
    let labels = &mut schema["properties"]["node"]["properties"]["labels"];
    labels["maxProperties"] = LABELS_MAX.into();
    labels["additionalProperties"] =
        json!({"type": ["string", "number", "boolean"], "minLength": 1, "maxLength": LABEL_BYTES_MAX});
    schema["properties"]["$schema"] = json!({"type": "string", "description": "Where an editor finds this schema."});
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "Node file".into();
    schema
}

/// Allows a reference wherever [`prepare`](super::prepare()) resolves one.
fn widen(shape: &Shape, schema: &mut Value) {
    match shape {
        Shape::Fields(fields) => {
            fields.iter().for_each(|field| widen(&field.shape, &mut schema["properties"][field.name]));
        }
        Shape::Named(_, entry) => widen(entry, &mut schema["additionalProperties"]),
        Shape::List(item) => widen(item, &mut schema["items"]),
        Shape::Text(Format::Empty) => schema["minLength"] = 0.into(),
        Shape::Text(Format::Id | Format::Name) | Shape::Count(..) | Shape::Flag => {
            let description = schema.as_object_mut().and_then(|schema| schema.remove("description"));
            let reference = json!({"type": "string", "pattern": r"\$\{[A-Za-z_][A-Za-z0-9_]*\}"});
            *schema = json!({"anyOf": [schema.take(), reference]});
            if let Some(description) = description {
                schema["description"] = description;
            }
        }
        _ => {}
    }
}
