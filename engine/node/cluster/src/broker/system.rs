//! Asks a node's own server about itself and its links, through the system account.
//!
//! Uses `access`. Tests: `engine/node/tests/node/faults.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, RequestErrorKind};
use coordproto::answer::{Cause, Unknown};
use engine::broker::access::Access;
use engine::broker::member::ClusterMember;
use engine::clocks::ClockReading;
use engine::env::Env;
use futures_util::future::join_all;
use jiff::Timestamp;
use nodeproto::cluster::View;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::watch;

/// How long a server may take to reply.
const REPLY_WITHIN: Duration = Duration::from_secs(2);

const VIEW: &str = r#"{"account":"CREWLET","streams":true}"#;

/// The system account of a node's server. It connects on demand. Clones share the connection.
#[derive(Clone)]
pub struct System(Arc<Shared>);

struct Shared {
    access: Access,
    env: Env,
    client: Mutex<Option<Client>>,
    is_closed: AtomicBool,
    /// The ids of the servers with a route, by name. A server has a new id after each start.
    ids: Mutex<BTreeMap<String, String>>,
    /// Tells the supervisor why the node distrusts the store.
    distrust: watch::Sender<Option<String>>,
}

#[derive(Deserialize)]
pub(super) struct Reply<T> {
    pub(super) data: T,
}

#[derive(Deserialize)]
struct Stamped {
    server: Stamp,
}

#[derive(Deserialize)]
struct Stamp {
    name: String,
    time: Timestamp,
}

#[derive(Deserialize)]
struct Varz {
    mem: u64,
}

#[derive(Deserialize)]
struct Routez {
    routes: Option<Vec<Route>>,
}

#[derive(Deserialize)]
struct Route {
    remote_name: String,
    remote_id: String,
}

impl Routez {
    fn into_ids(self) -> BTreeMap<String, String> {
        self.routes.into_iter().flatten().map(|route| (route.remote_name, route.remote_id)).collect()
    }
}

/// The ids of the servers to which the client's server has a route, by name.
pub(super) async fn route_ids(client: &Client) -> Result<BTreeMap<String, String>, Cause> {
    let routez: Reply<Routez> = ask_server(client, None, "ROUTEZ", "").await?;
    Ok(routez.data.into_ids())
}

/// Sends a monitoring request to the server with this id, or to the client's own.
pub(super) async fn ask_server<T: DeserializeOwned>(
    client: &Client,
    id: Option<&str>,
    what: &'static str,
    options: &'static str,
) -> Result<T, Cause> {
    let id = id.map_or_else(|| client.server_info().server_id, str::to_owned);
    let reply = client.request(format!("$SYS.REQ.SERVER.{id}.{what}"), options.into()).await;
    let reply = reply.map_err(|error| match error.kind() {
        RequestErrorKind::NoResponders => Cause::NoResponders,
        _ => Cause::Disconnected,
    })?;
    serde_json::from_slice(&reply.payload).map_err(|error| Cause::Garbage(error.to_string().into()))
}

impl System {
    pub(super) fn new(server: &ClusterMember) -> System {
        let access = server.system.clone();
        let env = server.env.clone();
        System(Arc::new(Shared {
            access,
            env,
            client: Mutex::default(),
            is_closed: AtomicBool::new(false),
            ids: Mutex::default(),
            distrust: watch::Sender::default(),
        }))
    }

    /// What the server knows about its streams and their leaders.
    ///
    /// # Errors
    /// Unknown, if the server does not reply.
    pub async fn view(&self) -> Result<View, Unknown> {
        self.ask(None, "JSZ", VIEW).await
    }

    /// The same from those of these servers that reply.
    ///
    /// # Errors
    /// Unknown, if the node's own server does not reply.
    pub async fn views_of(&self, names: &BTreeSet<String>) -> Result<Vec<View>, Unknown> {
        let ids = self.routes().await?;
        let asked = Vec::from_iter(names.iter().filter_map(|name| Some(self.ask(Some(ids.get(name)?), "JSZ", VIEW))));
        Ok(join_all(asked).await.into_iter().flatten().collect())
    }

    /// The resident memory of the server's process, in bytes.
    ///
    /// # Errors
    /// Unknown, if the server does not reply.
    pub async fn memory(&self) -> Result<u64, Unknown> {
        self.ask::<Varz>(None, "VARZ", "{}").await.map(|varz| varz.mem)
    }

