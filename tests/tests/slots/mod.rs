//! The pages about slots. One is generated from the table. The other quotes an example that is built and run.

#[expect(unreachable_pub, reason = "it is written as the packages are that it would stand in")]
mod example;
mod pages;
mod uses;

use coordproto::slot::{SLOTS, Slot};
use engine::env::Env;
use engine::store::memory::MemoryStore;
use tests::Fixture;
use tokio::runtime::Builder;

use crate::tidy::tree;

/// The command that regenerates both pages.
const REWRITE: &str = "UPDATE=1 cargo test -p tests --test docs slots::";

/// Files in the families' folders that contain no family of their own, or several.
const NO_FAMILY: [&str; 6] = ["buckets", "conversations", "mod", "revisions", "table", "tests"];

/// The crates with families, each with its folder of them, and the file that declares them.
const FAMILY_FOLDERS: [(&str, &str, &str); 2] = [
    ("engine", "engine/src/slots/", "engine/src/slots/mod.rs"),
    ("crewlet_state", "engine/node/state/src/slots/", "engine/node/state/src/slots.rs"),
];

/// The same for the records.
const RECORD_FOLDERS: [(&str, &str, &str); 2] = [
    ("coordproto", "coordproto/src/record/", "coordproto/src/record/mod.rs"),
    ("nodeproto", "engine/node/proto/src/record/", "engine/node/proto/src/record.rs"),
];

/// A record family: its file in the engine or the node, and what it uses.
struct Family {
    /// The path from the workspace root.
    path: String,
    /// The Rust path of its module.
    module: String,
    text: String,
}

impl Family {
    /// Every family, including the leases.
    fn all() -> Vec<Family> {
        let module_of = |path: &str| {
            if path == "engine/src/lease/mod.rs" {
                return Some("engine::lease".to_owned());
            }
            FAMILY_FOLDERS.iter().find_map(|(package, folder, _)| {
                let name = path.strip_prefix(folder)?.strip_suffix(".rs")?;
                (!name.contains('/') && !NO_FAMILY.contains(&name)).then(|| format!("{package}::slots::{name}"))
            })
        };
        let family =
            |file: tree::File| Some(Family { module: module_of(&file.path)?, path: file.path, text: file.text });
        tree::files(&[".rs"]).into_iter().filter_map(family).collect()
    }

    /// Whether the family, or one of its records, names the slot.
    fn stands_on(&self, slot: &Slot) -> bool {
        let name = slot.name.to_uppercase();
        let names_it =
            |text: &str| ["coordproto::slot", "crate::slot"].iter().any(|path| imports(text, path).contains(&name));
        names_it(&self.text) || self.records().iter().any(|record| names_it(&tree::read(record)))
    }

    fn records(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (package, folder, _) in RECORD_FOLDERS {
            // Several families share `keyed`, so it is not a record.
            let names = imports(&self.text, &format!("{package}::record")).into_iter().filter(|name| name != "keyed");
            paths.extend(names.map(|name| format!("{folder}{name}.rs")));
        }
        paths.retain(|path| tree::top().join(path).is_file());
        paths.dedup();
        paths
    }

    fn cases(&self) -> Vec<String> {
        let all = tree::files(&[".rs"]).into_iter().filter(|file| file.path.starts_with("tests/src/cases/"));
        let own = all.filter(|file| file.text.contains(&format!("{}::", self.module)));
        own.map(|file| file.path).collect()
    }
}

/// The names that a file imports from `path`.
fn imports(text: &str, path: &str) -> Vec<String> {
    let import = format!("use {path}::");
    let whole = text.split(&import).skip(1).filter_map(|rest| rest.split(';').next());
    let words = whole.flat_map(|names| names.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Compares a page with the generated text, or rewrites it when `UPDATE` is set.
fn fresh(path: &str, want: &str) {
    let whole = tree::top().join(path);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&whole, want).unwrap_or_else(|error| panic!("{path}: {error}"));
        return;
    }
    let have = std::fs::read_to_string(&whole).unwrap_or_default();
    let line = (1..).zip(have.lines().zip(want.lines())).find(|(_, (have, want))| have != want);
    assert!(have == want, "{path} is stale, from {line:?} on. To write it anew: {REWRITE}");
}

#[test]
fn the_page_of_the_slots_is_written_from_the_table() {
    fresh("docs/reference/slots.md", &pages::slots());
}

#[test]
fn the_page_about_a_new_family_shows_what_is_built() {
    fresh("tests/tests/slots/example/README.md", &pages::adding(&tree::read("tests/tests/slots/example/README.md")));
}

/// Every family has the files and lines that the page requires.
#[test]
fn every_family_has_its_files_and_its_lines() {
    let families = Family::all();
    for slot in SLOTS {
        assert!(families.iter().any(|family| family.stands_on(slot)), "no family stands on {}", slot.name);
    }
    let records: String = RECORD_FOLDERS.iter().map(|(.., declarations)| tree::read(declarations)).collect();
    let slots: String = FAMILY_FOLDERS.iter().map(|(.., declarations)| tree::read(declarations)).collect();
    let (cases, contract) = (tree::read("tests/src/cases/mod.rs"), tree::read("tests/tests/contract.rs"));
    let stem =
        |path: &str| path.rsplit('/').next().and_then(|name| name.strip_suffix(".rs")).unwrap_or_default().to_owned();
    for family in &families {
        let name = &family.path;
        assert!(SLOTS.iter().any(|slot| family.stands_on(slot)), "{name} stands on no slot of the table");
        assert!(!family.records().is_empty(), "{name} has no record");
        for record in family.records() {
            assert!(records.contains(&format!("pub mod {};", stem(&record))), "{record}");
        }
        assert!(family.module == "engine::lease" || slots.contains(&format!("pub mod {};", stem(name))), "{name}");
        assert!(!family.cases().is_empty(), "{name} has no contract");
        for case in family.cases() {
            assert!(cases.contains(&format!("pub mod {};", stem(&case))), "{case}");
            assert!(
                contract.contains(&format!("include_str!(\"../src/cases/{}.rs\")", stem(&case))),
                "{case} is not run"
            );
        }
    }
    assert_eq!(families.len(), 27, "a page that names every family's places has looked at every family");
}

/// The example family passes its own case.
#[test]
fn the_family_of_the_page_keeps_its_contract() {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async {
        let env = Env::seeded(1);
        let store = MemoryStore::new(env.clone());
        let fixture = Fixture { env, store, prefix: "example".to_owned(), replicas: 1, leaps: true, counts: true };
        example::cases::a_newcomer_is_greeted_once(fixture).await;
    });
}
