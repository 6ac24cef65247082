//! One connection to an MCP server over Streamable HTTP: its start and its end. Tests: `turn/tests/tools/http.rs`.

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crewlet_state::support::outbound;
use crewlet_state::support::race::unless;
use engine::env::Env;
use engine::tasks;
use mcp_client::{Client, Endpoint, HttpSender};

use super::spec::Spec;

/// How long the node waits for the end of a session that it leaves.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// One for all servers, because it loads the root certificates.
static SENDER: LazyLock<Result<HttpSender, String>> = LazyLock::new(|| {
    let client = outbound::build(|| mcp_client::with_call_settings(outbound::client()));
    let client = client.map_err(|error| format!("HTTPS does not work on this node: {error}"))?;
    Ok(HttpSender { client, send: |request| Box::pin(outbound::send(request)) })
});

/// Keeps a connection until `moved`, or until the server has gone. Returns why it has gone.
pub(super) async fn run(
    env: &Env,
    server: &str,
    spec: &Arc<Spec>,
    endpoint: &Endpoint,
    moved: impl Future<Output = ()>,
    killed: impl Future<Output = ()>,
    publish: &(dyn Fn(Client) + Sync),
) -> Option<String> {
    let sender = match SENDER.clone() {
        Ok(sender) => sender,
        Err(why) => return Some(why),
    };
    let mut moved = pin!(moved);
    let connected = unless(&mut moved, mcp_client::connect_over_http(env, spec.redactor(), endpoint, sender)).await?;
    let (connection, client) = match connected {
        Ok(connected) => connected,
        Err(why) => return Some(why),
    };
    let gone = unless(moved, client.follow(env, server, publish)).await;
    // Each running call has a request of its own, whose answer can still come.
    let mut closes = connection.close();
    if gone.is_none() {
        tokio::select! {
            () = &mut closes => return None,
            () = killed => {}
            () = env.sleep(CLOSE_WITHIN) => {}
        }
    }
    tasks::detach(closes);
    gone
}
