//! Builds the worker of the timed gate against a base commit.
//!
//! Uses [`crate::base`]. Tests: in this file.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::base::{Base, Checkout, at, output};

const MAIN: &str = "//! The worker of the timed gate.
#![allow(warnings)]
mod worker;
fn main() -> Result<(), Box<dyn std::error::Error>> { worker::main() }
";

const MANIFEST: &str = include_str!("../../Cargo.toml");

/// The base's worker. Builds it on the first use.
///
/// # Errors
/// The step of the build that failed.
pub fn worker_of(base: &Base) -> Result<PathBuf, String> {
    base.kept("worker", (worker_source(), MAIN), |checkout| {
        replace_benches(&checkout.sources)?;
        build(checkout)
    })
}

/// Makes the worker the only target of the base's package `benches`.
fn replace_benches(sources: &Path) -> Result<(), String> {
    let benches = sources.join("benches");
    if benches.exists() {
        fs::remove_dir_all(&benches).map_err(at(&benches))?;
    }
    fs::create_dir(&benches).map_err(at(&benches))?;
    let top = sources.join("Cargo.toml");
    let workspace = fs::read_to_string(&top).map_err(at(&top))?;
    let files = [("Cargo.toml", &*manifest(MANIFEST, &workspace)), ("main.rs", MAIN), ("worker.rs", worker_source())];
    files.into_iter().try_for_each(|(name, text)| fs::write(benches.join(name), text).map_err(at(&benches)))
}

/// The worker without its tests. They use this crate, and cargo compiles a bench with `cfg(test)`.
fn worker_source() -> &'static str {
    include_str!("worker.rs").split("#[cfg(test)]").next().unwrap_or_default()
}

/// The worker's manifest. It has every dependency of `own` that the base's workspace knows, so that their features match.
fn manifest(own: &str, workspace: &str) -> String {
    let mut text = "[package]\nname = \"benches\"\nversion.workspace = true\nedition.workspace = true\n".to_owned();
    for line in own.lines().skip_while(|line| *line != "[dependencies]").take_while(|line| !line.starts_with("[[")) {
        let name = line.split(['.', ' ']).next().unwrap_or_default();
        if line.starts_with('[') || workspace.contains(&format!("\n{name} = ")) {
            text += &format!("{line}\n");
        }
    }
    text + "[[bench]]\nname = \"worker\"\npath = \"main.rs\"\nharness = false\n"
}

/// Builds the worker, and returns its path.
fn build(checkout: &Checkout) -> Result<PathBuf, String> {
    let mut cargo = checkout.cargo("build");
    cargo.args(["--bench=worker", "--message-format=json-render-diagnostics"]);
    let messages = output(&mut cargo).map_err(|why| format!("the worker does not build against the base: {why}"))?;
    let mut messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let built = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    built.ok_or_else(|| "cargo reported no worker program".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_source_stands_alone() {
        assert!(worker_source().contains("pub fn main()") && !worker_source().contains("crate::"));
    }

    #[test]
    fn worker_gets_only_dependencies_that_the_base_knows() {
        let text = manifest(MANIFEST, "[workspace.package]\nengine = { version = \"=0.1.0\" }\n");
        assert!(text.contains("\n[dependencies]\nengine.workspace = true\n[dev-dependencies]\n[[bench]]\n"), "{text}");
    }
}
