//! The HTTP requests to an MCP server, and what their failures say about a call. Tests: `engine/node/agents/src/turn/tests/tools/http.rs`.
//!
//! rmcp logs the errors of its transport. So the URL stays here, and no error quotes the server.

mod reply;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::header::{ACCEPT, HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, RequestBuilder, Response, StatusCode};
use rmcp::ServiceError;
use rmcp::model::{ClientJsonRpcMessage, ClientRequest, ErrorCode, ErrorData, JsonRpcMessage};
use rmcp::transport::DynamicTransportError;
use rmcp::transport::common::client_side_sse::BoxedSseResponse;
use rmcp::transport::common::http_header::{HEADER_LAST_EVENT_ID, HEADER_SESSION_ID};
use rmcp::transport::streamable_http_client::{StreamableHttpClient, StreamableHttpError, StreamableHttpPostResponse};
use zeroize::Zeroizing;

use crate::Redactor;
use crate::changes::Changes;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// With these codes a server's transport rejects a request before it reaches a tool.
const REJECTS: [ErrorCode; 3] = [ErrorCode::PARSE_ERROR, ErrorCode::INVALID_REQUEST, ErrorCode(-32000)];

/// The headers that only the transport sets.
const RESERVED: [&str; 3] = ["accept", "last-event-id", "mcp-session-id"];

/// Where a server speaks Streamable HTTP. It holds secrets, and has no printed form.
#[derive(PartialEq, Eq)]
pub struct Endpoint {
    /// The server's URL.
    pub url: Zeroizing<String>,
    /// The headers of every request, by name.
    pub headers: BTreeMap<String, Zeroizing<String>>,
}

/// How the node sends HTTP requests.
#[derive(Clone)]
pub struct HttpSender {
    /// A client that was built [`with_call_settings`].
    pub client: reqwest::Client,
    /// Sends a request of that client. A simulation answers it instead.
    pub send: fn(RequestBuilder) -> BoxFuture<'static, reqwest::Result<Response>>,
}

/// Makes a client send each request once and on a new connection, so that a failure shows whether the call may have run.
pub fn with_call_settings(client: ClientBuilder) -> ClientBuilder {
    let client = client.redirect(Policy::none()).retry(reqwest::retry::never());
    // A call on an idle connection that has died would have an unknown outcome.
    client.pool_max_idle_per_host(0).connect_timeout(CONNECT_WITHIN)
}

type Headers = HashMap<HeaderName, HeaderValue>;
type Failed = StreamableHttpError<Fault>;

/// Why a request has no answer. It holds no secret.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct Fault {
    why: String,
    /// False only if the server certainly did not work on the request.
    pub(crate) may_have_run: bool,
}

impl Fault {
    /// The fault inside an error of rmcp's transport.
    pub(crate) fn of(error: &DynamicTransportError) -> Option<&Fault> {
        match error.error.downcast_ref::<Failed>()? {
            StreamableHttpError::Client(fault) => Some(fault),
            _ => None,
        }
    }

    /// The fault inside the error of a request.
    pub(crate) fn of_request(error: &ServiceError) -> Option<&Fault> {
        match error {
            ServiceError::TransportSend(error) => Fault::of(error),
            _ => None,
        }
    }

