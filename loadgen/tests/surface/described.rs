//! Holds `/openapi.json` to what the node really sends, and to what generators of clients need.
//!
//! `tests/openapi` checks the same description with tools that others wrote.

use std::collections::{BTreeMap, BTreeSet};

use jsonschema::Validator;
use regex::Regex;
use serde_json::{Value, json};

use crate::node::Seen;
use crate::schema::{self, Schema};
use crate::tree;

const JSON: &str = "application/json";

/// The objects whose keys the user chooses.
const FREE: [&str; 5] = [
    "/components/schemas/CompanyIntegrationRegister/properties/body",
    "/components/schemas/CompanyPatch",
    "/components/schemas/CompanyProvider/properties/body",
    "/components/schemas/CompanyRole/properties/body",
    "/components/schemas/JsonSchema",
];

/// The values of any type: the fields of a company document.
const ANY: [&str; 2] =
    ["/components/schemas/FieldChange/properties/from", "/components/schemas/FieldChange/properties/to"];

/// The description without its room for other releases: a reply has only declared fields, values and forms.
pub(crate) struct Strict(Value);

impl Strict {
    pub(crate) fn new(openapi: &Value) -> Strict {
        let mut strict = openapi.clone();
        close(&mut strict["components"]["schemas"]);
        Strict(strict)
    }

    fn operation(&self, route: &str) -> &Value {
        let (method, path) = route.split_once(' ').unwrap();
        &self.0["paths"][path][method.to_lowercase()]
    }

    fn validator(&self, schema: &Value) -> Validator {
        assert!(schema.is_object(), "the description has no such schema");
        let whole = json!({"allOf": [schema], "components": self.0["components"]});
        jsonschema::options().should_validate_formats(true).build(&whole).unwrap()
    }

    /// Checks the status, the headers, the content type and both bodies of each exchange.
    pub(crate) fn exchanges<'a>(&self, all: impl IntoIterator<Item = (String, &'a Seen)>) {
        let mut validators = BTreeMap::new();
        let mut check = |what: &str, schema: &Value, value: &Value| {
            let validator = validators.entry(schema.to_string()).or_insert_with(|| self.validator(schema));
            assert_valid(what, validator, value);
        };
        for (route, Seen { request, body, status, headers, reply }) in all {
            let (operation, what) = (self.operation(&route), format!("{request} {status}"));
            let described = &operation["responses"][status.to_string()];
            assert!(described.is_object(), "{what}: the description lacks this status");
            for name in ["ETag", "Retry-After", "WWW-Authenticate", "Warning"] {
                let (header, is_sent) = (&described["headers"][name], headers.contains_key(name));
                assert!(if is_sent { header.is_object() } else { header["required"] != true }, "{what}: {name}");
            }
            let Some(kind) = headers.get("content-type").map(|kind| kind.to_str().unwrap()) else {
                assert!(described["content"].is_null(), "{what} has no body");
                continue;
            };
            assert!(described["content"][kind].is_object(), "{what}: the description lacks the type {kind}");
            if kind == JSON {
                check(&what, &described["content"][JSON]["schema"], reply);
            }
            if *status < 300 && (body.is_object() || body.is_array()) {
                check(request, &operation["requestBody"]["content"][JSON]["schema"], body);
            }
        }
    }

    /// Checks a part of a route's reply, at a path such as `nodes[].waits[]`.
    pub(crate) fn part(&self, route: &str, path: &str, value: &Value) {
        let mut schema = &self.operation(route)["responses"]["200"]["content"][JSON]["schema"];
        for step in path.split('.').filter(|step| !step.is_empty()) {
            let object = schema.get("oneOf").map_or(schema, |forms| &forms[0]);
            let object = object["$ref"].as_str().map_or(object, |to| self.0.pointer(&to[1..]).unwrap());
            schema = &object["properties"][step.trim_end_matches("[]")];
            if step.ends_with("[]") {
                schema = &schema["items"];
            }
        }
        assert_valid(&format!("{path} of {route}"), &self.validator(schema), value);
    }
}

