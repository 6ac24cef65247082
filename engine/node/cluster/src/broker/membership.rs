//! Reads and changes the members of a node's cluster, and the replicas of its streams.
//!
//! Each request goes through the node's own server. [`nodeproto::members`] decides. Tests: `engine/node/tests/node/members.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::requests::StreamConfig;
use engine::broker::access::Access;
use engine::broker::member::ClusterMember;
use engine::env::Env;
use nodeproto::members::{Group, Stream};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

/// The tag of a server whose node brings the records of its time alone.
pub(super) const BRINGS_DATA: &str = "crewlet-brings-data";
/// The tag of a server that has started without its damaged records.
pub(super) const ACCEPTED_LOSS: &str = "crewlet-accepted-loss";
/// The tag of a server that runs without a store, because its member has none yet.
pub(super) const EMPTY_STORE: &str = "crewlet-empty-store";

/// How long a request may take. The meta leader waits 4 s for the leaders of the streams.
const ASK_WITHIN: Duration = Duration::from_secs(6);

/// The error code for a stream that does not exist.
const NO_STREAM: u16 = 10059;

/// The requests about the members of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Membership {
    user: Access,
    system: Access,
    env: Env,
}

/// What a member's server says about its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberTags {
    /// It has records from its time alone that the cluster still lacks.
    pub brings_data: bool,
    /// It has started without its damaged records, and the cluster has had no leaders since.
    pub has_accepted_loss: bool,
    /// It has no store, and waits until it may create one.
    pub has_empty_store: bool,
}

/// A reply of a server's monitoring.
#[derive(Deserialize)]
struct Monitored<T> {
    server: Server,
    data: T,
}

#[derive(Deserialize)]
struct Server {
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Deserialize)]
struct Reply {
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    code: u16,
    #[serde(default)]
    err_code: u16,
    #[serde(default)]
    description: String,
}

/// Selects the servers that reply to a request for all.
#[derive(Serialize)]
struct Selection<'a> {
    server_name: &'a str,
    exact_match: bool,
}

impl Membership {
    pub(super) fn new(server: &ClusterMember) -> Membership {
        Membership { user: server.user.clone(), system: server.system.clone(), env: server.env.clone() }
    }

    /// The members, as the meta leader sees them.
    ///
    /// # Errors
    /// Unknown, also without a meta leader.
    pub async fn members(&self) -> Result<Group, Unknown> {
        #[derive(Serialize)]
        struct Request {
            leader_only: bool,
        }
        #[derive(Deserialize)]
        struct Jsz {
            meta_cluster: Group,
        }
        let request = Request { leader_only: true };
        let reply: Monitored<Jsz> = self.ask(&self.system, "$SYS.REQ.SERVER.PING.JSZ", &request, ASK_WITHIN).await?;
        Ok(reply.data.meta_cluster)
    }

    /// All streams, as their leaders see them.
    ///
    /// # Errors
    /// Unknown, also when one stream has no leader.
    pub async fn streams(&self) -> Result<Vec<Stream>, Unknown> {
        const LIST: &str = "$JS.API.STREAM.LIST";
        #[derive(Deserialize)]
        struct List {
            total: usize,
            streams: Vec<Stream>,
            #[serde(default)]
            missing: Vec<String>,
        }
        let List { total, streams, missing } = self.ask(&self.user, LIST, &(), ASK_WITHIN).await?;
        if streams.len() < total || !missing.is_empty() {
            return Err(Unknown::settled("ask", LIST, Cause::Leaderless));
        }
        Ok(streams)
    }

    /// Gives a stream these settings. The brokers then copy its records to new replicas.
    ///
    /// # Errors
    /// Unknown. The change may still be applied.
    pub async fn resize(&self, stream: &StreamConfig) -> Result<(), Unknown> {
        let subject = format!("$JS.API.STREAM.UPDATE.{}", stream.name);
        let reply = self.ask::<IgnoredAny>(&self.user, &subject, stream, ASK_WITHIN).await;
        reply.map(drop).map_err(|unknown| Unknown::in_flight("resize", &*stream.name, unknown.cause))
    }

    /// Makes the members elect another leader. A new leader adds the replicas that streams lack.
    ///
    /// # Errors
    /// Unknown. The election may still happen.
    pub async fn elect(&self) -> Result<(), Unknown> {
        let request = serde_json::Map::new();
        let reply = self.ask::<IgnoredAny>(&self.system, "$JS.API.META.LEADER.STEPDOWN", &request, ASK_WITHIN).await;
        reply.map(drop).map_err(|unknown| Unknown::in_flight("elect", "members", unknown.cause))
    }

