//! Turns JSON values, JSON Schemas and the OpenAPI description into facts about fields.
//!
//! A field is a path such as `nodes[].id`. `*` stands for a name that the user chooses.

use serde_json::Value;

/// Fields whose keys belong to the user's document.
const OPAQUE: [&str; 2] = ["document", "labels"];

/// The object whose keys are the ids of nodes.
const BY_NODE: &str = "inventory.nodes";

fn below(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// One value, or each value of a list.
fn each(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice).iter().filter(|value| !value.is_null())
}

/// The fields that a value has, and their types. A null has no type.
pub(crate) fn of_value(scope: &str, path: &str, value: &Value) -> Vec<String> {
    let typed = |kind: &str| vec![format!("{scope}: type of {path} is {kind}")];
    match value {
        Value::Null => Vec::new(),
        Value::Bool(_) => typed("boolean"),
        Value::Number(_) => typed("number"),
        Value::String(_) => typed("string"),
        Value::Array(items) => items.iter().flat_map(|item| of_value(scope, &format!("{path}[]"), item)).collect(),
        Value::Object(fields) => {
            let mut facts = Vec::new();
            for (key, field) in fields {
                let path = below(path, if path.ends_with(BY_NODE) { "*" } else { key });
                facts.push(format!("{scope}: field {path}"));
                if !OPAQUE.contains(&key.as_str()) {
                    facts.extend(of_value(scope, &path, field));
                }
            }
            facts
        }
    }
}

/// Reads a JSON Schema.
#[derive(Clone, Copy)]
pub(crate) struct Schema<'a> {
    pub(crate) scope: &'a str,
    /// What `$ref` points into.
    pub(crate) root: &'a Value,
    /// Whether users write the document. A required field is then a demand on them.
    pub(crate) is_input: bool,
}

impl Schema<'_> {
    pub(crate) fn facts(self, path: &str, schema: &Value) -> Vec<String> {
        let Schema { scope, root, is_input } = self;
        let mut facts = Vec::new();
        // The company document has facts of its own.
        if let Some(pointer) = schema["$ref"].as_str().filter(|pointer| !pointer.ends_with("/Company")) {
            facts.extend(self.facts(path, root.pointer(pointer.trim_start_matches('#')).unwrap()));
        }
        for part in ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| each(&schema[key])) {
            facts.extend(self.facts(path, part));
        }
        for kind in each(&schema["type"]).filter_map(Value::as_str) {
            let kind = if kind == "integer" { "number" } else { kind };
            if ["boolean", "number", "string"].contains(&kind) && !path.is_empty() {
                facts.push(format!("{scope}: type of {path} is {kind}"));
            }
        }
        facts.extend(each(&schema["enum"]).map(|value| format!("{scope}: {path} takes {value}")));
        for (key, field) in entries(&schema["properties"]) {
            facts.push(format!("{scope}: field {}", below(path, key)));
            facts.extend(self.facts(&below(path, key), field));
        }
        if is_input && schema["properties"].is_object() {
            // Each object is a scope of its own, so that a new object may have required fields.
            let object = format!("{scope} /{path}");
            let required = each(&schema["required"]).filter_map(Value::as_str);
            facts.extend(required.map(|key| format!("{object}: requires {key}")).chain([format!("{object}: object")]));
        }
        for (key, path) in [("items", format!("{path}[]")), ("additionalProperties", below(path, "*"))] {
            if schema[key].is_object() {
                facts.extend(self.facts(&path, &schema[key]));
            }
        }
        facts
    }
}

/// Every operation of the API, as `GET /health`.
pub(crate) fn operations(openapi: &Value) -> Vec<(String, &Value)> {
    let mut all = Vec::new();
    for (path, methods) in entries(&openapi["paths"]) {
        all.extend(
            entries(methods).map(|(method, operation)| (format!("{} {path}", method.to_uppercase()), operation)),
        );
    }
    all
}

/// The routes with their parameters, request bodies and statuses, and the named schemas of replies.
pub(crate) fn of_routes(openapi: &Value) -> Vec<String> {
    let mut facts = Vec::new();
    for (route, operation) in operations(openapi) {
        facts.push(format!("{route}: route"));
        for parameter in each(&operation["parameters"]).filter(|parameter| parameter["in"] == "query") {
            let name = parameter["name"].as_str().unwrap();
            facts.push(format!("{route}: parameter {name}"));
            facts.extend((parameter["required"] == true).then(|| format!("{route}: requires {name}")));
        }
        for (kind, body) in entries(&operation["requestBody"]["content"]) {
            let request = Schema { scope: &format!("{route} request"), root: openapi, is_input: true };
            facts.push(format!("{route}: accepts {kind}"));
            facts.extend(request.facts("", &body["schema"]));
        }
        facts.extend(entries(&operation["responses"]).map(|(status, _)| format!("{route}: status {status}")));
    }
    for (name, schema) in entries(&openapi["components"]["schemas"]).filter(|(name, _)| !name.starts_with("Company")) {
        facts.extend(Schema { scope: &format!("schema {name}"), root: openapi, is_input: false }.facts("", schema));
    }
    facts
}
