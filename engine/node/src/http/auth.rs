//! Who sends a request: bearer tokens, compared in constant time.
//!
//! A wrong token is refused even where none is needed, so that a client notices it at once. Tests: in this file, and
//! `engine/node/tests/http.rs`.

use axum::extract::{FromRequestParts, Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use coordproto::wait::Wait;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::Api;
use super::error::ApiError;

/// The tokens of the API. Only their digests stay in memory.
#[derive(Clone, Default)]
pub struct Tokens(Vec<(String, [u8; 32])>);

impl Tokens {
    /// Tokens, each with its id, which is the author of what it writes.
    pub fn new<'a>(tokens: impl IntoIterator<Item = (&'a str, &'a str)>) -> Tokens {
        Tokens(tokens.into_iter().map(|(id, token)| (id.to_owned(), Sha256::digest(token).into())).collect())
    }

    /// The id of a token. Every token is compared, and each comparison takes the same time.
    fn id(&self, token: &[u8]) -> Option<&str> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        let mut found = None;
        for (id, own) in &self.0 {
            if bool::from(own.ct_eq(&digest)) {
                found = Some(&**id);
            }
        }
        found
    }
}

/// The operator who sent a request.
#[derive(Clone, Debug)]
pub(super) struct Operator(pub(super) String);

/// Anyone who may read: an operator, or everyone where the node allows it.
pub(super) struct Reader {
    has_token: bool,
}

impl Reader {
    /// Hides the cause of a wait from a reader without a token. A provider's words can quote a message or a part of a key.
    pub(super) fn redact(&self, wait: &mut Wait) {
        if !self.has_token {
            wait.why = "the cause is shown only with a token".to_owned();
        }
    }
}

/// Refuses a wrong token on every route.
pub(super) async fn identify(State(api): State<Api>, mut request: Request, next: Next) -> Response {
    if let Some(value) = request.headers().get(AUTHORIZATION) {
        let token = value.as_bytes().split_at_checked(7).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer "));
        match token.and_then(|(_, token)| api.0.tokens.id(token)) {
            Some(id) => {
                let operator = Operator(id.to_owned());
                request.extensions_mut().insert(operator);
            }
            None => return refuse("invalid_token"),
        }
    }
    next.run(request).await
}

fn refuse(error: &'static str) -> Response {
    let mut response = ApiError::new(StatusCode::UNAUTHORIZED, error)
        .hint("send `Authorization: Bearer` with a token of `api.auth.tokens`")
        .into_response();
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

impl FromRequestParts<Api> for Operator {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Operator, Response> {
        parts.extensions.get::<Operator>().cloned().ok_or_else(|| refuse("missing_token"))
    }
}

impl FromRequestParts<Api> for Reader {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Reader, Response> {
        let has_token = parts.extensions.get::<Operator>().is_some();
        if api.0.anonymous_read || has_token {
            return Ok(Reader { has_token });
        }
        Err(refuse("missing_token"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_names_its_id() {
        let tokens = Tokens::new([("ada", "secret-1"), ("ci", "secret-2")]);
        assert_eq!(tokens.id(b"secret-1"), Some("ada"));
        assert_eq!(tokens.id(b"secret-2"), Some("ci"));
        for wrong in [&b""[..], b"secret-", b"secret-11", b"SECRET-1"] {
            assert_eq!(tokens.id(wrong), None);
        }
        assert_eq!(Tokens::default().id(b""), None);
    }
}
