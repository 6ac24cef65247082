//! Who sends a request, and what the sender may do: bearer tokens, compared in constant time, with their scopes and seats.
//!
//! A wrong token is refused even where none is needed, so that a client notices it at once. A route's first extractor names
//! its scope. Tests: in this file, `engine/node/tests/http/main.rs` and `engine/node/tests/node/access/scopes.rs`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use nodeproto::wait::Wait;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::Api;
use super::server::Peer;
use crate::api_error::ApiError;

/// The headers that a proxy adds to a request.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Scope {
    /// Reads everything but secrets.
    Read,
    /// Sends messages, and reads their replies.
    Send,
    /// Holds and lists leases, and reads and charges budgets.
    Coordinate,
    /// Takes backups, whose sealed records stay sealed.
    Backup,
    /// Reads `/metrics` from another host.
    Metrics,
    /// Everything. A configuration can start programs on every node, so a narrower scope would promise too much.
    Operate,
}

impl Scope {
    fn name(self) -> &'static str {
        match self {
            Scope::Read => "read",
            Scope::Send => "send",
            Scope::Coordinate => "coordinate",
            Scope::Backup => "backup",
            Scope::Metrics => "metrics",
            Scope::Operate => "operate",
        }
    }
}

/// What a token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scopes(u8);

impl Scopes {
    pub(crate) const ALL: Scopes = Scopes(u8::MAX);

    pub(crate) fn of(scopes: &[Scope]) -> Scopes {
        if scopes.contains(&Scope::Operate) {
            return Scopes::ALL;
        }
        Scopes(scopes.iter().fold(0, |bits, scope| bits | (1 << *scope as u8)))
    }

    fn has(self, scope: Scope) -> bool {
        self.0 & (1 << scope as u8) != 0
    }
}

/// What a token may do, and to which seats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) scopes: Scopes,
    /// `None`: the whole fleet.
    pub(crate) seats: Option<Arc<BTreeSet<String>>>,
}

impl Grant {
    pub(crate) const ALL: Grant = Grant { scopes: Scopes::ALL, seats: None };
}

/// The owner of a valid token.
#[derive(Clone)]
struct Bearer {
    id: String,
    grant: Grant,
    digest: [u8; 32],
}

/// The tokens of the API. Only their digests stay in memory.
#[derive(Clone, Default)]
pub struct Tokens(Vec<Bearer>);

impl Tokens {
    /// Tokens with every scope, each with its id, which is the author of what it writes.
    pub fn new<'a>(tokens: impl IntoIterator<Item = (&'a str, &'a str)>) -> Tokens {
        Tokens::scoped(tokens.into_iter().map(|(id, token)| (id, token, Grant::ALL)))
    }

    /// As [`Tokens::new`], each with its scopes and seats.
    pub(crate) fn scoped<'a>(tokens: impl IntoIterator<Item = (&'a str, &'a str, Grant)>) -> Tokens {
        let digested = |(id, token, grant): (&str, &str, _)| Bearer {
            id: id.to_owned(),
            grant,
            digest: Sha256::digest(token).into(),
        };
        Tokens(tokens.into_iter().map(digested).collect())
    }

    /// The owner of a token. Every token is compared, and each comparison takes the same time.
    fn bearer(&self, token: &[u8]) -> Option<&Bearer> {
        // A script may send the whole content of a token's file.
        let token = token.strip_prefix("\u{feff}".as_bytes()).unwrap_or(token);
        let digest: [u8; 32] = Sha256::digest(token).into();
        let mut found = None;
        for bearer in &self.0 {
            if bool::from(bearer.digest.ct_eq(&digest)) {
                found = Some(bearer);
            }
        }
        found
    }
}

/// Who may use the API. A reload replaces it.
pub(super) struct Admitted {
    pub(super) tokens: Tokens,
    /// Whether everyone may read what holds no configuration.
    pub(super) anonymous_read: bool,
}

impl Admitted {
    fn has(&self, bearer: &Bearer) -> bool {
        self.tokens.0.iter().any(|own| own.digest == bearer.digest && own.grant == bearer.grant)
    }
}

/// The sender of a read that has no end, with the rights that it had at the start.
pub(super) struct Caller(Option<Bearer>);

impl Caller {
    /// Waits until a reload has removed or changed the token, or has ended the anonymous reads that the caller relies on.
    pub(super) async fn until_revoked(&self, api: &Api) {
        let may_read = |bearer: &Bearer| bearer.grant.scopes.has(Scope::Read) && bearer.grant.seats.is_none();
        let is_revoked = |admitted: &Admitted| match &self.0 {
            Some(bearer) => !admitted.has(bearer) || !(may_read(bearer) || admitted.anonymous_read),
            None => !admitted.anonymous_read,
        };
        // The sender lives as long as the API.
        drop(api.0.admitted.subscribe().wait_for(is_revoked).await);
    }
}

