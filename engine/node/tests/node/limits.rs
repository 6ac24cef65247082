//! Tries the limits of `docs/reference/limits.md` on real processes: just below each, and far above it.
//!
//! The trials read their figures from that page. Each process runs under a cap on memory, and each wait has a deadline.
#![cfg(target_os = "linux")]

mod api;
mod dead_letters;
mod files;
mod page;
mod provider;
mod rig;
mod tools;

use serde_json::{Value, json};

use self::page::{Limit, limit, limits};
use self::rig::{MIB, Rig, SOON};
