//! The connection to an MCP server over either transport: its handshake, and its list of tools.
//!
//! Tests: `engine/node/agents/src/turn/tests/tools`.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use coordproto::input::{JSON_VALUES_MAX, json_values};
use coordproto::record::status::cut;
use engine::env::Env;
use futures_util::future::BoxFuture;
use rmcp::model::{
    ClientCapabilities, ClientConfig, Implementation, PaginatedRequestParams, ProtocolVersion, SubscriptionFilter, Tool,
};
use rmcp::service::{ClientInitializeError, NotificationContext, RunningService};
use rmcp::transport::IntoTransport;
use rmcp::{ClientCacheConfig, ClientHandler, ClientLifecycleMode, ClientServiceExt, Peer, RoleClient, ServiceError};
use tokio::sync::watch;

use crate::Redactor;
use crate::changes::Changes;
use crate::http::Fault;
use crate::message::{BYTES_MAX, Excess};

/// How long a server may take to answer after its start. Some download themselves first.
pub const START_WITHIN: Duration = Duration::from_secs(60);
/// How long a running server may take to list its tools.
pub const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a server over HTTP lists its tools. That shows whether it is still there.
const PROBE_EVERY: Duration = Duration::from_secs(30);
/// The most pages of one list of tools.
const PAGES_MAX: usize = 1000;
/// The pause after a list. Some servers announce a change with every list.
const LIST_PAUSE: Duration = Duration::from_millis(100);

/// How a server is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Pipes,
    Http,
}

impl ClientHandler for Changes {
    fn get_info(&self) -> ClientConfig {
        let this = Implementation::new("crewlet", env!("CARGO_PKG_VERSION"));
        ClientConfig::new(ClientCapabilities::default(), this)
            .with_protocol_version(ProtocolVersion::LATEST_WITH_INITIALIZE)
    }

    async fn on_tool_list_changed(&self, _: NotificationContext<RoleClient>) {
        self.announce();
    }
}

/// An open connection. Dropping it closes the transport.
pub struct Connection {
    service: RunningService<RoleClient, Changes>,
    /// Each running call holds a receiver.
    calls: watch::Sender<()>,
}

impl Connection {
    /// Completes when the server closes the connection.
    pub fn closed(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _reason = self.service.waiting().await;
        })
    }

    /// Waits for the running calls, and then ends the session.
    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.calls.closed().await;
            let _reason = self.service.cancel().await;
        })
    }
}

/// A server that answers, and its tools.
#[derive(Clone)]
pub struct Client {
    pub(crate) peer: Peer<RoleClient>,
    pub(crate) redactor: Redactor,
    /// Each running call holds a receiver.
    pub(crate) calls: watch::Sender<()>,
    transport: Transport,
    tools: Arc<[Tool]>,
    changes: Changes,
    /// The count of `changes` that `tools` includes.
    listed: u64,
}

/// Connects to a server, and lists its tools. `open` is called again for a server that refuses `initialize`.
///
/// A server's messages can hold secrets, so no error quotes them.
pub(crate) async fn connect<T, E, A>(
    env: &Env,
    transport: Transport,
    redactor: Redactor,
    changes: Changes,
    open: impl FnMut() -> Result<T, String>,
) -> Result<(Connection, Client), String>
where
    T: IntoTransport<RoleClient, E, A>,
    E: std::error::Error + Send + Sync + 'static,
{
    let connected = async {
        let service = handshake(&changes, open).await?;
        // A cached list would hide a server that has gone.
        service.set_response_cache_config(ClientCacheConfig::disabled()).await;
        let peer = service.peer().clone();
        let listed = changes.count();
        let tools = list(&peer).await?;
        let calls = watch::Sender::default();
        let connection = Connection { service, calls: calls.clone() };
        Ok((connection, Client { peer, redactor, calls, transport, tools, changes, listed }))
    };
    let connected = env.within(env.now() + START_WITHIN, Box::pin(connected)).await;
    connected.unwrap_or_else(|_| Err(format!("it did not answer within {} s", START_WITHIN.as_secs())))
}

/// Sends `initialize` before `server/discover`. An old server may ignore an unknown first request, or end at it.
async fn handshake<T, E, A>(
    changes: &Changes,
    mut open: impl FnMut() -> Result<T, String>,
) -> Result<RunningService<RoleClient, Changes>, String>
where
    T: IntoTransport<RoleClient, E, A>,
    E: std::error::Error + Send + Sync + 'static,
{
    use ClientInitializeError::{JsonRpcError, NoCompatibleProtocolVersion, TransportError, UncorrelatedErrorResponse};
    let why = |error: &ClientInitializeError| match error {
        TransportError { error, .. } => Fault::of(error).map(Fault::to_string),
        JsonRpcError(answer) => {
            Excess::of_error(answer.code.0, &answer.message).map(|excess| format!("its answer {excess}"))
        }
        NoCompatibleProtocolVersion { .. } => Some("it speaks no revision of MCP that this node knows".to_owned()),
        _ => None,
    };
    let old = changes.clone().serve_with_lifecycle(open()?, ClientLifecycleMode::Initialize);
    let why = match Box::pin(old).await {
        Ok(service) => return Ok(service),
        Err(
            first @ (JsonRpcError(_)
            | UncorrelatedErrorResponse { .. }
            | NoCompatibleProtocolVersion { .. }
            | TransportError { .. }),
        ) => {
            let mode = ClientLifecycleMode::Discover { preferred_versions: vec![ProtocolVersion::V_2026_07_28] };
            let new = changes.clone().serve_with_lifecycle(open()?, mode);
            match Box::pin(new).await {
                Ok(service) => return Ok(service),
                Err(second) => why(&second).or_else(|| why(&first)),
            }
        }
        Err(_) => None,
    };
    Err(why.unwrap_or_else(|| "it does not answer as an MCP server".to_owned()))
}

