//! The requests to the nodes' routes for leases. Each has one of three answers.
//!
//! Uses [`super::Client`]. Tests: `engine/node/tests/node/together/lock.rs`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engine::env::{Env, Instant};
use nodeproto::api::error::Undecided;
use nodeproto::api::leases::{AcquireLease, HeldLease, LeaseRefusal, ReleasedLease};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Client, RawReply, segment, why_unreachable};
use crate::api_error::ApiError;

/// How long a node may take to answer, beside the request's wait.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// A definite answer.
pub enum Reply<T> {
    Yes(T),
    No(LeaseRefusal),
}

/// Why a request has no definite answer.
pub struct Trouble {
    pub kind: Kind,
    pub why: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The node does not take this request: its arguments, its token, or its route.
    Rejected,
    /// Unknown, and nothing was written.
    Unknown,
    /// Unknown, and the write may be applied.
    InDoubt,
}

/// The nodes of one fleet, and one lease's name.
pub(crate) struct Nodes {
    pub(crate) env: Env,
    clients: Vec<Client>,
    name: String,
    /// The node that gets the next request.
    next: AtomicUsize,
}

impl Nodes {
    pub(crate) fn new(env: &Env, clients: Vec<Client>, name: &str) -> Nodes {
        Nodes { env: env.clone(), clients, name: name.to_owned(), next: AtomicUsize::new(0) }
    }

    pub(crate) fn count(&self) -> usize {
        self.clients.len()
    }

    /// Sends one request. The next goes to another node, unless this one has given a definite answer by then.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        action: &str,
        body: &(impl Serialize + Sync),
        by: Instant,
    ) -> Result<Reply<T>, Trouble> {
        let index = self.next.fetch_add(1, Ordering::Relaxed) % self.count();
        let client = &self.clients[index];
        let reply = self.env.within(by, client.ask_lease(&self.name, action, body)).await;
        let reply = reply.unwrap_or_else(|_| Err(client.trouble(Kind::InDoubt, "no answer in time")));
        reply.inspect(|_| self.next.store(index, Ordering::Relaxed))
    }
}

impl Client {
    pub async fn acquire(
        &self,
        name: &str,
        terms: &AcquireLease,
        wait_seconds: u64,
    ) -> Result<Reply<HeldLease>, Trouble> {
        self.ask_lease(name, &format!("acquire?wait={wait_seconds}"), terms).await
    }

    pub async fn renew(&self, held: &HeldLease) -> Result<Reply<HeldLease>, Trouble> {
        self.ask_lease(&held.name, "renew", held).await
    }

    pub async fn release(&self, held: &HeldLease) -> Result<Reply<ReleasedLease>, Trouble> {
        self.ask_lease(&held.name, "release", held).await
    }

    async fn ask_lease<T: DeserializeOwned>(
        &self,
        name: &str,
        action: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<Reply<T>, Trouble> {
        let request = self.request(Method::POST, &format!("/leases/{}/{action}", segment(name))).json(body);
        let reply = RawReply::to(request).await.map_err(|error| {
            let (why, hint) = why_unreachable(&error);
            let kind = if error.is_connect() { Kind::Unknown } else { Kind::InDoubt };
            self.trouble(kind, &format!("{why}. {}", hint.trim_end_matches('.')))
        })?;
        read(reply.status, &reply.text()).map_err(|(kind, why)| self.trouble(kind, &why))
    }

    fn trouble(&self, kind: Kind, why: &str) -> Trouble {
        Trouble { kind, why: format!("{}: {why}", self.url) }
    }
}

/// Only the node's own refusal is a no. A 409 of a proxy is unknown.
fn read<T: DeserializeOwned>(status: StatusCode, text: &str) -> Result<Reply<T>, (Kind, String)> {
    if status == StatusCode::OK
        && let Ok(yes) = serde_json::from_str(text)
    {
        return Ok(Reply::Yes(yes));
    }
    if status == StatusCode::CONFLICT
        && let Ok(no) = serde_json::from_str::<LeaseRefusal>(text)
        && matches!(&*no.error, "held" | "not_held")
    {
        return Ok(Reply::No(no));
    }
    let Ok(error) = serde_json::from_str::<ApiError>(text) else {
        return Err((Kind::InDoubt, format!("its answer ({status}) is not that of a crewlet node")));
    };
    let detail = error.detail.as_deref().unwrap_or(&error.error);
    let why = error.hint.as_ref().map_or_else(|| detail.to_owned(), |hint| format!("{detail}; {hint}"));
    Err(match status {
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            let why = "it has no routes for leases: it runs an older version of crewlet, or the address has a wrong \
                       path. Upgrade the node, or give --url";
            (Kind::Rejected, why.to_owned())
        }
        StatusCode::UNAUTHORIZED => {
            let hint = "set CREWLET_API_TOKEN to a token of `api.auth.tokens` in the file of that node";
            (Kind::Rejected, format!("{detail}; {hint}"))
        }
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS | StatusCode::CONFLICT => (Kind::InDoubt, why),
        _ if status.is_client_error() => (Kind::Rejected, why),
        _ if matches!(serde_json::from_str(text), Ok(Undecided { in_doubt: false, .. })) => (Kind::Unknown, why),
        _ => (Kind::InDoubt, why),
    })
}
