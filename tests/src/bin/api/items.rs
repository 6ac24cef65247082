//! Reads rustdoc's JSON: the items that a program can name, and their signatures.
//!
//! Tests: `tests.rs`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The crates whose types the other libraries use.
const OWN: [&str; 3] = ["coordproto", "engine", "crewlet"];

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
        let own = self.all(members_at(item).and_then(|at| item.pointer(at)).unwrap_or_else(|| &inner["items"]));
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

    /// What a caller depends on: the item's own types, and each implementation that is written for it.
    pub(crate) fn signatures(&self, item: &Value) -> Vec<Value> {
        let mut written = Vec::from_iter(own_types(item));
        for block in self.implementations(item) {
            let members = self.all(&block["items"]).into_iter();
            let (of, generics) = (&block["trait"], &block["generics"]);
            if of.is_null() {
                let methods = members.filter(|member| is_public(member));
                written.extend(methods.map(|method| json!([name(method), block["for"], generics])));
            } else {
                let types = members.filter_map(|member| member["inner"]["assoc_type"].get("type"));
                written.push(
                    json!({"trait": of, "for": block["for"], "generics": generics, "types": Vec::from_iter(types)}),
                );
            }
        }
        written.iter().map(|written| self.with_names(written)).collect()
    }

    /// Without those that the compiler adds, and those of traits or for types that a program cannot name.
    fn implementations(&self, item: &Value) -> impl Iterator<Item = &'a Value> {
        let blocks = self.all(&kind(item).1["impls"]).into_iter().map(|block| &block["inner"]["impl"]);
        blocks.filter(|block| {
            let named = [&block["trait"]["id"], &block["for"]["resolved_path"]["id"]].map(|id| self.get(id));
            let can_be_named = named.iter().all(|item| item.is_null() || is_public(item));
            block["is_synthetic"] == false && block["blanket_impl"].is_null() && can_be_named
        })
    }

    /// The names of the traits that are implemented for this type.
    pub(crate) fn traits(&self, item: &Value) -> Vec<String> {
        let ids = self.implementations(item).filter_map(|block| block["trait"].get("id"));
        ids.map(|id| self.name_of(id)).collect()
    }

    /// The path of a definition. In our own crates only the crate and the name count, because a type may move to another file.
    pub(crate) fn name_of(&self, id: &Value) -> String {
        let path = self.doc["paths"][id.to_string()]["path"].as_array().into_iter().flatten();
        match path.filter_map(Value::as_str).collect::<Vec<&str>>().as_slice() {
            [root, .., name] if self.is_own(root) => format!("{root}::{name}"),
            path => path.join("::"),
        }
    }

    pub(crate) fn is_own(&self, path: &str) -> bool {
        let root = path.split("::").next().unwrap_or_default();
        OWN.contains(&root) || root == name(self.get(&self.doc["root"]))
    }

    /// Replaces ids, which differ between two builds.
    fn with_names(&self, written: &Value) -> Value {
        match written {
            Value::Array(values) => values.iter().map(|value| self.with_names(value)).collect(),
            Value::Object(fields) if fields.contains_key("id") => {
                json!({"name": self.name_of(&written["id"]), "args": self.with_names(&written["args"])})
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

    /// The whole path of a definition. It tells two types of one name apart, within one build.
    pub(crate) fn definition(&self, id: &Value) -> &'a Value {
        &self.doc["paths"][id.to_string()]["path"]
    }

    fn mentions(&self, written: &Value, definition: &Value) -> bool {
        match written {
            Value::Array(values) => values.iter().any(|value| self.mentions(value, definition)),
            Value::Object(fields) if fields.get("id").is_some_and(|id| self.definition(id) == definition) => true,
            Value::Object(fields) => fields.values().any(|value| self.mentions(value, definition)),
            _ => false,
        }
    }

    /// A public function that has the type of this definition in an argument other than `self`.
    pub(crate) fn acceptor(&self, definition: &Value) -> Option<String> {
        let mentions = |(argument, of): (&Value, &Value)| argument != "self" && self.mentions(of, definition);
        self.by_path.iter().find(|(_, function)| arguments(function).any(mentions)).map(|(path, _)| path.clone())
    }
}

/// `None` for an item without any types of its own, such as a module.
fn own_types(item: &Value) -> Option<Value> {
    match kind(item) {
        ("function", inner) => Some(json!({
            "arguments": arguments(item).map(|(_, of)| of).collect::<Vec<&Value>>(),
            "result": inner["sig"]["output"],
            "generics": inner["generics"],
            "async": inner["header"]["is_async"],
        })),
        ("constant" | "static" | "type_alias" | "assoc_const", inner) => Some(inner["type"].clone()),
        ("struct" | "enum" | "trait" | "assoc_type", inner) => Some(json!([inner["generics"], inner["bounds"]])),
        ("struct_field", inner) => Some(inner.clone()),
        _ => None,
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
