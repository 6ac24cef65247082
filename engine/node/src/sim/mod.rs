//! Three whole nodes in one thread, on simulated time. A seed draws the faults, and repeats its run exactly.
//!
//! `engine/node/src/sim/README.md` explains it. Uses [`crate::run::run_node`] and [`engine::sim`]. Tests: `batch`, `scripts`, `shards` and `tokens`.

#![expect(clippy::unwrap_used, reason = "a run that meets an error ends with it")]

mod batch;
mod cap;
mod checks;
mod clients;
mod drawn;
mod grants;
mod locks;
mod outside;
mod process;
mod programs;
mod round_trips;
mod scripts;
mod seams;
mod shards;
mod tokens;
mod world;

use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
