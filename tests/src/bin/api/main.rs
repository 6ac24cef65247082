//! Checks the rules of `docs/compatibility.md` that cargo-semver-checks has no lint for, and hides tolerated additions from it.
//!
//! `.ci/api` runs `api TOLERATED RELEASED.json CURRENT.json OUT.json` for each library. The JSON files are rustdoc's.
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
    let [tolerated, released, current, out] = arguments.as_slice() else {
        return Err("usage: api TOLERATED RELEASED.json CURRENT.json OUT.json".into());
    };
    let read = |path: &str| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    let released: Value = serde_json::from_str(&read(released)?)?;
    let mut current: Value = serde_json::from_str(&read(current)?)?;

    let tolerated = read(tolerated)?;
    let tolerated: Vec<&str> = tolerated.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let (compared, findings) = rules::check(&released, &mut current, &tolerated);
    fs::write(out, current.to_string())?;
    findings.iter().for_each(|finding| eprintln!("{finding}"));
    eprintln!("api: {compared} released signatures compared, {} findings", findings.len());
    // A new form of rustdoc's JSON can hide every item.
    Ok(if findings.is_empty() && compared > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
