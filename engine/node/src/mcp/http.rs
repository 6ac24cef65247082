//! The HTTP requests to an MCP server, and what their failures say about a call. Tests: `turn/tests/tools/http.rs`.
//!
//! rmcp logs the errors of its transport. So the URL stays here, and no error quotes the server.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use reqwest::header::{HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use rmcp::ServiceError;
use rmcp::model::{ClientJsonRpcMessage, ErrorCode, JsonRpcMessage};
use rmcp::transport::DynamicTransportError;
use rmcp::transport::common::client_side_sse::BoxedSseResponse;
use rmcp::transport::streamable_http_client::{StreamableHttpClient, StreamableHttpError, StreamableHttpPostResponse};

use super::client::Changes;
use super::spec::{Endpoint, Spec};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// With these codes a server's transport rejects a request before it reaches a tool.
const REJECTS: [ErrorCode; 3] = [ErrorCode::PARSE_ERROR, ErrorCode::INVALID_REQUEST, ErrorCode(-32000)];

/// One for all servers, because it loads the root certificates.
static CLIENT: LazyLock<Result<reqwest::Client, String>> = LazyLock::new(|| {
    let client = crate::outbound::client().redirect(Policy::none()).retry(reqwest::retry::never());
    // A call on an idle connection that has died would have an unknown outcome.
    let client = client.pool_max_idle_per_host(0).connect_timeout(CONNECT_WITHIN);
    client.build().map_err(|error| format!("HTTPS does not work on this node: {error}"))
});

type Headers = HashMap<HeaderName, HeaderValue>;
type Failed = StreamableHttpError<Fault>;

/// Why a request has no answer. It holds no secret.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(super) struct Fault {
    why: String,
    /// False only if the server certainly did not work on the request.
    pub(super) may_have_run: bool,
}

impl Fault {
    /// The fault inside an error of rmcp's transport.
    pub(super) fn of(error: &DynamicTransportError) -> Option<&Fault> {
        match error.error.downcast_ref::<Failed>()? {
            StreamableHttpError::Client(fault) => Some(fault),
            _ => None,
        }
    }

    /// The fault inside the error of a request.
    pub(super) fn of_request(error: &ServiceError) -> Option<&Fault> {
        match error {
            ServiceError::TransportSend(error) => Fault::of(error),
            _ => None,
        }
    }

    fn status(status: u16) -> Fault {
        // A gateway sends 408 and 499 after it has passed a request on. 302 and 303 can follow a processed POST.
        let is_rejected = matches!(status, 301 | 307 | 308 | 400..=407 | 409..=498);
        let hint = if (300..400).contains(&status) { ", and the node follows no redirect" } else { "" };
        Fault { why: format!("it answers with HTTP status {status}{hint}"), may_have_run: !is_rejected }
    }
}

/// Sends the requests of one connection.
#[derive(Clone)]
pub(super) struct Http {
    client: reqwest::Client,
    url: Arc<str>,
    headers: Headers,
    spec: Arc<Spec>,
    changes: Changes,
}

