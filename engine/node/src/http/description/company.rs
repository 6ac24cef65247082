//! The schemas of the company document, from the JSON Schema of `GET /config/schema`.
//!
//! Each object gets a name, because a generator makes a class of it. Tests: `loadgen/tests/surface/described.rs`.

use serde_json::{Value, json};

use super::{reference, remove};

/// Adds `Company`, its parts, and the two objects that have no fixed fields.
pub(super) fn add(schemas: &mut Value) {
    let mut company = nodeproto::company::schema();
    remove(&mut company, "$schema");
    company["description"] =
        "The company document. `GET /config/schema` also refuses unknown keys, as the node does.".into();
    company["properties"]["_summary"] =
        json!({"type": "string", "description": "What the change is for, in place of `X-Summary`. It is not stored."});
    name_objects(schemas, "Company", &mut company);
    // The format of a URL refuses the mask. Replies have the mask, and a new document may keep it.
    for (object, field) in
        [("CompanyIntegrationRegister", "url"), ("CompanyMcpServer", "url"), ("CompanyProvider", "base_url")]
    {
        let url = &mut schemas[object]["properties"][field]["pattern"];
        *url = format!("^<redacted>$|{}", url.as_str().expect("a URL has a pattern")).into();
    }

    let free = |about: &str| json!({"type": "object", "additionalProperties": true, "description": about});
    schemas["CompanyPatch"] = free("A JSON merge patch of the company document. Null removes a key.");
    schemas["JsonSchema"] = free("A JSON Schema, draft 2020-12.");
}

/// Moves each object with fields to `schemas`, and leaves a reference.
fn name_objects(schemas: &mut Value, name: &str, schema: &mut Value) {
    if schema.get("enum").is_some() {
        schema["type"] = "string".into();
    }
    let Some(fields) = schema.get_mut("properties").and_then(Value::as_object_mut) else {
        if let Some(entry) = schema.get_mut("additionalProperties") {
            name_objects(schemas, name.strip_suffix('s').unwrap_or(name), entry);
        } else if schema["type"] == "object" {
            schema["additionalProperties"] = true.into();
        }
        return;
    };
    for (key, field) in fields {
        let words = key.split('_').filter_map(|word| word.split_at_checked(1));
        let words: String = words.map(|(first, rest)| first.to_uppercase() + rest).collect();
        name_objects(schemas, &format!("{name}{words}"), field);
    }
    // A client for a closed object drops other keys in silence: a misspelled one, an `x-` key, or that of a later release.
    remove(schema, "additionalProperties");
    remove(schema, "patternProperties");
    schemas[name] = std::mem::replace(schema, reference(name));
}
