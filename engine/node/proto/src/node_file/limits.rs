//! The limits of a node file. Labels and the ids of keys travel in the node's presence, and each request meets every token.
//!
//! Tests: `node_file/tests.rs`.

use super::NodeFile;
use crate::company::problem::{At, Problem};

/// The most labels of a node.
pub(super) const LABELS_MAX: usize = 256;
/// The longest value of a label, in bytes.
pub(super) const LABEL_BYTES_MAX: usize = 1_024;
/// The most entries of `node.roles`, `stream.urls`, `secrets.keys` and `api.auth.tokens`, each.
pub(super) const ENTRIES_MAX: usize = 1_000;
/// The longest id of a token, in bytes. Every change that the token writes carries it.
pub(super) const AUTHOR_BYTES_MAX: usize = 1_024;

/// Adds each limit that the file exceeds.
pub(super) fn check(file: &NodeFile, problems: &mut Vec<Problem>) {
    let mut limit = |path: &dyn Fn() -> String, found: usize, most: usize, unit: &str| {
        if found > most {
            problems.push(Problem { path: path(), rule: format!("at most {most} {unit}, and it has {found}") });
        }
    };
    for (path, found, most) in [
        ("node.labels", file.node.labels.len(), LABELS_MAX),
        ("node.roles", file.node.roles.len(), ENTRIES_MAX),
        ("stream.urls", file.stream.urls.len(), ENTRIES_MAX),
        ("secrets.keys", file.secrets.keys.len(), ENTRIES_MAX),
        ("api.auth.tokens", file.api.auth.tokens.len(), ENTRIES_MAX),
    ] {
        limit(&|| path.to_owned(), found, most, "entries");
    }
    for (name, value) in &file.node.labels {
        limit(&|| At::Root.key("node").key("labels").key(name).to_string(), value.len(), LABEL_BYTES_MAX, "bytes");
    }
    for (index, token) in file.api.auth.tokens.iter().enumerate() {
        limit(&|| format!("api.auth.tokens[{index}].id"), token.id.len(), AUTHOR_BYTES_MAX, "bytes");
    }
}