fn assert_valid(what: &str, validator: &Validator, value: &Value) {
    let errors: Vec<String> =
        validator.iter_errors(value).map(|error| format!("{}: {error}", error.instance_path())).collect();
    assert!(errors.is_empty(), "{what} is outside its schema:\n{}", errors.join("\n"));
}

fn close(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(close),
        Value::Object(keys) => {
            keys.values_mut().for_each(close);
            if keys.contains_key("properties") {
                keys.entry("additionalProperties").or_insert(Value::Bool(false));
            }
            if let Some(values) = keys.remove("x-extensible-enum") {
                keys.insert("enum".to_owned(), values);
            }
            if let Some(Value::Array(forms)) = keys.get_mut("anyOf") {
                forms.retain(|form| form["additionalProperties"] != true);
            }
        }
        _ => {}
    }
}

/// Every schema of the description and every schema inside one, by its place.
fn schemas(openapi: &Value) -> BTreeMap<String, &Value> {
    let (mut found, mut left) = (BTreeMap::new(), vec![(String::new(), openapi)]);
    while let Some((place, value)) = left.pop() {
        let mut steps = place.rsplit('/');
        let (key, above) = (steps.next().unwrap(), steps.next().unwrap_or_default());
        let is_schema = ["schema", "items"].contains(&key) || ["schemas", "properties", "oneOf"].contains(&above);
        if is_schema && value.is_object() {
            found.insert(place.clone(), value);
        }
        let fields = value.as_object().into_iter().flatten();
        left.extend(fields.map(|(key, part)| (format!("{place}/{}", key.replace('/', "~1")), part)));
        let items = value.as_array().into_iter().flatten().enumerate();
        left.extend(items.map(|(nth, part)| (format!("{place}/{nth}"), part)));
    }
    found
}

/// What the description must have, beside agreeing with the replies.
pub(crate) fn check(openapi: &Value) {
    assert_eq!(openapi["info"]["version"], env!("CARGO_PKG_VERSION"));
    no_schema_is_bare(openapi);
    operations_have_names_and_refusals(openapi);
    replies_are_as_serde_writes_them(openapi);
    company_has_the_fields_of_its_json_schema(openapi);
}

fn no_schema_is_bare(openapi: &Value) {
    let all = schemas(openapi);
    let places = |holds: fn(&Value) -> bool| -> Vec<&str> {
        all.iter().filter(|(_, schema)| holds(schema)).map(|(place, _)| place.as_str()).collect()
    };
    let is_bare = |schema: &Value| {
        let is_object = schema["type"] == "object" || schema["type"][0] == "object";
        is_object && schema["properties"].is_null() && !schema["additionalProperties"].is_object()
    };
    assert_eq!(places(is_bare), FREE);
    assert_eq!(places(|schema| ["type", "$ref", "oneOf", "anyOf"].iter().all(|key| schema[key].is_null())), ANY);
    let text = openapi.to_string();
    for found in Regex::new(r##""\$ref":"#([^"]+)""##).unwrap().captures_iter(&text) {
        assert!(openapi.pointer(&found[1]).is_some(), "{} does not exist", &found[1]);
    }
}

