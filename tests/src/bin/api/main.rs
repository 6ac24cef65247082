//! Checks the rules of `docs/compatibility.md` that cargo-semver-checks has no lint for, and hides tolerated additions from it.
//!
//! `.ci/api` runs `api TOLERATED RELEASED CURRENT LIBRARY...`. Both directories have rustdoc's JSON file of each library.
//! Tests: `tests.rs`, on crates that rustdoc really documents.

mod items;
mod rules;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::fs;
use std::process::ExitCode;

use serde_json::Value;

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [tolerated, released, current, libraries @ ..] = arguments.as_slice() else {
        return Err("usage: api TOLERATED RELEASED CURRENT LIBRARY...".into());
    };
    let read = |path: &str| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    let documented = |dir: &str, library: &str| -> Result<Value, Box<dyn Error>> {
        Ok(serde_json::from_str(&read(&format!("{dir}/{library}.json"))?)?)
    };
    let all: Vec<Value> = libraries.iter().map(|library| documented(current, library)).collect::<Result<_, _>>()?;
    let tolerated = read(tolerated)?;
    let tolerated: Vec<&str> = tolerated.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();

    let mut exit = ExitCode::SUCCESS;
    for (library, now) in libraries.iter().zip(&all) {
        let checked = rules::check(&documented(released, library)?, now, &all, &tolerated);
        fs::write(format!("{current}/{library}.json"), checked.without_tolerated.to_string())?;
        checked.findings.iter().for_each(|finding| eprintln!("{finding}"));
        eprintln!("api: {library}: {} signatures compared, {} findings", checked.compared, checked.findings.len());
        // A new form of rustdoc's JSON can hide every item.
        if !checked.findings.is_empty() || checked.compared == 0 {
            exit = ExitCode::FAILURE;
        }
    }
    Ok(exit)
}
