//! The timed gate: runs each operation with a base commit and with the working tree in turn, and compares its CPU and time.
//!
//! [`base_worker`] builds the base's [`worker`]. [`stand`] alternates two workers over the [`rows`], and [`judge`] decides.
//! Tests: in each file. `benches/README.md` explains the output.

pub mod base_worker;
mod cpu;
pub mod judge;
mod leaders;
mod program;
pub mod rows;
mod side;
pub mod stand;
pub mod worker;