impl Http {
    /// A failed request is announced to `changes`, so that the node probes the server at once.
    pub(super) fn new(spec: &Arc<Spec>, endpoint: &Endpoint, changes: Changes) -> Result<Http, String> {
        if !reqwest::Url::parse(&endpoint.url).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err("its url is no http or https URL".to_owned());
        }
        let header = |(name, value): (&String, &zeroize::Zeroizing<String>)| {
            let (Ok(name), Ok(mut value)) = (HeaderName::try_from(name), HeaderValue::from_str(value)) else {
                return Err(format!("its header {name} has characters that HTTP does not allow"));
            };
            value.set_sensitive(true);
            Ok((name, value))
        };
        let headers = endpoint.headers.iter().map(header).collect::<Result<_, _>>()?;
        Ok(Http { client: CLIENT.clone()?, url: Arc::from(&**endpoint.url), headers, spec: spec.clone(), changes })
    }

    fn with(&self, of_protocol: Headers) -> Headers {
        self.headers.clone().into_iter().chain(of_protocol).collect()
    }

    fn failed(&self, fault: Fault) -> Failed {
        self.changes.announce();
        StreamableHttpError::Client(fault)
    }

    fn fault(&self, error: StreamableHttpError<reqwest::Error>) -> Fault {
        let unreadable = || Fault { why: "its answer is no MCP message".to_owned(), may_have_run: true };
        match error {
            StreamableHttpError::Client(error) => match error.status() {
                Some(status) => Fault::status(status.as_u16()),
                None => self.broken(error.without_url()),
            },
            StreamableHttpError::HttpStatus(error) => Fault::status(error.status),
            StreamableHttpError::AuthRequired(_) => Fault::status(401),
            StreamableHttpError::InsufficientScope(_) => Fault::status(403),
            StreamableHttpError::SessionExpired => Fault::status(404),
            StreamableHttpError::ReservedHeaderConflict(name) => {
                Fault { why: format!("its header {name} belongs to the protocol"), may_have_run: false }
            }
            StreamableHttpError::ResponseBodyTooLarge { max_size } => {
                Fault { why: format!("its answer is above {max_size} bytes"), may_have_run: true }
            }
            // rmcp has the other statuses only in a text: `HTTP 400 Bad Request: BODY`.
            StreamableHttpError::UnexpectedServerResponse(text) => {
                let status = text.strip_prefix("HTTP ").and_then(|rest| rest.get(..3)?.parse().ok());
                status.map_or_else(unreadable, Fault::status)
            }
            _ => unreadable(),
        }
    }

    fn broken(&self, error: reqwest::Error) -> Fault {
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let cause = self.spec.secrets.redact(cause.to_string().as_bytes(), 200);
        let may_have_run = !error.is_connect() && !error.is_builder();
        let what = if may_have_run { "the connection broke" } else { "it cannot be reached" };
        Fault { why: format!("{what}: {cause}"), may_have_run }
    }
}

impl StreamableHttpClient for Http {
    type Error = Fault;

    async fn post_message(
        &self,
        _: Arc<str>,
        message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        _: Option<String>,
        headers: Headers,
    ) -> Result<StreamableHttpPostResponse, Failed> {
        let id = match &message {
            JsonRpcMessage::Request(request) => Some(request.id.to_string()),
            _ => None,
        };
        match self.client.post_message(self.url.clone(), message, session, None, self.with(headers)).await {
            // rmcp drops an error without the request's id, and the request would wait for its timeout.
            Ok(StreamableHttpPostResponse::Json(JsonRpcMessage::Error(answer), _))
                if id.is_some() && answer.id.as_ref().map(ToString::to_string) != id =>
            {
                let code = answer.error.code;
                let why = format!("it answers with JSON-RPC error {}", code.0);
                Err(self.failed(Fault { why, may_have_run: !REJECTS.contains(&code) }))
            }
            Ok(response) => {
                // Some servers say in this way that they have lost the session.
                if let StreamableHttpPostResponse::Json(JsonRpcMessage::Error(answer), _) = &response
                    && REJECTS.contains(&answer.error.code)
                {
                    self.changes.announce();
                }
                Ok(response)
            }
            // The server rejected the request for its session. rmcp opens a new one, and sends the request there.
            Err(StreamableHttpError::SessionExpired) => {
                self.changes.announce();
                Err(StreamableHttpError::SessionExpired)
            }
            Err(error) => Err(self.failed(self.fault(error))),
        }
    }

    async fn delete_session(
        &self,
        _: Arc<str>,
        session: Arc<str>,
        _: Option<String>,
        headers: Headers,
    ) -> Result<(), Failed> {
        let deleted = self.client.delete_session(self.url.clone(), session, None, self.with(headers)).await;
        // The node has left the session either way, and rmcp would log a failure as an error.
        deleted.map_err(|_| StreamableHttpError::ServerDoesNotSupportDeleteSession)
    }

    async fn get_stream(
        &self,
        _: Arc<str>,
        session: Option<Arc<str>>,
        last_event: Option<String>,
        _: Option<String>,
        headers: Headers,
    ) -> Result<BoxedSseResponse, Failed> {
        let stream = self.client.get_stream(self.url.clone(), session, last_event, None, self.with(headers)).await;
        stream.map_err(|error| match error {
            StreamableHttpError::ServerDoesNotSupportSse => StreamableHttpError::ServerDoesNotSupportSse,
            error => self.failed(self.fault(error)),
        })
    }
}
