//! Makes the derived schemas of replies say what serde writes, and leaves room for what a later release adds.
//!
//! The derives describe what serde reads. Tests: `loadgen/tests/surface/described.rs`.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{SCHEMAS, parts, remove};

pub(super) fn complete(description: &mut Value) {
    let derived = description["components"]["schemas"].take();
    let mut schemas = derived.as_object().cloned().unwrap_or_default();
    schemas.values_mut().for_each(|schema| flatten(schema, &derived));

    let mut used = BTreeSet::new();
    let mut replies = BTreeSet::new();
    for operation in parts(&mut description["paths"]).into_iter().flat_map(parts) {
        reach(operation, &schemas, &mut used);
        reach(&operation["responses"], &schemas, &mut replies);
    }
    // A type that is only flattened into others has no use of its own.
    schemas.retain(|name, _| used.contains(name));
    // openapi-typescript demands each field that has a default, also in a request.
    for field in schemas.values_mut().filter_map(|schema| schema.get_mut("properties")).flat_map(parts) {
        remove(field, "default");
    }
    for (_, schema) in schemas.iter_mut().filter(|(name, _)| replies.contains(*name)) {
        as_written(schema);
        leave_open(schema);
    }
    description["components"]["schemas"] = schemas.into();
    keep_verbatim(&mut description["components"]["schemas"]["BackupManifest"]);
    reword(&mut description["components"]["schemas"]);
}

/// A client cuts a `date-time` to its own precision, which would break the manifest's checksum. It keeps a plain string.
fn keep_verbatim(schema: &mut Value) {
    for field in parts(&mut schema["properties"]).into_iter().filter(|field| field["format"] == "date-time") {
        remove(field, "format");
        let about = field["description"].as_str().unwrap_or_default();
        field["description"] = format!("{about} The form is RFC 3339. The checksum covers every digit.").into();
    }
}

/// The texts come from rustdoc, which says `None` for null and links names.
fn reword(value: &mut Value) {
    if let Some(Value::String(text)) = value.get_mut("description") {
        *text = text.replace("`None`", "`null`").replace("[`", "`").replace("`]", "`");
    }
    parts(value).into_iter().for_each(reword);
}

/// Turns the `allOf` of `#[serde(flatten)]` into the one object that serde writes.
fn flatten(schema: &mut Value, derived: &Value) {
    let Some(Value::Array(members)) = remove(schema, "allOf") else { return };
    let mut properties = Map::new();
    let mut required = Vec::new();
    for member in &members {
        let mut member = name(member).map_or(member, |name| &derived[name]).clone();
        flatten(&mut member, derived);
        properties.extend(member["properties"].as_object().cloned().unwrap_or_default());
        required.extend(member["required"].as_array().cloned().unwrap_or_default());
    }
    (schema["type"], schema["properties"], schema["required"]) = ("object".into(), properties.into(), required.into());
}

fn name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix(SCHEMAS)
}

/// Adds the names of the schemas that a value refers to, also through other schemas.
fn reach(value: &Value, schemas: &Map<String, Value>, found: &mut BTreeSet<String>) {
    if let Some(name) = name(value)
        && found.insert(name.to_owned())
        && let Some(schema) = schemas.get(name)
    {
        reach(schema, schemas, found);
    }
    let below = value.as_object().into_iter().flat_map(Map::values).chain(value.as_array().into_iter().flatten());
    below.for_each(|part| reach(part, schemas, found));
}

/// Requires each field that may be null, because serde writes `None`. A field that it skips has `nullable = false`.
fn as_written(schema: &mut Value) {
    schema.get_mut("oneOf").into_iter().flat_map(parts).for_each(as_written);
    // A struct without fields is an empty object, not one with any fields.
    if schema["type"] == "object" && schema["additionalProperties"].is_null() && schema["properties"].is_null() {
        schema["properties"] = json!({});
    }
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    let Some(fields) = schema.get_mut("properties").and_then(Value::as_object_mut) else { return };
    for (key, field) in fields {
        let has_null = |key: &str, null: Value| field[key].as_array().is_some_and(|all| all.contains(&null));
        let may_be_null = has_null("type", json!("null")) || has_null("oneOf", json!({"type": "null"}));
        if may_be_null && !required.iter().any(|known| known == key) {
            required.push(json!(key));
        }
        // The keys of a map are open, as every named value is.
        remove(field, "propertyNames");
    }
    schema["required"] = required.into();
}

/// Lets an enum have a variant that this release lacks. A generated client would refuse the whole reply otherwise.
fn leave_open(schema: &mut Value) {
    if let Some(Value::Array(values)) = remove(schema, "enum") {
        let known: Vec<String> = values.iter().filter_map(Value::as_str).map(|value| format!("`{value}`")).collect();
        let about = schema["description"].as_str().unwrap_or_default();
        schema["description"] = format!("{about}\n\nKnown values: {}.", known.join(", ")).trim_start().into();
        schema["x-extensible-enum"] = values.into();
    }
    if let Some(Value::Array(mut forms)) = remove(schema, "oneOf") {
        forms.iter_mut().for_each(leave_open);
        forms
            .push(json!({"type": "object", "additionalProperties": true, "description": "A form of another release."}));
        schema["anyOf"] = forms.into();
    }
}
