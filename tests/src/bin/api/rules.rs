//! Compares the public items of a crate with those of its release.
//!
//! Uses [`crate::items`]. Tests: `tests.rs`.

use serde_json::Value;

use crate::items::{Items, members_at};

pub(crate) struct Checked {
    /// How many signatures both builds have.
    pub(crate) compared: usize,
    pub(crate) findings: Vec<String>,
    /// The current crate as cargo-semver-checks gets it.
    pub(crate) without_tolerated: Value,
}

/// `all` are the current libraries, whose functions may accept a type of this one.
pub(crate) fn check(released: &Value, current: &Value, all: &[Value], tolerated: &[&str]) -> Checked {
    let (old, new) = (Items::of(released), Items::of(current));
    let (mut compared, mut findings) = (0, Vec::new());
    for (path, item) in &old.by_path {
        let Some(now) = new.by_path.get(path) else {
            findings.push(format!("{path}: it is gone"));
            continue;
        };
        let kept = new.signatures(now);
        for signature in old.signatures(item) {
            compared += 1;
            if !kept.contains(&signature) {
                let what = signature["trait"]["name"].as_str().map(|name| format!(" in its implementation of {name}"));
                findings.push(format!("{path}: its types differ from the release{}", what.unwrap_or_default()));
            }
        }
    }
    let is_released = |item: &Value| {
        new.by_path.iter().any(|(path, other)| other["id"] == item["id"] && old.by_path.contains_key(path))
    };
    let exhaustive = new.by_path.iter().filter(|(_, item)| new.is_exhaustive(item) && !is_released(item));
    findings.extend(exhaustive.map(|(path, _)| format!("{path}: a new public type needs #[non_exhaustive]")));

    let mut without_tolerated = current.clone();
    let is_of_this_crate = |path: &&&str| path.split("::").next().is_some_and(|root| new.by_path.contains_key(root));
    for path in tolerated.iter().filter(is_of_this_crate) {
        match tolerate(path, &old, &new, all) {
            Ok((list, id)) => {
                let ids = without_tolerated.pointer_mut(&list).and_then(Value::as_array_mut);
                ids.into_iter().for_each(|ids| ids.retain(|other| other != id));
            }
            Err(why) => findings.push(format!("{path}: cannot be tolerated: {why}")),
        }
    }
    Checked { compared, findings, without_tolerated }
}

/// The list that has an added field or variant, as a JSON pointer, and the member's id.
fn tolerate<'a>(path: &str, old: &Items, new: &Items<'a>, all: &[Value]) -> Result<(String, &'a Value), String> {
    let mut above = path.rmatch_indices("::").filter_map(|(end, _)| new.by_path.get(&path[..end]));
    let (Some(parent), Some(member)) = (above.next(), new.by_path.get(path)) else {
        return Err("the crate has no such field or variant".to_owned());
    };
    if old.by_path.contains_key(path) {
        return Err("the release has it already; delete the line".to_owned());
    }
    let of_type = above.next().filter(|_| parent["inner"]["variant"].is_object()).unwrap_or(parent);
    let traits = new.traits(of_type);
    let is_format = traits.iter().any(|name| name.ends_with("::Serialize") || name.ends_with("::Deserialize"));
    let Some(at) = members_at(parent).filter(|_| is_format) else {
        return Err("its type describes no file and no reply".to_owned());
    };
    // A generic function accepts every type that has the trait of its bound.
    if let Some(own) = traits.iter().find(|name| new.is_own(name)) {
        return Err(format!("the functions of {own} accept its type"));
    }
    let definition = new.definition(&of_type["id"]);
    match all.iter().find_map(|library| Items::of(library).acceptor(definition)) {
        Some(function) => Err(format!("{function} accepts its type")),
        None => Ok((format!("/index/{}{at}", parent["id"]), &member["id"])),
    }
}
