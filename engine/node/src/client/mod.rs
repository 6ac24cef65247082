//! The client of a node's API, for the commands, the load generator and the tests. It prints nothing, and repeats no request.
//!
//! Uses [`nodeproto::api`]. Tests: `engine/node/tests/http/cli.rs`.

mod calls;
pub mod leases;

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;

/// One node. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    url: String,
    token: Option<String>,
    timeout: Option<Duration>,
}

/// A whole reply, with any status.
#[derive(Debug)]
pub struct RawReply {
    pub url: String,
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Why a call has no result. None of these means that a write was not applied.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Unanswered(#[from] reqwest::Error),
    #[error("{}: {}: {}", .0.url, .0.status, .0.text())]
    Status(Box<RawReply>),
    #[error("{0}: {1}")]
    Unreadable(String, serde_json::Error),
}

impl From<CallError> for String {
    fn from(error: CallError) -> String {
        error.to_string()
    }
}

impl Client {
    pub fn new(http: &reqwest::Client, url: &str, token: Option<&str>) -> Client {
        Client { http: http.clone(), url: url.to_owned(), token: token.map(str::to_owned), timeout: None }
    }

    /// The same node, with another time limit for each call.
    #[must_use]
    pub fn within(&self, timeout: Duration) -> Client {
        Client { timeout: Some(timeout), ..self.clone() }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}{path}", self.url));
        let request = self.token.iter().fold(request, |request, token| with_token(request, token));
        self.timeout.into_iter().fold(request, RequestBuilder::timeout)
    }
}

/// A token may have any letters, and reqwest's `bearer_auth` takes only ASCII.
fn with_token(request: RequestBuilder, token: &str) -> RequestBuilder {
    match HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()) {
        Ok(mut value) => {
            value.set_sensitive(true);
            request.header(AUTHORIZATION, value)
        }
        // The request then fails with reqwest's own error.
        Err(_) => request.bearer_auth(token),
    }
}

impl RawReply {
    pub(crate) async fn to(request: RequestBuilder) -> reqwest::Result<RawReply> {
        let mut reply = request.send().await?;
        let url = reply.url().to_string();
        let status = reply.status();
        let headers = std::mem::take(reply.headers_mut());
        Ok(RawReply { url, status, headers, body: reply.bytes().await? })
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// An empty body reads as `()`.
    pub fn json<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_slice(if self.body.is_empty() { b"null" } else { &self.body })
    }
}

/// Why a request got no answer, and what to do.
pub(crate) fn why_unreachable(error: &reqwest::Error) -> (String, &'static str) {
    let cause = root_cause(error);
    let start = "Start a node with `crewlet run`, or name one with --api or CREWLET_API.";
    match cause.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(why @ rustls::CertificateError::ExpiredContext { .. })) => {
            (format!("its certificate is not accepted: {why}"), "Renew it, as docs/operating/certificates.md says.")
        }
        Some(rustls::Error::InvalidCertificate(why)) => (
            format!("its certificate is not accepted: {why}"),
            "Name its authority with --api-ca or CREWLET_API_CA, and use a host that the certificate names.",
        ),
        Some(_) => (format!("the TLS handshake failed: {cause}"), "A node without `api.tls` needs http://."),
        None if error.is_timeout() => ("no answer in time".to_owned(), start),
        None if is_not_listening(error) => ("no node answers".to_owned(), start),
        None if cause.downcast_ref().is_some_and(hyper::Error::is_parse) => {
            ("its answer is not HTTP".to_owned(), "A node with `api.tls` needs https://.")
        }
        None => (format!("no node answers: {cause}"), start),
    }
}

/// The innermost cause of an error.
pub(crate) fn root_cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    loop {
        // The `source` of an I/O error skips the error that it wraps.
        error = match (error.downcast_ref().and_then(io::Error::get_ref), error.source()) {
            (Some(wrapped), _) => wrapped,
            (None, Some(source)) => source,
            (None, None) => return error,
        };
    }
}

/// Whether no process listens at the address. A failed TLS handshake is a connect error too, but a node runs there.
pub(crate) fn is_not_listening(error: &reqwest::Error) -> bool {
    root_cause(error).downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Makes a name safe as one segment of a path.
pub(crate) fn segment(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}
