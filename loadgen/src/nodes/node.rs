//! The testbed's nodes in a run: this program as a node, their settings, and the run's messages.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use crewlet::client::{CallError, Client};
use nodeproto::api::messages::{Accepted, Message};
use nodeproto::record::outcome::Outcome;
use rustix::process::Signal;
use serde_json::{Value, json};
use testbed::node::{CREWLET, Node, REQUEST_TIMEOUT, program};

use crate::measure::sampler::Sampler;

/// The id of the key of a run that seals.
pub(crate) const KEY_ID: &str = "loadgen";

/// Whether a scenario started this process as a node, or a node started it as the guard of an MCP server. Such a process
/// ends with its parent.
pub fn is_node() -> bool {
    let mut args = std::env::args_os();
    // A guard must outlive its node, to kill the server.
    if args.next().is_some_and(|name| program().is_ok_and(|program| program == name)) && args.eq(["guard"]) {
        return true;
    }
    let is_node = std::env::args_os().next().is_some_and(|name| name == CREWLET);
    #[cfg(target_os = "linux")]
    if is_node && let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        crate::support::console::say(format_args!("{CREWLET}: this node will outlive its load generator: {error}"));
    }
    is_node
}

/// Parses the path of a program, as a clap value parser.
pub(crate) fn other_program(input: &str) -> Result<PathBuf, String> {
    let path = fs::canonicalize(input).map_err(|error| error.to_string())?;
    let found = fs::metadata(&path).map_err(|error| error.to_string())?;
    let is_program = found.is_file() && found.permissions().mode() & 0o111 != 0;
    if is_program { Ok(path) } else { Err("the path of an executable file is expected".to_owned()) }
}

/// The settings of a node's leases. A `seat_ttl` binds the seats.
pub(crate) fn lease_settings(lease_ttl: Duration, seat_ttl: Option<Duration>) -> Value {
    let seat_ttl = seat_ttl.map(|ttl| ttl.as_secs());
    json!({"coordination": {"lease_ttl_seconds": lease_ttl.as_secs(), "seat_ttl_seconds": seat_ttl}})
}

/// Starts a node's next process, and counts its CPU for the run.
pub(crate) fn start(node: &mut Node, sampler: &Sampler) -> io::Result<()> {
    node.start().map(|()| sampler.set_node(&node.name, node.pid()))
}

pub(crate) fn clients<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> io::Result<Vec<Client>> {
    let http = testbed::node::http(None, REQUEST_TIMEOUT)?;
    Ok(nodes.into_iter().map(|node| Client::new(&http, &node.url, Some(&node.token))).collect())
}

/// Sends the message with this number. After an error the caller may send it again, because its id prevents a second turn.
pub(crate) async fn send(node: &Client, seat: &str, number: usize) -> Result<Accepted, CallError> {
    let text = super::account::text(number);
    let id = Some(format!("delivery-{number}"));
    node.send(seat, &Message { text, id, conversation: None }).await
}

/// The outcome of a message, as a node shows it. `None` for a message that waits, or that the fleet does not know.
pub(crate) async fn outcome(node: &Client, seat: &str, number: usize) -> Result<Option<Outcome>, CallError> {
    let shown = node.message(seat, &format!("delivery-{number}")).await?.and_then(|state| state.outcome);
    Ok(shown.map(|shown| {
        let mut outcome = Outcome::new(shown.end, shown.at);
        outcome.calls = shown.calls;
        outcome
    }))
}
