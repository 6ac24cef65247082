//! Sends a call of a tool to the server that has it. Uses [`mcp_client`]. Tests: `turn/tests/tools`.

use std::time::Duration;

use coordproto::record::status::cut;
use mcp_client::{Called, JsonObject, Meta, RESULT_BYTES_MAX};

use super::Servers;
use super::own::name_of;

/// A tool of a server.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name of the server's row.
    pub row: String,
    pub tool: String,
    /// How long a call may take.
    pub within: Duration,
}

impl Target {
    /// The text that the model reads about a failed call.
    pub fn error(&self, error: &str) -> String {
        let text = format!("MCP tool error ({}/{}): {error}", name_of(&self.row), self.tool);
        cut(&text, RESULT_BYTES_MAX).into_owned()
    }
}

impl Servers {
    /// Calls a tool once, on the server's current connection. Dropping the future cancels the call.
    pub async fn call(&self, target: &Target, arguments: JsonObject, meta: Meta<'_>) -> Called {
        let called = match self.started(&target.row).await {
            Some(client) => client.call(&self.0.env, &target.tool, arguments, meta, target.within).await,
            None => Called::not_sent(),
        };
        match called {
            Called::Error(text) => Called::Error(target.error(&text)),
            other => other,
        }
    }
}
