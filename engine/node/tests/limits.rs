//! Tries the limits of `docs/reference/limits.md` on real processes: just below each, and far above it.
//!
//! The trials read their figures from that page. Each process runs under a cap on memory, and each wait has a deadline.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

#[path = "limits/api.rs"]
mod api;
#[path = "limits/dead_letters.rs"]
mod dead_letters;
#[path = "limits/files.rs"]
mod files;
#[path = "limits/page.rs"]
mod page;
#[path = "limits/provider.rs"]
mod provider;
#[path = "limits/rig.rs"]
mod rig;
mod support;
#[path = "limits/tools.rs"]
mod tools;

use serde_json::{Value, json};

use self::page::{Limit, limit, limits};
use self::rig::{MIB, Rig, SOON};
