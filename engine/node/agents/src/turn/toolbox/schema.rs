//! Turns a tool's input schema into one that providers accept. Tests: in this file.
//!
//! One refused schema fails the whole request. A change only widens a schema: the server still checks the arguments.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

/// Keywords whose value is a list of schemas.
const BRANCHES: [&str; 3] = ["allOf", "anyOf", "oneOf"];

/// An object schema with `properties`, without alternatives at its top, and with `items` in each array.
pub(super) fn accepted(schema: &Map<String, Value>) -> Value {
    let mut top = schema.clone();
    let mut properties = top.get("properties").and_then(Value::as_object).cloned().unwrap_or_default();
    let mut offered = BTreeMap::<&String, Vec<&Value>>::new();
    let mut seen = BTreeSet::new();
    let of_branches = branches(schema).into_iter().filter_map(|branch| branch.get("properties")?.as_object());
    for (name, property) in of_branches.flatten() {
        if seen.insert((name, property.to_string())) {
            offered.entry(name).or_default().push(property);
        }
    }
    for (name, each) in offered {
        properties
            .entry(name)
            .or_insert_with(|| if let [one] = each[..] { one.clone() } else { json!({"anyOf": each}) });
    }
    top.retain(|keyword, value| {
        !value.is_null() && !BRANCHES.contains(&&**keyword) && !matches!(&**keyword, "$ref" | "enum" | "not")
    });
    top.insert("type".to_owned(), "object".into());
    top.insert("properties".to_owned(), properties.into());
    let mut top = Value::Object(top);
    add_items(&mut top);
    top
}

/// A schema and those that it consists of, through alternatives and local references. Each comes once.
fn branches(schema: &Map<String, Value>) -> Vec<&Map<String, Value>> {
    let mut all = vec![schema];
    let mut seen = BTreeSet::new();
    let mut next = 0;
    while let Some(&branch) = all.get(next) {
        let listed = BRANCHES.iter().filter_map(|keyword| branch.get(*keyword)?.as_array()).flatten();
        let named = branch.get("$ref").and_then(|reference| {
            let path = reference.as_str()?.strip_prefix("#/")?;
            let (first, rest) = path.split_at(path.find('/')?);
            schema.get(first)?.pointer(rest)
        });
        all.extend(
            listed.chain(named).filter_map(Value::as_object).filter(|part| seen.insert(std::ptr::from_ref(*part))),
        );
        next += 1;
    }
    all
}

fn add_items(schema: &mut Value) {
    let Value::Object(schema) = schema else { return };
    let is_array = |kind: &Value| kind == "array" || kind.as_array().is_some_and(|all| all.contains(&"array".into()));
    if schema.get("type").is_some_and(is_array) {
        schema.entry("items").or_insert_with(|| json!({}));
    }
    // Other keywords, such as `default`, hold data that only looks like a schema.
    for (keyword, value) in schema {
        match (&**keyword, value) {
            ("properties" | "$defs" | "definitions", Value::Object(named)) => named.values_mut().for_each(add_items),
            ("allOf" | "anyOf" | "oneOf" | "prefixItems", Value::Array(all)) => all.iter_mut().for_each(add_items),
            ("items" | "additionalProperties", one) => add_items(one),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(schema: &Value) -> Value {
        accepted(schema.as_object().unwrap())
    }

    #[test]
    fn schema_without_properties_gets_them() {
        for bare in [json!({}), json!({"type": "object"}), json!({"properties": null, "required": null})] {
            assert_eq!(of(&bare), json!({"type": "object", "properties": {}}), "{bare}");
        }
    }

    #[test]
    fn accepted_schema_stays_as_it_is() {
        let free = json!({"type": "object", "default": {"type": "array"}});
        let schema = json!({"type": "object", "properties": {"enum": free}, "required": ["enum"]});
        assert_eq!(of(&schema), schema);
    }

    #[test]
    fn array_without_items_gets_them_at_any_depth() {
        let with = |list: Value| json!({"type": "object", "properties": {"a": {"anyOf": [{"items": list}]}}});
        assert_eq!(
            of(&with(json!({"type": ["array", "null"]}))),
            with(json!({"type": ["array", "null"], "items": {}}))
        );
    }

    #[test]
    fn many_alternatives_do_not_deepen_the_schema() {
        let each: Vec<Value> = (0..20_000).map(|nth| json!({"const": nth})).collect();
        let branches: Vec<Value> = each.iter().map(|one| json!({"properties": {"by": one}})).collect();
        assert!(of(&json!({"oneOf": branches}))["properties"]["by"] == json!({"anyOf": each}));
    }

    #[test]
    fn references_at_the_top_give_their_properties_also_in_a_cycle() {
        let either = json!({"oneOf": [{"$ref": "#/$defs/Id"}, {"$ref": "#/$defs/Name"}, {"$ref": "#/$defs/Gone"}]});
        let name = json!({"properties": {"name": {}}, "allOf": [{"$ref": "#/$defs/Either"}]});
        let defs = json!({"Either": either, "Id": {"properties": {"id": {}}}, "Name": name});
        for mut schema in [either, json!({"$ref": "#/$defs/Either"})] {
            schema["$defs"] = defs.clone();
            assert_eq!(of(&schema), json!({"type": "object", "properties": {"id": {}, "name": {}}, "$defs": defs}));
        }
    }

    #[test]
    fn alternatives_at_the_top_become_properties() {
        let (by_id, by_name) = (json!({"by": {"const": "id"}, "id": {}}), json!({"by": {"const": "name"}}));
        let schema = json!({"oneOf": [{"properties": by_id, "required": ["id"]}, {"properties": by_name}]});
        let properties = json!({"by": {"anyOf": [{"const": "id"}, {"const": "name"}]}, "id": {}});
        assert_eq!(of(&schema), json!({"type": "object", "properties": properties}));
    }
}
