//! Imports between the modules of a package: none is circular, and none points to a higher layer.

use std::collections::{BTreeMap, BTreeSet};

use super::tree;

/// The modules of the engine, lowest layer first. Modules of one layer do not import each other.
const ENGINE: [&[&str]; 7] = [
    &["env", "input", "meter", "priority", "safe_default"],
    &["bursts", "clocks", "election", "tasks"],
    &["broker", "jetstream"],
    &["broadcast", "metrics"],
    &["store"],
    &["lease", "slots"],
    &["coordination"],
];

/// The imports `from → to` between the top modules of a package, each with one of its files. Unit tests may import anything.
fn imports(root: &str) -> BTreeMap<(String, String), String> {
    let mut found = BTreeMap::new();
    for file in tree::files(&[".rs"]) {
        let Some(path) = file.path.strip_prefix(root).and_then(|path| path.strip_prefix("/src/")) else { continue };
        let from = path.split('/').next().unwrap_or_default().trim_end_matches(".rs");
        if path.ends_with("tests.rs") || path.contains("/tests/") || ["lib", "main", "bin"].contains(&from) {
            continue;
        }
        let code = file.text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for rest in lines.flat_map(|line| line.split("crate::").skip(1)) {
            let to = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            if !to.is_empty() && to != from {
                found.entry((from.to_owned(), to.to_owned())).or_insert_with(|| file.path.clone());
            }
        }
    }
    found
}

/// Everything that a module reaches through imports.
fn reached<'a>(imports: &'a BTreeMap<(String, String), String>, from: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut left) = (BTreeSet::new(), vec![from]);
    while let Some(from) = left.pop() {
        let next = imports.keys().filter(|(importer, _)| importer == from).map(|(_, to)| to.as_str());
        left.extend(next.filter(|to| reached.insert(*to)));
    }
    reached
}

#[test]
fn engine_module_imports_only_lower_layers() {
    let imports = imports("engine");
    assert!(imports.len() > 20, "only {} imports were found", imports.len());
    let layer = |name: &str| ENGINE.iter().position(|modules| modules.contains(&name));
    for ((from, to), path) in &imports {
        let (Some(above), Some(below)) = (layer(from), layer(to)) else {
            panic!("{path} imports {to}: give {from} and {to} a layer in this file")
        };
        assert!(below < above, "{path}: {from} imports {to}, which is not in a lower layer");
    }
}

#[test]
fn module_imports_are_not_circular() {
    for package in ["coordproto", "engine", "engine/node", "loadgen", "benches"] {
        let imports = imports(package);
        let circular = imports.iter().filter(|((from, to), _)| reached(&imports, to).contains(from.as_str()));
        let circular: Vec<String> = circular.map(|((from, to), path)| format!("{from} → {to} in {path}")).collect();
        assert!(circular.is_empty(), "{package}: {} circular imports:\n{}", circular.len(), circular.join("\n"));
    }
}