/// The id of a token with the scope `operate`. A route takes this unless it is safe for a narrower scope.
#[derive(Clone, Debug)]
pub(super) struct Operator(pub(super) String);

/// The id of a token with the scope `send`.
pub(super) struct Sender(pub(super) String);

/// The id of a token with the scope `coordinate`.
pub(super) struct Coordinator(pub(super) String);

/// A token that may list leases and read one budget: it has the scope `coordinate` or `read`.
pub(super) struct Observer;

/// A token with the scope `backup`.
pub(super) struct Copier {
    /// Whether it has the scope `operate` too.
    pub(super) is_operator: bool,
}

/// A token with the scope `read`.
pub(super) struct Viewer;

/// A token that may read one message by its id: it has the scope `send` or `read`.
pub(super) struct Follower;

/// A reader of the metrics: a token with the scope `metrics` or `read`, a program on this host, or an anonymous reader.
pub(super) struct Scraper;

/// A token with the scope `read`, or everyone where the node allows it.
pub(super) struct Reader {
    has_token: bool,
}

impl Reader {
    /// The two readers for which the stream writes a view. Each client gets the text of its own kind.
    pub(super) const WITH_TOKEN: Reader = Reader { has_token: true };
    pub(super) const ANONYMOUS: Reader = Reader { has_token: false };

    pub(super) fn has_token(&self) -> bool {
        self.has_token
    }

    /// Hides the cause of a wait from an anonymous reader. A provider's words can quote a message or a part of a key.
    pub(super) fn redact(&self, wait: &mut Wait) {
        if !self.has_token {
            wait.why = "the cause is shown only with a token".to_owned();
        }
    }

    /// Hides the id of a delivery from an anonymous reader, if it may begin with a conversation's key and a colon.
    pub(super) fn redact_id(&self, id: &mut String) {
        // The id of a scheduled run ends in its time, whose colons follow no key. Neither do those of a webhook's id.
        let scheduled = id.rsplit_once('@').filter(|(_, due)| due.parse::<jiff::Timestamp>().is_ok());
        if !self.has_token && !id.starts_with("hook:") && scheduled.map_or(id.as_str(), |(name, _)| name).contains(':')
        {
            "<redacted>".clone_into(id);
        }
    }
}

/// Refuses a wrong token on every route.
pub(super) async fn identify(State(api): State<Api>, mut request: Request, next: Next) -> Response {
    let Some(value) = request.headers().get(AUTHORIZATION) else { return next.run(request).await };
    let token = value.as_bytes().split_at_checked(7).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer "));
    let Some(bearer) = token.and_then(|(_, token)| api.0.admitted.borrow().tokens.bearer(token).cloned()) else {
        return refuse("invalid_token");
    };
    // A read can wait for a reply that arrives after a revocation. A write must still report what it has done.
    let reader = request.method().is_safe().then(|| bearer.clone());
    request.extensions_mut().insert(bearer);
    let response = next.run(request).await;
    if reader.is_some_and(|reader| !api.0.admitted.borrow().has(&reader)) {
        return refuse("invalid_token");
    }
    response
}

/// The id of the token that [`identify`] accepted.
pub(super) fn token_id(request: &Request) -> Option<&str> {
    request.extensions().get::<Bearer>().map(|bearer| &*bearer.id)
}

