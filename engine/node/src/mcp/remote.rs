//! One connection to an MCP server over Streamable HTTP: its start and its end. Tests: `turn/tests/tools/http.rs`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use rmcp::transport::common::client_side_sse::ExponentialBackoff;
use rmcp::transport::streamable_http_client::{StreamableHttpClientTransport, StreamableHttpClientTransportConfig};

use super::client::{self, Changes, Client};
use super::http::Http;
use super::spec::{Endpoint, Spec};
use crate::support::race::unless;

/// How long the node waits for the end of a session that it leaves.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// Keeps a connection until `moved`, or until the server has gone. Returns why it has gone.
pub(super) async fn run(
    env: &Env,
    server: &str,
    (spec, endpoint): (&Arc<Spec>, &Endpoint),
    moved: impl Future<Output = ()>,
    killed: impl Future<Output = ()>,
    publish: impl Fn(Client),
) -> Option<String> {
    let changes = Changes::default();
    let mut moved = pin!(moved);
    let transport = || {
        let http = Http::new(spec, endpoint, changes.clone())?;
        Ok(StreamableHttpClientTransport::with_client(http, config()))
    };
    let connected = unless(&mut moved, client::connect(env, spec, changes.clone(), transport)).await?;
    let (service, client) = match connected {
        Ok(connected) => connected,
        Err(why) => return Some(why),
    };
    let calls = client.calls.clone();
    let gone = unless(moved, Box::pin(client.follow(env, server, publish))).await;
    // Each running call has a request of its own, whose answer can still come.
    let mut closes = Box::pin(async move {
        calls.closed().await;
        let _closed = service.cancel().await;
    });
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

fn config() -> StreamableHttpClientTransportConfig {
    // rmcp resumes a broken stream with a GET, which repeats no call. Its default never gives up.
    let mut resumes = ExponentialBackoff::default();
    resumes.max_times = Some(3);
    let mut config = StreamableHttpClientTransportConfig::default();
    config.retry_config = Arc::new(resumes);
    // Every seat of a node may call at once.
    config.max_concurrent_requests = usize::MAX;
    config
}
