//! Reads rustdoc's JSON: the items that a program can name, and their signatures.
//!
//! Tests: `tests.rs`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The public items of one crate.
pub(crate) struct Items<'a> {
    doc: &'a Value,
    /// An item with several paths has an entry for each. Fields, variants and methods follow their type, as in `a::Type::field`.
    pub(crate) by_path: BTreeMap<String, &'a Value>,
}

impl<'a> Items<'a> {
    pub(crate) fn of(doc: &'a Value) -> Items<'a> {
        let mut items = Items { doc, by_path: BTreeMap::new() };
        let root = items.get(&doc["root"]);
        items.add(name(root).to_owned(), root);
        items
    }

    /// Null for an item of another crate.
    fn get(&self, id: &Value) -> &'a Value {
        &self.doc["index"][id.to_string()]
    }

    fn all(&self, ids: &Value) -> Vec<&'a Value> {
        ids.as_array().into_iter().flatten().map(|id| self.get(id)).collect()
    }

    fn add(&mut self, path: String, item: &'a Value) {
        self.add_members(&path, item);
        self.by_path.insert(path, item);
    }

    fn add_members(&mut self, path: &str, item: &'a Value) {
        let (kind, inner) = kind(item);
        let blocks = self.all(&inner["impls"]).into_iter().map(|block| &block["inner"]["impl"]);
        let inherent = blocks.filter(|block| block["trait"].is_null());
        let mut members: Vec<&Value> = inherent.flat_map(|block| self.all(&block["items"])).collect();
        members.retain(|member| is_public(member));
        let own = self.all(members_at(item).and_then(|at| item.pointer(at)).unwrap_or(&inner["items"]));
        // The members of the other kinds are as public as their parent.
        members.extend(own.into_iter().filter(|member| !matches!(kind, "module" | "struct") || is_public(member)));
        for member in members {
            match member["inner"].get("use") {
                Some(import) if import["is_glob"] == true => self.add_members(path, self.get(&import["id"])),
                Some(import) => self.add(format!("{path}::{}", name(import)), self.get(&import["id"])),
                None => self.add(format!("{path}::{}", name(member)), member),
            }
        }
    }

    /// The types that a caller depends on. `None` for an item without any, such as a module.
    pub(crate) fn signature(&self, item: &Value) -> Option<Value> {
        let written = match kind(item) {
            ("function", inner) => json!({
                "arguments": arguments(item).map(|(_, of)| of).collect::<Vec<&Value>>(),
                "result": inner["sig"]["output"],
                "generics": inner["generics"],
                "async": inner["header"]["is_async"],
            }),
            ("constant" | "static" | "type_alias" | "assoc_const", inner) => inner["type"].clone(),
            ("struct_field", inner) => inner.clone(),
            _ => return None,
        };
        Some(self.with_names(&written))
    }

    /// Ids differ between two builds, and a type may move between private modules. Its own name stays.
    fn with_names(&self, written: &Value) -> Value {
        match written {
            Value::Array(values) => values.iter().map(|value| self.with_names(value)).collect(),
            Value::Object(fields) if fields.contains_key("id") => {
                let path = self.doc["paths"][written["id"].to_string()]["path"].as_array();
                let name = path.and_then(|path| path.last()).unwrap_or(&written["path"]);
                json!({"name": name, "args": self.with_names(&written["args"])})
            }
            Value::Object(fields) => fields.iter().map(|(key, value)| (key.clone(), self.with_names(value))).collect(),
            other => other.clone(),
        }
    }

    /// Whether a program can match all variants of this type, or build it from its fields.
    pub(crate) fn is_exhaustive(&self, item: &Value) -> bool {
        let is_marked = item["attrs"].as_array().is_some_and(|attrs| attrs.contains(&json!("non_exhaustive")));
        let fields = members_at(item).and_then(|at| item.pointer(at)).map(|ids| self.all(ids));
        match kind(item).0 {
            "enum" => !is_marked,
            "struct" => !is_marked && fields.into_iter().flatten().all(is_public),
            _ => false,
        }
    }

    /// Whether serde reads or writes this type.
    pub(crate) fn is_format(&self, item: &Value) -> bool {
        let mut traits = self.all(&kind(item).1["impls"]).into_iter().map(|block| &block["inner"]["impl"]["trait"]);
        traits.any(|of| matches!(self.with_names(of)["name"].as_str(), Some("Serialize" | "Deserialize")))
    }

    /// A public function that has this type in an argument other than `self`.
    pub(crate) fn acceptor(&self, item: &Value) -> Option<&str> {
        let accepts = |function| arguments(function).any(|(name, of)| name != "self" && mentions(of, &item["id"]));
        self.by_path.iter().find(|(_, function)| accepts(function)).map(|(path, _)| path.as_str())
    }
}

/// Where an item lists its fields or variants, as a JSON pointer.
pub(crate) fn members_at(item: &Value) -> Option<&'static str> {
    let places = [
        "/inner/enum/variants",
        "/inner/struct/kind/plain/fields",
        "/inner/struct/kind/tuple",
        "/inner/variant/kind/struct/fields",
        "/inner/variant/kind/tuple",
    ];
    places.into_iter().find(|at| item.pointer(at).is_some())
}

fn kind(item: &Value) -> (&str, &Value) {
    let only = item["inner"].as_object().and_then(|inner| inner.iter().next());
    only.map_or(("", &Value::Null), |(kind, inner)| (kind, inner))
}

fn name(item: &Value) -> &str {
    item["name"].as_str().unwrap_or_default()
}

fn is_public(item: &Value) -> bool {
    item["visibility"] == "public"
}

/// The name and the type of each argument of a function.
fn arguments(item: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    item["inner"]["function"]["sig"]["inputs"].as_array().into_iter().flatten().map(|input| (&input[0], &input[1]))
}

fn mentions(written: &Value, id: &Value) -> bool {
    match written {
        Value::Array(values) => values.iter().any(|value| mentions(value, id)),
        Value::Object(fields) => fields.get("id") == Some(id) || fields.values().any(|value| mentions(value, id)),
        _ => false,
    }
}
