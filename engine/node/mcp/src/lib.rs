//! A node's connection to one MCP server, over a child's pipes or Streamable HTTP. `crewlet_agents::mcp` starts and restarts the servers.
//!
//! It is a crate of its own, so that the node's compiler never sees rmcp's generic code. Keep it that way: a public function here
//! has no type parameters, and returns a boxed future. An `async fn` would be compiled in the crate that polls it.
//!
//! Tests: in each file, and `engine/node/agents/src/turn/tests/tools`.

// It serves this repository's programs and tests, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

mod call;
mod changes;
mod client;
mod content;
mod events;
mod http;
mod lines;
mod message;
#[cfg(test)]
#[path = "../../proto/tests/parsers/mutants.rs"]
mod mutants;
mod readable;
mod transport;

use std::sync::Arc;

pub use rmcp::model::{JsonObject, Tool};

pub use self::call::{Called, Meta};
pub use self::client::{Client, Connection, LIST_TIMEOUT, START_WITHIN};
pub use self::content::RESULT_BYTES_MAX;
pub use self::http::{Endpoint, HttpSender, with_call_settings};
pub use self::transport::{Pipes, connect_over_http, connect_over_pipes};

/// Removes a server's secrets from a text, and cuts the text after this many bytes.
pub type Redactor = Arc<dyn Fn(&[u8], usize) -> String + Send + Sync>;
