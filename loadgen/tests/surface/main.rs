//! What programs and scripts use of `crewlet` and `loadgen`: compared with the list of the last release, and written as reference pages.
//!
//! A fact is one line, `scope: what`. `docs/compatibility.md` has the rules. `UPDATE=1` writes the pages, and
//! `RELEASE=<version>` writes the list.
#![cfg(all(target_os = "linux", feature = "rollout"))]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod commands;
mod described;
mod node;
mod pages;
mod schema;
mod sources;
mod tour;
#[path = "../../../tests/tests/tidy/tree.rs"]
mod tree;

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::process::Command;

type Facts = BTreeSet<String>;

const RELEASED: &str = "tests/released/surface.txt";

/// `loadgen` contains the node, and is `crewlet` under that name.
fn program(name: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.arg0(name).env_clear();
    command
}

fn scope(fact: &str) -> &str {
    fact.split(": ").next().unwrap_or_default()
}

/// What a user of the release would notice: a fact that is gone, or a new requirement in a scope that the release has.
fn breaks(released: &Facts, current: &Facts) -> Vec<String> {
    let is_requirement = |fact: &&String| fact.contains(": requires ");
    let scopes: BTreeSet<&str> = released.iter().map(|fact| scope(fact)).collect();
    let gone = released.difference(current).filter(|fact| !is_requirement(fact));
    let required = current.difference(released).filter(is_requirement).filter(|fact| scopes.contains(scope(fact)));
    gone.map(|fact| format!("gone: {fact}")).chain(required.map(|fact| format!("new: {fact}"))).collect()
}

/// Whether the list of a release keeps a fact: it has commands, flags, routes with their requests, file keys and metrics.
fn is_listed(fact: &str) -> bool {
    let Some((scope, what)) = fact.split_once(": ") else { return false };
    if what.starts_with("type of ") || what.starts_with("status ") {
        return false;
    }
    match scope.split(' ').collect::<Vec<_>>()[..] {
        ["crewlet" | "loadgen" | "company" | "node" | "metric", ..] => true,
        [_method, path] | [_method, path, "request", ..] => path.starts_with('/'),
        _ => false,
    }
}

fn record(version: &str, facts: &Facts) {
    let commit = Command::new("git").args(["rev-parse", "HEAD"]).output().unwrap().stdout;
    let head = format!("# Release {version} is commit {}", String::from_utf8(commit).unwrap());
    let lines: String = facts.iter().map(|fact| format!("{fact}\n")).collect();
    std::fs::write(tree::top().join(RELEASED), head + &lines).unwrap();
}

#[tokio::test]
async fn surface_keeps_the_last_release_and_is_in_the_reference() {
    let (helps, tour) = (commands::all(), tour::take().await);
    described::check(&tour.openapi);
    let mut current = sources::facts();
    current.extend(helps.iter().flat_map(commands::Help::facts));
    current.extend(tour.facts.iter().cloned().chain(schema::of_routes(&tour.openapi)));
    let listed: Facts = current.iter().filter(|fact| is_listed(fact)).cloned().collect();
    if let Ok(version) = std::env::var("RELEASE") {
        record(&version, &listed);
    }

    let released: Facts = tree::read(RELEASED).lines().skip(1).map(str::to_owned).collect();
    assert!(!released.is_empty(), "{RELEASED} is empty");
    let breaks = breaks(&released, &listed);
    assert!(breaks.is_empty(), "this build breaks {RELEASED}:\n{}", breaks.join("\n"));
    pages::check("docs/reference/commands.md", &pages::commands(&helps));
    pages::check("docs/reference/routes.md", &pages::routes(&tour, &current));
}

#[test]
fn additions_pass_and_removals_and_new_requirements_break() {
    let facts = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Facts>();
    let released = facts(&["a: flag --x", "a: flag --y", "a: requires --y"]);
    let grown = facts(&["a: flag --x", "a: flag --y", "a: flag --z", "b: flag --x", "b: requires --x"]);
    assert_eq!(breaks(&released, &grown), [] as [&str; 0]);
    let broken = facts(&["a: flag --y", "a: flag --z", "a: requires --z"]);
    assert_eq!(breaks(&released, &broken), ["gone: a: flag --x", "new: a: requires --z"]);
}
