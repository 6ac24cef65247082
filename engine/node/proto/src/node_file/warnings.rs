//! The settings of a node file that have no effect, or another one than they seem to have.
//!
//! A node runs with each of them, so none is refused. Tests: `node_file/tests.rs`.

use coordproto::lease::SOUND_TTL_MIN;
use serde_json::Value;

use super::prepare::{Written, below_home};
use crate::company::problem::{At, Problem};
use crate::company::shape::is_note;

/// What is doubtful in one text.
pub(super) fn of_text(&Written { key, text, is_path }: &Written<'_>) -> Option<&'static str> {
    let begins_name = |text: &str| text.starts_with(|first: char| first.is_ascii_uppercase());
    let has_bare_variable = match is_path {
        true => text.split('$').skip(1).any(begins_name) || text.strip_prefix('%').is_some_and(begins_name),
        false => text.strip_prefix('$').is_some_and(begins_name),
    };
    if has_bare_variable {
        Some("taken as written; a variable has the form ${NAME}")
    } else if is_path && text.starts_with('~') && below_home(text).is_none() {
        Some("taken as written; only ~/ stands for the user's directory")
    } else if text.trim() != text && key != "logging.level" {
        Some("the space or line end at its start or end is a part of the value; remove it")
    } else {
        None
    }
}

/// What is doubtful between the keys of a prepared file.
pub(super) fn between_keys(file: &Value) -> Vec<Problem> {
    let at = |path: &str| file.pointer(&format!("/{}", path.replace('.', "/")));
    let mut warnings = notes(file);
    let mut warn = |paths: &[&str], rule: &str| {
        let present = paths.iter().filter(|path| at(path).is_some());
        warnings.extend(present.map(|path| Problem { path: (*path).to_owned(), rule: rule.to_owned() }));
    };
    match at("stream.type").and_then(Value::as_str) {
        Some("nats") => warn(&["stream.store_dir"], "no effect with stream.type nats: that broker keeps the records"),
        Some("memory") => {
            warn(&["stream.store_dir", "stream.replicas"], "no effect with stream.type memory, which keeps nothing");
        }
        _ => {}
    }
    let may_elect = at("stream.cluster").is_some() || at("stream.type").is_some_and(|kind| kind == "nats");
    let ttl = "coordination.lease_ttl_seconds";
    let least = SOUND_TTL_MIN.as_secs();
    if may_elect && at(ttl).and_then(Value::as_u64).is_some_and(|seconds| seconds < least) {
        warn(&[ttl], &format!("below {least}, an election among the brokers can end the leases of healthy nodes"));
    }
    let host = at("api.host").and_then(Value::as_str).unwrap_or_default();
    if at("api.port").and_then(Value::as_u64) == Some(0) {
        warn(&["api.host", "api.auth", "api.tls"], "no effect, because api.port = 0 switches the API off");
    } else if host.contains(['/', '[']) || host.matches(':').count() == 1 {
        warn(&["api.host"], "a name or an IP address, without scheme, brackets and port");
    }
    for (path, rule) in [
        ("node.roles", "an empty list: the node holds no seats and verifies no webhooks; omit the key for all roles"),
        ("api.auth.tokens", "an empty list: the node makes a token for itself; api.port = 0 switches the API off"),
    ] {
        if at(path).and_then(Value::as_array).is_some_and(Vec::is_empty) {
            warn(&[path], rule);
        }
    }
    warnings
}

/// An `x-` key is a note only beside known fields. Among names, it is one more name.
fn notes(file: &Value) -> Vec<Problem> {
    let node = At::Root.key("node");
    let stream = At::Root.key("stream");
    let cluster = stream.key("cluster");
    let places = [
        (&file["node"]["labels"], node.key("labels"), "label"),
        (&file["stream"]["cluster"]["peers"], cluster.key("peers"), "member"),
    ];
    let mut warnings = Vec::new();
    for (names, at, what) in places {
        let rule = format!("this is a {what}; notes and templates belong under an x- key at the top of the file");
        let notes = names.as_object().into_iter().flat_map(|names| names.keys()).filter(|name| is_note(name));
        warnings.extend(notes.map(|name| at.key(name).problem(&*rule)));
    }
    warnings
}