    /// For each of these servers, whether it replies. A message crosses one route at most, so a reply proves the link.
    ///
    /// # Errors
    /// Unknown, if the node's own server does not reply.
    pub async fn reached(&self, names: &BTreeSet<String>) -> Result<BTreeMap<String, bool>, Unknown> {
        let reach = async |name: &String| {
            let known = self.0.ids.lock().get(name).cloned();
            if self.replies(known.as_deref()).await {
                return Ok((name.clone(), true));
            }
            let ids = self.routes().await?;
            let current = ids.get(name).filter(|id| known.as_ref() != Some(*id)).cloned();
            *self.0.ids.lock() = ids;
            Ok((name.clone(), self.replies(current.as_deref()).await))
        };
        join_all(names.iter().map(reach)).await.into_iter().collect()
    }

    /// The clocks of those of these servers that reply, the own one included.
    ///
    /// # Errors
    /// Unknown, if the node's own server does not reply.
    pub async fn clocks(&self, names: &BTreeSet<String>) -> Result<Vec<(String, ClockReading)>, Unknown> {
        let env = &self.0.env;
        let ids = self.routes().await?;
        let read = |id: Option<String>| async move {
            let asked = env.now();
            let Stamped { server } = self.request(id.as_deref(), "HEALTHZ", r#"{"js-enabled-only":true}"#).await?;
            Ok::<_, Unknown>((server.name, ClockReading::new(server.time, asked, env)))
        };
        let asked: Vec<_> = ids
            .into_iter()
            .filter(|(name, _)| names.contains(name))
            .map(|(_, id)| Some(id))
            .chain([None])
            .map(read)
            .collect();
        Ok(join_all(asked).await.into_iter().flatten().filter(|(name, _)| names.contains(name)).collect())
    }

    /// Stops the server, and treats its store as damaged for this reason. See [`Damage`](super::Damage).
    pub fn distrust_store(&self, why: String) {
        self.0.distrust.send_replace(Some(why));
    }

    /// Closes the connection for good, so that it does not report the server's stop as an error.
    pub(super) async fn close(&self) {
        self.0.is_closed.store(true, Ordering::SeqCst);
        let client = self.0.client.lock().take();
        // A pending request has a clone, so a drop would leave the connection open.
        if let Some(client) = client {
            let _already_closed = client.drain().await;
        }
    }

    /// Waits for the next [`System::distrust_store`].
    pub(super) async fn distrusted(&self) -> Option<String> {
        let mut reports = self.0.distrust.subscribe();
        reports.changed().await.ok()?;
        reports.borrow().clone()
    }

    /// Whether the server with this id replies in time. A server without an id has no route.
    async fn replies(&self, id: Option<&str>) -> bool {
        id.is_some() && self.request::<IgnoredAny>(id, "IDZ", "").await.is_ok()
    }

    async fn routes(&self) -> Result<BTreeMap<String, String>, Unknown> {
        self.ask(None, "ROUTEZ", "").await.map(Routez::into_ids)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        id: Option<&str>,
        what: &'static str,
        options: &'static str,
    ) -> Result<T, Unknown> {
        self.request::<Reply<T>>(id, what, options).await.map(|reply| reply.data)
    }

    /// Sends a request to the server with this id, or to the own one.
    async fn request<T: DeserializeOwned>(
        &self,
        id: Option<&str>,
        what: &'static str,
        options: &'static str,
    ) -> Result<T, Unknown> {
        let Shared { access, env, client: kept, is_closed, .. } = &*self.0;
        let exchange = async {
            let known = kept.lock().clone().filter(|client| client.connection_state() == State::Connected);
            let client = match known {
                Some(client) => client,
                None => access.connect_once().await.map_err(|_| Cause::Disconnected)?,
            };
            if is_closed.load(Ordering::SeqCst) {
                return Err(Cause::Disconnected);
            }
            *kept.lock() = Some(client.clone());
            ask_server(&client, id, what, options).await
        };
        let replied = env.within(env.now() + REPLY_WITHIN, Box::pin(exchange)).await.unwrap_or(Err(Cause::Timeout));
        if matches!(replied, Err(Cause::Timeout | Cause::Disconnected)) {
            // The client library never forgets a request without a reply.
            *kept.lock() = None;
        }
        replied.map_err(|cause| Unknown::settled(what, "broker", cause))
    }
}
