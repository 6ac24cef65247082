//! `crewlet run` as a process: alone, in a cluster, killed and stopped.
#![cfg(target_os = "linux")]

mod alone;
mod answers;
mod cluster;
mod frozen;
mod mcp;
mod seats;
mod webhooks;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use engine::env::Env;
use kit::{Node, free_port};
use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;