    /// Asks the leader of a stream to step down for another member. That takes milliseconds, and no election timer.
    ///
    /// # Errors
    /// Unknown, also if that member has no current replica.
    pub async fn hand_over(&self, stream: &str, member: &str) -> Result<(), Unknown> {
        #[derive(Serialize)]
        struct Request<'a> {
            placement: Placement<'a>,
        }
        #[derive(Serialize)]
        struct Placement<'a> {
            preferred: &'a str,
        }
        let request = Request { placement: Placement { preferred: member } };
        let subject = format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream}");
        let reply = self.ask::<IgnoredAny>(&self.user, &subject, &request, ASK_WITHIN).await;
        reply.map(drop).map_err(|unknown| Unknown::in_flight("hand over", stream, unknown.cause))
    }

    /// Removes a member from the meta group. The brokers then move its replicas to other members.
    ///
    /// # Errors
    /// Unknown. The change may still be applied.
    pub async fn remove(&self, peer_id: &str) -> Result<(), Unknown> {
        #[derive(Serialize)]
        struct Request<'a> {
            peer_id: &'a str,
        }
        let request = Request { peer_id };
        let reply = self.ask::<IgnoredAny>(&self.system, "$JS.API.SERVER.REMOVE", &request, ASK_WITHIN).await;
        reply.map(drop).map_err(|unknown| Unknown::in_flight("remove member", peer_id, unknown.cause))
    }

    /// What this member's server says about its store.
    ///
    /// # Errors
    /// Unknown, if that server does not reply in time.
    pub async fn tags(&self, member: &str, within: Duration) -> Result<MemberTags, Unknown> {
        let selection = Selection { server_name: member, exact_match: true };
        let reply: Monitored<IgnoredAny> =
            self.ask(&self.system, "$SYS.REQ.SERVER.PING.ROUTEZ", &selection, within).await?;
        let has = |wanted: &str| reply.server.tags.iter().any(|tag| tag == wanted);
        Ok(MemberTags {
            brings_data: has(BRINGS_DATA),
            has_accepted_loss: has(ACCEPTED_LOSS),
            has_empty_store: has(EMPTY_STORE),
        })
    }

    /// Whether this bucket has ever stored a record.
    ///
    /// # Errors
    /// Unknown, if no leader replies in time.
    pub async fn was_written(&self, bucket: &str, within: Duration) -> Result<bool, Unknown> {
        #[derive(Deserialize)]
        struct Info {
            state: State,
        }
        #[derive(Deserialize)]
        struct State {
            last_seq: u64,
        }
        match self.ask::<Info>(&self.user, &format!("$JS.API.STREAM.INFO.KV_{bucket}"), &(), within).await {
            Ok(info) => Ok(info.state.last_seq > 0),
            Err(Unknown { cause: Cause::Unavailable { err_code: NO_STREAM, .. }, .. }) => Ok(false),
            Err(unknown) => Err(unknown),
        }
    }

    /// The other end of each route connection of the node's own server.
    pub(super) async fn routes(&self) -> Result<Vec<String>, Unknown> {
        #[derive(Deserialize)]
        struct Routez {
            routes: Option<Vec<Route>>,
        }
        #[derive(Deserialize)]
        struct Route {
            #[serde(default)]
            remote_name: String,
        }
        let reply: Monitored<Routez> = self.ask(&self.system, "$SYS.REQ.SERVER.{own}.ROUTEZ", &(), ASK_WITHIN).await?;
        Ok(reply.data.routes.into_iter().flatten().map(|route| route.remote_name).collect())
    }

    /// Makes the node's own server read its file again. A signal would end a server that has just started.
    pub(super) async fn reload(&self) -> Result<(), Unknown> {
        self.ask::<IgnoredAny>(&self.system, "$SYS.REQ.SERVER.{own}.RELOAD", &(), ASK_WITHIN).await.map(drop)
    }

    /// Sends one request on a connection of its own, because requests are rare. `{own}` stands for the server's id.
    async fn ask<T: DeserializeOwned>(
        &self,
        access: &Access,
        subject: &str,
        request: &(impl Serialize + Sync),
        within: Duration,
    ) -> Result<T, Unknown> {
        let garbage = |error: serde_json::Error| Cause::Garbage(error.to_string().into());
        let exchange = Box::pin(async {
            let payload = Some(serde_json::to_vec(request).map_err(garbage)?).filter(|json| json != b"null");
            let client = access.connect_once().await.map_err(|_| Cause::Disconnected)?;
            let subject_is_reload = subject.ends_with(".RELOAD");
            let subject = subject.replace("{own}", &client.server_info().server_id);
            let reply = client.request(subject, payload.unwrap_or_default().into()).await;
            let reply = reply.map_err(|error| match error.kind() {
                async_nats::RequestErrorKind::NoResponders => Cause::NoResponders,
                _ => Cause::Timeout,
            })?;
            match serde_json::from_slice::<Reply>(&reply.payload).map_err(garbage)?.error {
                // Only JetStream numbers its errors. A refused reload has its cause in words.
                Some(Refusal { err_code: 0, description, .. }) if subject_is_reload => {
                    Err(Cause::Garbage(description.into()))
                }
                Some(Refusal { code, err_code, .. }) => Err(Cause::Unavailable { code, err_code }),
                None => serde_json::from_slice(&reply.payload).map_err(garbage),
            }
        });
        let reply = self.env.within(self.env.now() + within, exchange).await;
        reply.unwrap_or(Err(Cause::Timeout)).map_err(|cause| Unknown::settled("ask", subject, cause))
    }
}
