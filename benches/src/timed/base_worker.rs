//! Builds the worker of the timed gate in a base commit.
//!
//! The gate's program is also its worker, so the base builds its own. A rename in the engine then needs nothing here.
//! Uses [`crate::base`]. Tests: `benches/prove`.

use std::path::PathBuf;

use serde_json::Value;

use crate::base::{Base, Checkout, output};

/// The base's worker. Builds it on the first use.
///
/// # Errors
/// The step of the build that failed.
pub fn worker_of(base: &Base) -> Result<PathBuf, String> {
    base.kept("gate", (), build)
}

fn build(checkout: &Checkout) -> Result<PathBuf, String> {
    let mut cargo = checkout.cargo("build");
    cargo.args(["--bench=gate", "--message-format=json-render-diagnostics"]);
    let messages = output(&mut cargo).map_err(|why| format!("the base's worker does not build: {why}"))?;
    let mut messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let built = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    built.ok_or_else(|| "cargo reported no worker program".to_owned())
}