    fn unreadable() -> Fault {
        Fault { why: "its answer is no MCP message".to_owned(), may_have_run: true }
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
pub(crate) struct Http {
    sender: HttpSender,
    url: Arc<str>,
    headers: Headers,
    redactor: Redactor,
    changes: Changes,
}

impl Http {
    /// A failed request is announced to `changes`, so that the node probes the server at once.
    pub(crate) fn new(
        endpoint: &Endpoint,
        sender: HttpSender,
        redactor: Redactor,
        changes: Changes,
    ) -> Result<Http, String> {
        if !reqwest::Url::parse(&endpoint.url).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err("its url is no http or https URL".to_owned());
        }
        let header = |(name, value): (&String, &Zeroizing<String>)| {
            let (Ok(name), Ok(mut value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
            else {
                return Err(format!("its header {name} has characters that HTTP does not allow"));
            };
            value.set_sensitive(true);
            Ok((name, value))
        };
        let headers = endpoint.headers.iter().map(header).collect::<Result<_, _>>()?;
        Ok(Http { sender, url: Arc::from(&**endpoint.url), headers, redactor, changes })
    }

    fn with(&self, of_protocol: Headers) -> Headers {
        self.headers.clone().into_iter().chain(of_protocol).collect()
    }

    /// Sends a request with the headers of the server and of the protocol.
    async fn send(&self, request: RequestBuilder, session: Option<&str>, headers: Headers) -> Result<Response, Fault> {
        if let Some(name) = self.headers.keys().find(|name| RESERVED.contains(&name.as_str())) {
            return Err(Fault { why: format!("its header {name} belongs to the protocol"), may_have_run: false });
        }
        let request = request.header(ACCEPT, "text/event-stream, application/json");
        let request = request.headers(self.with(headers).into_iter().collect());
        let request = session.into_iter().fold(request, |request, id| request.header(HEADER_SESSION_ID, id));
        (self.sender.send)(request).await.map_err(|error| self.broken(error))
    }

    fn failed(&self, fault: Fault) -> Failed {
        self.changes.announce();
        StreamableHttpError::Client(fault)
    }

    fn broken(&self, error: reqwest::Error) -> Fault {
        let error = error.without_url();
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let cause = (self.redactor)(cause.to_string().as_bytes(), 200);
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
        let (id, is_discovery) = match &message {
            JsonRpcMessage::Request(sent) => {
                (Some(sent.id.clone()), matches!(sent.request, ClientRequest::DiscoverRequest(_)))
            }
            _ => (None, false),
        };
        let sent = self.send(self.sender.client.post(&*self.url).json(&message), session.as_deref(), headers).await;
        let response = sent.map_err(|fault| self.failed(fault))?;
        // The server rejected the request for its session. rmcp opens a new one, and sends the request there.
        if response.status() == StatusCode::NOT_FOUND && session.is_some() {
            self.changes.announce();
            return Err(StreamableHttpError::SessionExpired);
        }
        let status = response.status();
        let posted = self.posted(response, id.as_ref().map(|id| serde_json::json!(id).to_string())).await;
        // Every older server rejects `server/discover`. As a fault, that would hide why its `initialize` failed.
        if is_discovery && status.is_client_error() && !matches!(status.as_u16(), 401 | 403 | 429) {
            let error = match posted {
                Ok(StreamableHttpPostResponse::Json(JsonRpcMessage::Error(answer), _)) => answer.error,
                _ => ErrorData::invalid_request("the server rejects server/discover", None),
            };
            return Ok(StreamableHttpPostResponse::Json(JsonRpcMessage::error(error, id), None));
        }
        match posted {
            // rmcp drops an error without the request's id, and the request would wait for its timeout.
            Ok(StreamableHttpPostResponse::Json(JsonRpcMessage::Error(answer), _))
                if id.is_some()
                    && answer.id.as_ref().map(ToString::to_string) != id.as_ref().map(ToString::to_string) =>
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
            Err(fault) => Err(self.failed(fault)),
        }
    }

    async fn delete_session(
        &self,
        _: Arc<str>,
        session: Arc<str>,
        _: Option<String>,
        headers: Headers,
    ) -> Result<(), Failed> {
        let deleted = self.sender.client.delete_session(self.url.clone(), session, None, self.with(headers)).await;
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
        let request = self.sender.client.get(&*self.url);
        let request =
            last_event.into_iter().fold(request, |request, id| request.header(HEADER_LAST_EVENT_ID, id.as_bytes()));
        match self.send(request, session.as_deref(), headers).await {
            Ok(response) if response.status() == StatusCode::METHOD_NOT_ALLOWED => {
                Err(StreamableHttpError::ServerDoesNotSupportSse)
            }
            sent => sent.and_then(reply::stream_of).map_err(|fault| self.failed(fault)),
        }
    }
}
