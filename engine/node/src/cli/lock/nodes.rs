//! The requests of `crewlet lock` to the nodes' routes for leases. Each has one of three answers.
//!
//! Uses [`crate::cli::client`]. Tests: `engine/node/tests/node/together/lock.rs`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engine::env::{Env, Instant};
use reqwest::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cli::client::{Client, Unanswered, segment};
use crate::http::ApiError;
use crate::http::doubt::Undecided;
use crate::http::leases::LeaseRefusal;

/// How long a node may take to answer, beside the request's wait.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// A definite answer.
pub(super) enum Reply<T> {
    Yes(T),
    No(LeaseRefusal),
}

/// Why a request has no definite answer.
pub(super) struct Trouble {
    pub(super) kind: Kind,
    pub(super) why: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The node does not take this request: its arguments, its token, or its route.
    Rejected,
    /// Unknown, and nothing was written.
    Unknown,
    /// Unknown, and the write may be applied.
    InDoubt,
}

/// The nodes of one fleet, and one lease's name.
pub(super) struct Nodes {
    pub(super) env: Env,
    clients: Vec<Client>,
    path: String,
    /// The node that gets the next request.
    next: AtomicUsize,
}

impl Nodes {
    pub(super) fn new(env: &Env, clients: Vec<Client>, name: &str) -> Nodes {
        Nodes { env: env.clone(), clients, path: format!("/leases/{}", segment(name)), next: AtomicUsize::new(0) }
    }

    pub(super) fn count(&self) -> usize {
        self.clients.len()
    }

    /// Sends one request. The next goes to another node, unless this one has given a definite answer by then.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        action: &str,
        body: &(impl Serialize + Sync),
        by: Instant,
    ) -> Result<Reply<T>, Trouble> {
        let index = self.next.fetch_add(1, Ordering::Relaxed) % self.count();
        let (client, path) = (&self.clients[index], format!("{}/{action}", self.path));
        let reply = match self.env.within(by, client.post_silently(&path, body)).await {
            Ok(Ok((status, text))) => read(status, &text),
            Ok(Err(Unanswered { why, was_sent: true })) => Err((Kind::InDoubt, why)),
            Ok(Err(Unanswered { why, was_sent: false })) => Err((Kind::Unknown, why)),
            Err(_) => Err((Kind::InDoubt, "no answer in time".to_owned())),
        };
        reply
            .inspect(|_| self.next.store(index, Ordering::Relaxed))
            .map_err(|(kind, why)| Trouble { kind, why: format!("{}: {why}", client.address()) })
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
