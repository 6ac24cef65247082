//! Compares the public items of a crate with those of its release.
//!
//! Uses [`crate::items`]. Tests: `tests.rs`.

use serde_json::Value;

use crate::items::{Items, members_at};

/// Returns how many signatures were compared, and what breaks a rule. Removes the tolerated members from `current`.
pub(crate) fn check(released: &Value, current: &mut Value, tolerated: &[&str]) -> (usize, Vec<String>) {
    let (old, new) = (Items::of(released), Items::of(current));
    let (mut compared, mut findings) = (0, Vec::new());
    for (path, item) in &new.by_path {
        // cargo-semver-checks reports the items that are gone.
        match old.by_path.get(path).map(|before| old.signature(before)) {
            Some(None) => {}
            Some(before) => {
                compared += 1;
                if before != new.signature(item) {
                    findings.push(format!("{path}: its types differ from the release; add a new item beside it"));
                }
            }
            None if new.is_exhaustive(item) && !is_released(item, &old, &new) => {
                findings.push(format!("{path}: a new public type needs #[non_exhaustive]"));
            }
            None => {}
        }
    }

    let mut hidden = Vec::new();
    let is_of_this_crate = |path: &&&str| path.split("::").next().is_some_and(|root| new.by_path.contains_key(root));
    for path in tolerated.iter().filter(is_of_this_crate) {
        match tolerate(path, &old, &new) {
            Ok(member) => hidden.push(member),
            Err(why) => findings.push(format!("{path}: cannot be tolerated: {why}")),
        }
    }
    for (list, id) in hidden {
        if let Some(Value::Array(ids)) = current.pointer_mut(&list) {
            ids.retain(|other| *other != id);
        }
    }
    (compared, findings)
}

/// Whether the release has this item under one of its paths.
fn is_released(item: &Value, old: &Items, new: &Items) -> bool {
    new.by_path.iter().any(|(path, other)| other["id"] == item["id"] && old.by_path.contains_key(path))
}

/// The list that has an added field or variant, as a JSON pointer, and the member's id.
fn tolerate(path: &str, old: &Items, new: &Items) -> Result<(String, Value), String> {
    let parent = path.rsplit_once("::").and_then(|(parent, _)| new.by_path.get(parent));
    let (Some(parent), Some(member)) = (parent, new.by_path.get(path)) else {
        return Err("the crate has no such field or variant".to_owned());
    };
    if old.by_path.contains_key(path) {
        return Err("the release has it already; delete the line".to_owned());
    }
    let Some(at) = members_at(parent).filter(|_| new.is_format(parent)) else {
        return Err("its type describes no file and no reply".to_owned());
    };
    match new.acceptor(parent) {
        Some(function) => Err(format!("{function} accepts its type")),
        None => Ok((format!("/index/{}{at}", parent["id"]), member["id"].clone())),
    }
}