async fn list(peer: &Peer<RoleClient>) -> Result<Arc<[Tool]>, String> {
    if peer.peer_info().is_none_or(|server| server.capabilities.tools.is_none()) {
        return Ok(Arc::default());
    }
    let mut tools = Vec::new();
    let mut cursor = None;
    let mut bytes = 0;
    let mut values = 0;
    for _page in 0..PAGES_MAX {
        let params = PaginatedRequestParams::default().with_cursor(cursor);
        let page = peer.list_tools(Some(params)).await.map_err(|error| not_listed(&error))?;
        let text = serde_json::to_vec(&page.tools).expect("it was read from JSON");
        bytes += text.len();
        values += json_values(&text);
        if bytes > BYTES_MAX || values > JSON_VALUES_MAX {
            return Err(format!(
                "its list of tools {}",
                if bytes > BYTES_MAX { Excess::Bytes } else { Excess::Values }
            ));
        }
        tools.extend(page.tools);
        cursor = page.next_cursor;
        if cursor.is_none() {
            return Ok(tools.into());
        }
    }
    Err(format!("its list of tools is above the limit of {PAGES_MAX} pages"))
}

fn not_listed(error: &ServiceError) -> String {
    let excess = if let ServiceError::McpError(answer) = error {
        Excess::of_error(answer.code.0, &answer.message)
    } else {
        None
    };
    match (excess, Fault::of_request(error)) {
        (Some(excess), _) => format!("its list of tools {excess}"),
        (None, Some(fault)) => fault.to_string(),
        (None, None) => "it does not list its tools".to_owned(),
    }
}

impl Client {
    /// The server's tools, as it listed them last.
    pub fn tools(&self) -> Arc<[Tool]> {
        self.tools.clone()
    }

    /// What the server says about the use of its tools, cut after `bytes_max`.
    pub fn instructions(&self, bytes_max: usize) -> Option<String> {
        let about = self.peer.peer_info()?;
        Some(cut(about.instructions.as_ref()?.trim(), bytes_max).into_owned())
    }

    /// Whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.peer.is_transport_closed()
    }

    /// A test for later states of this server: whether their tools include every change that is known now.
    pub fn is_current(&self) -> impl Fn(&Client) -> bool + use<> {
        let changes = self.changes.clone();
        let count = self.changes.count();
        move |later| later.listed >= count || !later.changes.is_same(&changes)
    }

    /// Publishes the server's tools, now and after each change. Returns why a server over HTTP counts as gone.
    pub fn follow<'a>(
        self,
        env: &'a Env,
        server: &'a str,
        publish: &'a (dyn Fn(Client) + Sync),
    ) -> BoxFuture<'a, String> {
        Box::pin(self.follow_tools(env, server, publish))
    }

    async fn follow_tools(mut self, env: &Env, server: &str, publish: &(dyn Fn(Client) + Sync)) -> String {
        let peer = self.peer.clone();
        let changes = self.changes.clone();
        let is_remote = self.transport == Transport::Http;
        let lists = async {
            let mut announced = changes.subscribe();
            let mut probes = is_remote;
            loop {
                publish(self.clone());
                env.sleep(LIST_PAUSE).await;
                let listed = self.listed;
                tokio::select! {
                    () = async { drop(announced.wait_for(|count| *count > listed).await) } => {}
                    () = env.sleep(PROBE_EVERY), if probes => {}
                }
                self.listed = changes.count();
                let error = match env.within(env.now() + LIST_TIMEOUT, Box::pin(list(&peer))).await {
                    Ok(Ok(tools)) => {
                        self.tools = tools;
                        probes = is_remote;
                        continue;
                    }
                    // Some servers answer one request at a time.
                    Err(_) if self.calls.receiver_count() > 0 => {
                        probes = true;
                        continue;
                    }
                    Ok(Err(error)) => error,
                    Err(_) => format!("it did not list its tools within {} s", LIST_TIMEOUT.as_secs()),
                };
                if is_remote {
                    return error;
                }
                tracing::warn!(target: "crewlet_agents::mcp::client", server, error, "mcp_tools_not_listed");
                probes = true;
            }
        };
        tokio::select! {
            biased;
            () = Box::pin(subscribe(env, &peer, &changes)) => unreachable!("the subscription never ends"),
            why = lists => why,
        }
    }
}

/// From revision 2026-07-28 on, a server announces changes only to a subscription. Never ends.
async fn subscribe(env: &Env, peer: &Peer<RoleClient>, changes: &Changes) {
    let needs_one = peer.peer_info().is_some_and(|server| {
        let announces = server.capabilities.tools.as_ref().is_some_and(|tools| tools.list_changed == Some(true));
        announces && !server.protocol_version.has_initialize()
    });
    if !needs_one {
        return pending().await;
    }
    loop {
        if let Ok(mut subscription) = peer.listen(SubscriptionFilter::builder().tools_list_changed().build()).await {
            // The tools may have changed before the subscription began.
            changes.announce();
            while let Ok(Some(_)) = subscription.next().await {
                changes.announce();
            }
            changes.announce();
        }
        env.sleep(PROBE_EVERY).await;
    }
}
