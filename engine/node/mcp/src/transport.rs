//! Opens a connection over each of the two transports.
//!
//! Uses [`crate::client`] for the handshake. Tests: `engine/node/agents/src/turn/tests/tools`.

use std::sync::Arc;

use engine::env::Env;
use futures_util::future::BoxFuture;
use rmcp::transport::common::client_side_sse::ExponentialBackoff;
use rmcp::transport::streamable_http_client::{StreamableHttpClientTransport, StreamableHttpClientTransportConfig};
use tokio::net::unix::pipe;

use crate::Redactor;
use crate::changes::Changes;
use crate::client::{self, Client, Connection, Transport};
use crate::http::{Endpoint, Http, HttpSender};
use crate::lines::Lines;

/// The standard output and the standard input of a server's process.
pub struct Pipes {
    /// What the server writes.
    pub output: pipe::Receiver,
    /// What the server reads.
    pub input: pipe::Sender,
}

/// Connects to a child process, and lists its tools. A failed handshake closes its pipes, so `open` is called again for a second one.
///
/// The error says why the server is not usable. It holds no secret.
pub fn connect_over_pipes(
    env: &Env,
    redactor: Redactor,
    mut open: Box<dyn FnMut() -> Result<Pipes, String> + Send>,
) -> BoxFuture<'_, Result<(Connection, Client), String>> {
    let transport = move || open().map(|pipes| (Lines::new(pipes.output), pipes.input));
    Box::pin(client::connect(env, Transport::Pipes, redactor, Changes::default(), transport))
}

/// Connects to a server over Streamable HTTP, and lists its tools. The error is as that of [`connect_over_pipes`].
pub fn connect_over_http<'a>(
    env: &'a Env,
    redactor: Redactor,
    endpoint: &'a Endpoint,
    sender: HttpSender,
) -> BoxFuture<'a, Result<(Connection, Client), String>> {
    Box::pin(async move {
        let changes = Changes::default();
        let http = Http::new(endpoint, sender, redactor.clone(), changes.clone())?;
        let transport = move || Ok(StreamableHttpClientTransport::with_client(http.clone(), http_config()));
        client::connect(env, Transport::Http, redactor, changes, transport).await
    })
}

fn http_config() -> StreamableHttpClientTransportConfig {
    // rmcp resumes a broken stream with a GET, which repeats no call. Its default never gives up.
    let mut resumes = ExponentialBackoff::default();
    resumes.max_times = Some(3);
    let mut config = StreamableHttpClientTransportConfig::default();
    config.retry_config = Arc::new(resumes);
    // Every seat of a node may call at once.
    config.max_concurrent_requests = usize::MAX;
    config
}
