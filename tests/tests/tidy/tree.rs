//! The project's files, for the tests that check them.

use std::path::{Path, PathBuf};

/// Entries of the workspace root that are not sources: version control, build output, reports.
const NOT_OURS: [&str; 3] = [".git", "target", "reports"];

/// A file: its path from the workspace root, with `/`, and its text.
pub(crate) struct File {
    pub(crate) path: String,
    pub(crate) text: String,
}

/// The workspace root.
pub(crate) fn top() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package lies in the workspace").to_owned()
}

/// The entries of the workspace root, sorted.
pub(crate) fn entries() -> Vec<String> {
    let mut names: Vec<String> = names(&top()).into_iter().filter(|name| !NOT_OURS.contains(&name.as_str())).collect();
    names.sort();
    names
}

/// Every file whose name ends in one of `endings`, sorted by path.
pub(crate) fn files(endings: &[&str]) -> Vec<File> {
    let mut found = Vec::new();
    let mut left = entries();
    while let Some(path) = left.pop() {
        let whole = top().join(&path);
        if whole.is_dir() {
            // `tests/fuzz` is a workspace of its own, and may have its own build output. `dashboards` has npm's packages.
            let ours = names(&whole).into_iter().filter(|name| name != "target" && name != "node_modules");
            left.extend(ours.map(|name| format!("{path}/{name}")));
        } else if endings.iter().any(|ending| path.ends_with(ending)) {
            let text = std::fs::read_to_string(&whole).unwrap_or_else(|error| panic!("{path}: {error}"));
            found.push(File { path, text });
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(top().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("names are UTF-8")).collect()
}