fn refuse(error: &'static str) -> Response {
    let mut response = ApiError::new(StatusCode::UNAUTHORIZED, error)
        .hint("send `Authorization: Bearer` with a token of `api.auth.tokens`")
        .into_response();
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// Why a request may not use its route.
pub(super) enum Denied {
    NoToken,
    NoScope { id: String, needed: &'static [Scope] },
    OutsideSeats { id: String },
}

impl IntoResponse for Denied {
    fn into_response(self) -> Response {
        let forbidden = ApiError::new(StatusCode::FORBIDDEN, "missing_scope");
        let (id, needed) = match self {
            Denied::NoToken => return refuse("missing_token"),
            Denied::NoScope { id, needed } => (id, needed),
            Denied::OutsideSeats { id } => {
                let error = forbidden
                    .detail(format!("the token {id:?} is limited to its `seats`, and this path names none of them"))
                    .hint("use another token, or change its `seats` in `api.auth.tokens`, and reload the node");
                return ([(WWW_AUTHENTICATE, r#"Bearer error="insufficient_scope""#)], error).into_response();
            }
        };
        let scope = needed.iter().map(|scope| scope.name()).collect::<Vec<_>>().join("` or `");
        let mut response = forbidden
            .detail(format!("the token {id:?} lacks the scope `{scope}`"))
            .hint("use another token, or add the scope to its `scopes` in `api.auth.tokens`, and reload or restart the node")
            .into_response();
        let challenge = format!(r#"Bearer error="insufficient_scope", scope="{}""#, needed[0].name());
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge.parse().expect("the names are ASCII"));
        response
    }
}

/// The id of the request's token, if it has one of these scopes.
///
/// A token with seats passes only where the path's `{handle}` is one of them. A route with that parameter must keep to that seat.
async fn admit(parts: &mut Parts, needed: &'static [Scope]) -> Result<String, Denied> {
    let Bearer { id, grant, .. } = parts.extensions.get().cloned().ok_or(Denied::NoToken)?;
    if !needed.iter().any(|scope| grant.scopes.has(*scope)) {
        return Err(Denied::NoScope { id, needed });
    }
    let Some(seats) = grant.seats else { return Ok(id) };
    let path = RawPathParams::from_request_parts(parts, &()).await;
    let is_own = path.iter().flatten().any(|(name, value)| name == "handle" && seats.contains(value));
    if is_own { Ok(id) } else { Err(Denied::OutsideSeats { id }) }
}

impl FromRequestParts<Api> for Operator {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Operator, Denied> {
        admit(parts, &[Scope::Operate]).await.map(Operator)
    }
}

impl FromRequestParts<Api> for Sender {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Sender, Denied> {
        admit(parts, &[Scope::Send]).await.map(Sender)
    }
}

impl FromRequestParts<Api> for Coordinator {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Coordinator, Denied> {
        admit(parts, &[Scope::Coordinate]).await.map(Coordinator)
    }
}

impl FromRequestParts<Api> for Observer {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Observer, Denied> {
        admit(parts, &[Scope::Coordinate, Scope::Read]).await.map(|_| Observer)
    }
}

impl FromRequestParts<Api> for Copier {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Copier, Denied> {
        admit(parts, &[Scope::Operate, Scope::Backup]).await?;
        Ok(Copier { is_operator: admit(parts, &[Scope::Operate]).await.is_ok() })
    }
}

impl FromRequestParts<Api> for Viewer {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Viewer, Denied> {
        admit(parts, &[Scope::Read]).await.map(|_| Viewer)
    }
}

impl FromRequestParts<Api> for Follower {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Follower, Denied> {
        admit(parts, &[Scope::Send, Scope::Read]).await.map(|_| Follower)
    }
}

impl FromRequestParts<Api> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Caller, Infallible> {
        Ok(Caller(parts.extensions.get().cloned()))
    }
}

impl FromRequestParts<Api> for Scraper {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Scraper, Denied> {
        // A proxy on this host connects from loopback too, for a client that may be anywhere.
        let is_forwarded = PROXY_HEADERS.iter().any(|name| parts.headers.contains_key(*name));
        let is_local = parts.extensions.get::<Peer>().is_some_and(Peer::is_loopback) && !is_forwarded;
        if is_local || api.allows_anonymous_read() {
            return Ok(Scraper);
        }
        admit(parts, &[Scope::Metrics, Scope::Read]).await.map(|_| Scraper)
    }
}

impl FromRequestParts<Api> for Reader {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Reader, Denied> {
        match admit(parts, &[Scope::Read]).await {
            Ok(_) => Ok(Reader { has_token: true }),
            Err(_) if api.allows_anonymous_read() => Ok(Reader { has_token: false }),
            Err(denied) => Err(denied),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_hidden_only_if_it_may_begin_with_a_key() {
        let ids = ["m1", "daily@2026-01-01T09:00:00Z", "a@b.c:m1", "t1:m@2026-01-01T09:00:00Z"];
        let mut shown = ids.map(str::to_owned);
        for id in &mut shown {
            Reader::ANONYMOUS.redact_id(id);
        }
        assert_eq!(shown, [ids[0], ids[1], "<redacted>", "<redacted>"]);
    }

    #[test]
    fn token_names_its_id() {
        let tokens = Tokens::new([("ada", "secret-1"), ("ci", "secret-2")]);
        let id = |token: &[u8]| tokens.bearer(token).map(|bearer| &*bearer.id);
        assert_eq!(id(b"secret-1"), Some("ada"));
        assert_eq!(id(b"secret-2"), Some("ci"));
        for wrong in [&b""[..], b"secret-", b"secret-11", b"SECRET-1"] {
            assert_eq!(id(wrong), None);
        }
        assert!(Tokens::default().bearer(b"").is_none());
    }
}
