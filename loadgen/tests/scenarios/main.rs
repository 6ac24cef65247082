//! Tests of the binary, by scenario.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod baseline;
mod chaos;
mod company;
mod compare;
mod fleet;
mod floor;
mod idle;
mod input;
mod listing;
mod mix;
mod overload;
#[cfg(feature = "peers")]
mod peers;
mod rollout;
mod shards;
mod size;
mod soak;
mod support;
mod tutorial;
