//! Imports between the modules of a package: none is circular, and none points to a higher layer.

use std::collections::{BTreeMap, BTreeSet};

use super::tree;

/// The modules of the engine, lowest layer first. Modules of one layer do not import each other.
const ENGINE: [&[&str]; 10] = [
    &["input", "meter", "priority", "safe_default", "shared_check"],
    &["tasks"],
    &["runtime"],
    &["env"],
    &["backoff", "bursts", "clocks", "distance", "failover"],
    &["broker", "jetstream"],
    &["broadcast", "metrics"],
    &["store"],
    &["lease", "sim", "slots"],
    &["coordination"],
];

/// The same for the crates of the node, as each `lib.rs` shows them. The compiler keeps the order between those crates.
const NODE: [&[&str]; 8] =
    [&["api_error"], &["client"], &["control"], &["duties"], &["http"], &["config"], &["run"], &["cli"]];
const NODE_STATE: [&[&str]; 5] =
    [&["support"], &["applied", "database", "slots"], &["fleet_store", "stage"], &["mail", "observe"], &["seal"]];
const NODE_AGENTS: [&[&str]; 3] = [&["mcp", "seats"], &["turn"], &["inbox"]];

/// The same for the groups of the load generator.
const LOADGEN: [&[&str]; 8] =
    [&["support"], &["measure"], &["results"], &["harness"], &["nodes"], &["scenarios"], &["driver"], &["cli"]];

const NODE_CRATES: [&str; 4] = ["engine/node", "engine/node/agents", "engine/node/cluster", "engine/node/state"];

/// Only tests compile it.
const SIMULATION: &str = "engine/node/src/sim/";

/// The product's files in a package, with their paths below `src`, and without their comments and unit tests.
fn sources(root: &str) -> Vec<(String, String)> {
    let source = |file: tree::File| {
        let path = file.path.strip_prefix(root)?.strip_prefix("/src/")?;
        let is_test = path.ends_with("tests.rs")
            || path.contains("/tests/")
            || path.starts_with("tests/")
            || path == "testing.rs"
            || file.path.starts_with(SIMULATION);
        let code = file.text.split("#[cfg(test)]\nmod tests {").next()?;
        let code = code.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        (!is_test).then(|| (path.to_owned(), code.collect()))
    };
    tree::files(&[".rs"]).into_iter().filter_map(source).collect()
}

/// The imports `from → to` between the modules of a package at this depth, each with one of its files. Unit tests may import anything.
fn imports(root: &str, depth: usize) -> BTreeMap<(String, String), String> {
    let mut found = BTreeMap::new();
    for (path, code) in sources(root) {
        let from = &*Vec::from_iter(path.trim_end_matches(".rs").split('/').take(depth)).join("::");
        for rest in code.split("crate::").skip(1).filter(|_| !["lib", "main", "bin"].contains(&from)) {
            let to = rest.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).next().unwrap_or_default();
            let to = &*Vec::from_iter(to.split("::").take(depth)).join("::");
            if !to.is_empty() && to != from {
                found.entry((from.to_owned(), to.to_owned())).or_insert_with(|| format!("{root}/src/{path}"));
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
    check_layers("engine", &ENGINE);
}

#[test]
fn node_module_imports_only_lower_layers() {
    check_layers("engine/node", &NODE);
    check_layers("engine/node/state", &NODE_STATE);
    check_layers("engine/node/agents", &NODE_AGENTS);
}

#[test]
fn loadgen_group_imports_only_lower_layers() {
    check_layers("loadgen", &LOADGEN);
}

/// A new part takes arguments, and a new test runs in every check. Lower a number when its count falls.
#[test]
fn reaches_through_control_and_ignored_tests_only_become_fewer() {
    let reaches: usize = sources("engine/node").iter().map(|(_, code)| code.matches(".deps()").count()).sum();
    assert_eq!(reaches, 38, "uses of Control::deps");
    let ignored = |file: &tree::File| file.text.lines().filter(|line| line.trim().starts_with("#[ignore")).count();
    assert_eq!(tree::files(&[".rs"]).iter().map(ignored).sum::<usize>(), 56, "ignored tests");
}

#[test]
fn node_asks_and_takes_duties_through_one_helper_each() {
    let users = |calls: &[&str]| -> Vec<String> {
        let uses = |(_, code): &(String, String)| calls.iter().any(|call| code.contains(call));
        NODE_CRATES.into_iter().flat_map(sources).filter(uses).map(|(path, _)| path).collect()
    };
    assert_eq!(users(&["broadcast.ask(", "broadcast().ask(", "Broadcast::ask"]), ["fleet_store/ask.rs"]);
    // The first is the lock that lets one node stop at a time.
    assert_eq!(users(&["store.acquire("]), ["control/stopping.rs", "fleet_store/duty.rs"]);
}

fn check_layers(package: &str, layers: &[&[&str]]) {
    let imports = imports(package, 1);
    assert!(imports.len() >= layers.len(), "only {} imports were found", imports.len());
    let layer = |name: &str| layers.iter().position(|modules| modules.contains(&name));
    for ((from, to), path) in &imports {
        let (Some(above), Some(below)) = (layer(from), layer(to)) else {
            panic!("{path} imports {to}: give {from} and {to} a layer in this file")
        };
        assert!(below < above, "{path}: {from} imports {to}, which is not in a lower layer");
    }
}

#[test]
fn module_imports_are_not_circular() {
    let others =
        ["coordproto", "engine", "engine/node/mcp", "engine/node/proto", "loadgen", "loadgen/testbed", "benches"];
    for package in others.into_iter().chain(NODE_CRATES) {
        let imports = imports(package, if package == "loadgen" { 2 } else { 1 });
        let circular = imports.iter().filter(|((from, to), _)| reached(&imports, to).contains(from.as_str()));
        let circular: Vec<String> = circular.map(|((from, to), path)| format!("{from} → {to} in {path}")).collect();
        assert!(circular.is_empty(), "{package}: {} circular imports:\n{}", circular.len(), circular.join("\n"));
    }
}