fn operations_have_names_and_refusals(openapi: &Value) {
    let tags: Vec<&Value> = openapi["tags"].as_array().unwrap().iter().map(|tag| &tag["name"]).collect();
    let mut ids = BTreeSet::new();
    for (route, operation) in schema::operations(openapi) {
        // Without a name of its own, an operation gets that of its function, such as `show`.
        let id = operation["operationId"].as_str().unwrap();
        assert!(id.contains('_') && ids.insert(id), "{route} needs an `operation_id` such as `list_events`, not {id}");
        assert!(tags.contains(&&operation["tags"][0]), "{route} needs one of the tags {tags:?}");
    }
    let statuses = |path: &str, method: &str| {
        let all = openapi["paths"][path][method]["responses"].as_object().unwrap();
        all.keys().map(String::as_str).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(statuses("/health", "get"), "200 401 408 500 503");
    assert_eq!(statuses("/seats/{handle}/pause", "post"), "200 400 401 403 404 408 409 413 415 422 500 503");
    let parameters = openapi["paths"]["/config"]["put"]["parameters"].as_array().unwrap();
    let headers: Vec<&Value> = parameters.iter().filter(|one| one["in"] == "header").map(|one| &one["name"]).collect();
    assert_eq!(headers, ["X-Summary", "If-Match", "If-None-Match"]);
}

/// A client reads a reply of a later release, and the strict form notices each difference.
fn replies_are_as_serde_writes_them(openapi: &Value) {
    let (open, strict) = (Strict(openapi.clone()), Strict::new(openapi));
    let accepted = |name: &str, value: Value| {
        let schema = json!({"$ref": format!("#/components/schemas/{name}")});
        (open.validator(&schema).is_valid(&value), strict.validator(&schema).is_valid(&value))
    };
    let (known, later, wrong) = ((true, true), (true, false), (false, false));
    assert_eq!(accepted("NodeProgress", json!({"node": "n1", "applied": null, "error": null})), known);
    assert_eq!(accepted("NodeProgress", json!({"node": "n1", "applied": null, "error": null, "new": 1})), later);
    assert_eq!(accepted("NodeProgress", json!({"node": "n1", "applied": null})), wrong);
    assert_eq!(accepted("Readiness", json!({"ready": true})), known);
    assert_eq!(accepted("Readiness", json!({"ready": true, "reason": null})), wrong);
    assert_eq!(accepted("Message", json!({"text": "a request may leave its id out"})), known);
    assert_eq!(accepted("Posture", json!("shed")), known);
    assert_eq!(accepted("Posture", json!("new")), later);
    assert_eq!(accepted("NextStep", json!({"step": "poll", "after": 1.5})), known);
    assert_eq!(accepted("NextStep", json!({"step": "new"})), later);
    assert_eq!(accepted("Problem", json!({"node": "n1", "verdict": {"faults": ["a"]}})), known);
}

fn company_has_the_fields_of_its_json_schema(openapi: &Value) {
    let facts = |root: &Value, schema: &Value| {
        let all = Schema { scope: "", root, is_input: true }.facts("", schema).into_iter();
        // The description names the type of an enum too.
        let added = |fact: &String| fact.contains("_summary") || fact.ends_with("scheme is string");
        all.filter(|fact| !added(fact)).collect::<BTreeSet<String>>()
    };
    let served = nodeproto::company::schema();
    assert_eq!(facts(openapi, &openapi["components"]["schemas"]["Company"]), facts(&served, &served));
}

/// Of two types with one name, the description would silently keep one.
#[test]
fn two_types_never_share_a_schema_name() {
    let derive = Regex::new(r"(?s)derive\([^)]*ToSchema[^)]*\)(.*?)\b(?:struct|enum) (\w+)").unwrap();
    let (renamed, by_hand) = (Regex::new(r"\bas = (\w+)").unwrap(), Regex::new(r"impl ToSchema for (\w+)").unwrap());
    let mut files = BTreeMap::<String, Vec<String>>::new();
    for file in tree::files(&[".rs"]).into_iter().filter(|file| file.path.contains("/src/")) {
        let derived = derive
            .captures_iter(&file.text)
            .map(|found| renamed.captures(&found[1]).map_or_else(|| found[2].to_owned(), |name| name[1].to_owned()));
        for name in derived.chain(by_hand.captures_iter(&file.text).map(|found| found[1].to_owned())) {
            files.entry(name).or_default().push(file.path.clone());
        }
    }
    assert!(["Rows", "Events", "FaultKind", "Company"].iter().all(|name| files.contains_key(*name)), "{files:?}");
    // The parts of the company document get their names from their keys.
    files.retain(|name, files| files.len() > 1 || name.starts_with("Company") && name != "Company");
    assert!(files.is_empty(), "give these another name with `#[schema(as = …)]`: {files:?}");
}
