//! `crewlet run` as a process: alone, in a cluster, killed and stopped.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

#[path = "run/alone.rs"]
mod alone;
#[path = "run/answers.rs"]
mod answers;
#[path = "run/cluster.rs"]
mod cluster;
#[path = "run/frozen.rs"]
mod frozen;
#[path = "run/mcp.rs"]
mod mcp;
#[allow(dead_code, reason = "the turns' own tests use the rest")]
#[path = "../src/turn/tests/provider.rs"]
mod provider;
#[path = "run/seats.rs"]
mod seats;
#[allow(dead_code, reason = "only the node verifies signatures")]
#[path = "../src/inbox/signature.rs"]
mod signature;
mod support;
#[path = "run/webhooks.rs"]
mod webhooks;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use engine::env::Env;
use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;

use self::support::{Node, free_port};
