//! Project rules that the compiler does not check.

mod inputs;
mod layers;
pub(crate) mod tree;
mod words;

const LINES_MAX: usize = 1000;

/// Every entry of the workspace root.
const TOP: [&str; 18] = [
    ".cargo",
    ".ci",
    ".gitignore",
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "benches",
    "clippy.toml",
    "coordproto",
    "dashboards",
    "docs",
    "engine",
    "loadgen",
    "rust-toolchain.toml",
    "rustfmt.toml",
    "tests",
];

/// Calls that reduce an answer with three values to one with two.
const COLLAPSES: [&str; 4] = ["unwrap_or(false)", "unwrap_or(true)", ".is_ok()", ".ok()"];

/// Allowed uses: the file, the line, and why no answer is lost.
const ALLOWED: [(&str, &str, &str); 5] = [
    ("engine/src/lease/group.rs", "Resource::from_key(key).ok()", "a key that names no resource is nobody's lease"),
    ("engine/src/lease/group.rs", "resource_at(key).ok()", "the same"),
    ("engine/src/store/nats.rs", "Key::parse(", "a key that does not decode is nobody's record"),
    ("coordproto/src/listing.rs", "Key::parse(", "the same"),
    ("engine/src/slots/cooldowns.rs", "CooldownRecord::decode(", "a row that cannot be read benches nobody, by rule"),
];

/// Cargo allows one version of each compatible series, so an exact pin keeps a user with another one from adding a library.
#[test]
fn libraries_accept_compatible_versions_of_their_dependencies() {
    let workspace = tree::read("Cargo.toml");
    let libraries = tree::read("engine/Cargo.toml") + &tree::read("coordproto/Cargo.toml");
    let pinned = workspace.lines().filter(|line| line.contains("\"=") && !line.contains("path = "));
    for name in pinned.filter_map(|line| line.split(' ').next()) {
        assert!(!libraries.lines().any(|line| line.split(['.', ' ']).next() == Some(name)), "{name} is pinned");
    }
    assert!(!libraries.contains("\"="));
}

/// A program with one lock compiles no company, agent or node's broker.
#[test]
fn libraries_depend_on_no_crate_of_the_node() {
    for library in ["coordproto", "engine"] {
        let manifest = tree::read(&format!("{library}/Cargo.toml"));
        let of_node = |line: &&str| ["crewlet", "nodeproto", "mcp-client"].iter().any(|name| line.starts_with(name));
        assert_eq!(manifest.lines().find(of_node), None, "{library}");
    }
}

/// `.ci/planted` runs rarely, and a rewrite of the code must not wait for it to notice.
#[test]
fn planted_bugs_name_text_that_exists() {
    for row in tree::read("tests/planted.txt").lines().filter(|row| !row.starts_with('#')) {
        let [bug, _, path, text, _] = row.split(" § ").collect::<Vec<_>>()[..] else { panic!("five columns: {row}") };
        assert!(tree::read(path).contains(text), "{bug}: {path} lacks {text}");
    }
}

/// A longer file is hard to read and should be split.
#[test]
fn no_file_is_too_long() {
    for file in tree::files(&[".rs"]) {
        let lines = file.text.lines().count();
        assert!(lines <= LINES_MAX, "{}: {lines} lines, at most {LINES_MAX}", file.path);
    }
}

/// A new entry in the workspace root needs a decision.
#[test]
fn the_top_is_as_it_was_decided() {
    assert_eq!(tree::entries(), TOP);
}

/// Answers of the store and the leases have three values. No code there may reduce them to two.
#[test]
fn no_unknown_is_collapsed() {
    let judged = |path: &str| {
        path.starts_with("engine/src/lease/")
            || path.starts_with("engine/src/store/")
            || path.starts_with("engine/src/slots/")
            || path.starts_with("engine/node/state/src/slots/")
            || path == "coordproto/src/lease.rs"
            || path == "coordproto/src/listing.rs"
    };
    let mut used = [false; ALLOWED.len()];
    let tested = |path: &str| path.ends_with("/tests.rs");
    for file in tree::files(&[".rs"]).into_iter().filter(|file| judged(&file.path) && !tested(&file.path)) {
        let code = file.text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        for (number, line) in code.lines().enumerate() {
            if !COLLAPSES.iter().any(|collapse| line.contains(collapse)) || line.trim_start().starts_with("//") {
                continue;
            }
            let allowed = ALLOWED.iter().position(|(path, part, _)| file.path == *path && line.contains(part));
            match allowed {
                Some(entry) => used[entry] = true,
                None => panic!("{}:{}: an answer may be lost here: {}", file.path, number + 1, line.trim()),
            }
        }
    }
    for ((path, part, _), used) in ALLOWED.into_iter().zip(used) {
        assert!(used, "nothing in {path} needs the exception for {part:?} any more");
    }
}
