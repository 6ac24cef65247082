//! The command line's connection to a running node.
//!
//! Uses [`crate::client`]. Tests: `engine/node/tests/http/cli.rs`, `engine/node/tests/node/access.rs`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use crewlet_state::support::outbound;
use nodeproto::api::config::Verdict;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Certificate, Method, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::exit::Exit;
use super::output::{Answer, Output, cell, tell, tell_lines};
use super::variables::{Sourced, SourcedText};
use crate::api_error::ApiError;
pub(crate) use crate::client::segment;
use crate::client::{self, RawReply, is_not_listening, root_cause, why_unreachable};
use crate::config;
use crate::http::extract::Warnings;

/// How long a node may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(35);

/// The API of a node that `crewlet run` starts without a file.
pub(crate) const DEFAULT_API: &str = "http://127.0.0.1:8080";

/// Which node to ask, and how to print its answer.
#[derive(Args, Clone, Debug)]
pub(crate) struct Connection {
    /// The address of a node's API. CREWLET_API_TOKEN has the token; the node of `crewlet run` on this machine needs none
    #[arg(long, global = true, env = "CREWLET_API", default_value = DEFAULT_API, value_name = "URL")]
    #[arg(value_parser = SourcedText)]
    api: Sourced,
    /// The addresses of several nodes of one fleet, separated by commas. If --api is the first and is down, the next one answers.
    /// The variable has no effect if --api is on the command line
    #[arg(long, global = true, env = "CREWLET_API_NODES", value_name = "URLS", value_parser = SourcedText)]
    api_nodes: Option<Sourced>,
    /// The PEM file of the authority that signed the node's certificate, instead of the system's authorities
    #[arg(long, global = true, env = "CREWLET_API_CA", value_name = "FILE", value_parser = super::variables::path())]
    api_ca: Option<PathBuf>,
    /// The format of the answer
    #[arg(long, global = true, value_enum, default_value = "text")]
    pub(crate) output: Output,
    /// Where the node listens. The host in `api` is then only the name in its certificate.
    #[arg(skip)]
    listener: Option<SocketAddr>,
}

impl Connection {
    /// The connection to a node that listens at `address`. The operator's address may belong to another fleet, so it supplies
    /// only the name in the certificate.
    pub(crate) fn at(&self, address: String) -> Connection {
        let given = Url::parse(self.api.text.trim()).into_iter().find(|url| url.scheme() == "https");
        let listener = address.strip_prefix("https://").and_then(|address| address.parse::<SocketAddr>().ok());
        let (api, listener) = match given.as_ref().and_then(Url::domain).zip(listener) {
            Some((name, listener)) => (format!("https://{name}:{}", listener.port()), Some(listener)),
            None => (address, None),
        };
        Connection { api: Sourced::flag(api), api_nodes: None, listener, ..self.clone() }
    }

    pub(crate) fn to(api: String, api_ca: Option<PathBuf>) -> Connection {
        Connection { api: Sourced::flag(api), api_nodes: None, api_ca, output: Output::Text, listener: None }
    }
}

/// The arguments of a command with subcommands that ask a node.
#[derive(Args)]
pub(crate) struct Asks<C: Subcommand> {
    #[command(subcommand)]
    pub(crate) command: C,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// The seat that a command is about.
#[derive(Args, Clone, Debug)]
pub(crate) struct SeatArg {
    /// The seat's handle
    pub(crate) handle: String,
}

impl SeatArg {
    /// A path below the seat.
    pub(crate) fn path(&self, below: &str) -> String {
        format!("/seats/{}/{below}", segment(&self.handle))
    }
}

/// A node whose warnings and refusals are printed for the operator.
pub(crate) struct Client {
    pub(crate) node: client::Client,
    is_local: bool,
}

/// An answer that is no success, already told to the operator.
pub(crate) type CommandResult<T> = Result<T, Exit>;

/// A request to a node.
#[derive(Default)]
pub(crate) struct Request<'a> {
    pub(crate) query: &'a [(&'a str, String)],
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Request<'_> {
    /// A request with a JSON body.
    pub(crate) fn json(body: &impl serde::Serialize) -> Self {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        Request { headers, body: serde_json::to_vec(body).expect("it has a JSON form"), ..Request::default() }
    }
}

impl Client {
    pub(crate) fn new(connection: &Connection) -> CommandResult<Client> {
        // A script that names one node may be waiting for that node.
        let nodes = connection.api_nodes.as_ref().filter(|nodes| nodes.is_flag || !connection.api.is_flag);
        let other = nodes.and_then(|nodes| super::fallback::instead_of(&connection.api.text, &nodes.text));
        let api = other.unwrap_or(&connection.api.text).trim().trim_end_matches('/').to_owned();
        // `localhost:8080` is a URL too, with the scheme `localhost`.
        if !["http:", "https:"].iter().any(|scheme| api.to_ascii_lowercase().starts_with(scheme)) {
            return Err(usage("--api or CREWLET_API: an address begins with http:// or https://"));
        }
        let url = Url::parse(&api).map_err(|error| usage(&format!("--api: {error}")))?;
        let is_local = match url.host_str() {
            _ if connection.listener.is_some() => true,
            Some("localhost") => true,
            Some(host) => host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback()),
            None => false,
        };
        let token = token(is_local)?;
        let token = token.as_deref().map(str::trim);
        if token.is_some_and(|token| HeaderValue::from_bytes(token.as_bytes()).is_err()) {
            return Err(usage("CREWLET_API_TOKEN has characters that no token has"));
        }
        if connection.api_ca.is_some() && url.scheme() != "https" && !is_local {
            return Err(usage("--api-ca needs an https:// address in --api"));
        }
        let cas = connection.api_ca.as_deref().map(authorities).transpose()?;
        let http = outbound::build(|| {
            let mut http = outbound::client().timeout(ANSWER_WITHIN);
            if let Some((name, listener)) = url.domain().zip(connection.listener) {
                http = http.no_proxy().resolve(name, listener);
            }
            cas.iter().fold(http, |http, cas| http.tls_certs_only(cas.clone()))
        });
        let http = http.map_err(|error| usage(&root_cause(&error).to_string()))?;
        Ok(Client { node: client::Client::new(&http, &api, token), is_local })
    }

    /// Whether the address is one of this machine, and no process listens there.
    pub(crate) async fn is_stopped_here(&self) -> bool {
        let asked = self.node.request(Method::GET, "/health").send();
        self.is_local && asked.await.is_err_and(|error| is_not_listening(&error))
    }

    /// The node's address, for a message.
    pub(crate) fn address(&self) -> &str {
        self.node.url()
    }

    /// Reads something from the node.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> CommandResult<Answer<T>> {
        self.ask(Method::GET, path, Request { query, ..Request::default() }).await
    }

    /// Asks the node to do something.
    pub(crate) async fn post<T: DeserializeOwned>(&self, path: &str) -> CommandResult<Answer<T>> {
        self.ask(Method::POST, path, Request::default()).await
    }

    /// Sends a request. An answer without a body reads as `()`.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        request: Request<'_>,
    ) -> CommandResult<Answer<T>> {
        self.ask_explained(method, path, request, |_| None).await
    }

    /// As [`ask`](Client::ask). `explain` may print a refusal in its own way.
    pub(crate) async fn ask_explained<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        request: Request<'_>,
        explain: impl FnOnce(&ApiError) -> Option<Exit>,
    ) -> CommandResult<Answer<T>> {
        let reply = self.exchange(method, path, &request).await.map_err(|error| self.unreachable(&error))?;
        if reply.status.is_success() {
            return self.decode(path, &reply);
        }
        let explained = reply.json().ok().and_then(|error| explain(&error));
        Err(explained.unwrap_or_else(|| refused(reply.status, &reply.text())))
    }

    /// As [`get`](Client::get), but `None` without a message where a later attempt may work.
    pub(crate) async fn get_unless_away<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> CommandResult<Option<Answer<T>>> {
        match self.exchange(Method::GET, path, &Request { query, ..Request::default() }).await {
            Ok(reply) if reply.status.is_success() => self.decode(path, &reply).map(Some),
            Ok(reply) if !reply.status.is_server_error() && reply.status != StatusCode::REQUEST_TIMEOUT => {
                Err(refused(reply.status, &reply.text()))
            }
            Ok(_) | Err(_) => Ok(None),
        }
    }

    /// Sends a request whose answer is no text. With `may_wait`, `None` without a message where a later attempt may work.
    pub(crate) async fn ask_bytes(
        &self,
        method: Method,
        path: &str,
        request: &Request<'_>,
        may_wait: bool,
    ) -> CommandResult<Option<bytes::Bytes>> {
        match self.exchange(method, path, request).await.map(|reply| (reply.status, reply.body)) {
            Ok((status, answer)) if status.is_success() => Ok(Some(answer)),
            Ok((StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT, _)) | Err(_) if may_wait => Ok(None),
            Ok((StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT, _)) if may_wait => Ok(None),
            Ok((status, answer)) => Err(refused(status, &String::from_utf8_lossy(&answer))),
            Err(error) => Err(self.unreachable(&error)),
        }
    }

    /// Opens the stream of events, without a limit on its time. `may_wait` is that of [`ask_bytes`](Client::ask_bytes).
    pub(crate) async fn open_events(
        &self,
        Request { query, headers, .. }: Request<'_>,
        may_wait: bool,
    ) -> CommandResult<Option<reqwest::Response>> {
        let request =
            self.node.request(Method::GET, "/events/stream").query(query).headers(headers).timeout(Duration::MAX);
        let response = match request.send().await {
            Ok(response) => response,
            Err(_) if may_wait => return Ok(None),
            Err(error) => return Err(self.unreachable(&error)),
        };
        let status = response.status();
        let kind = response.headers().get(CONTENT_TYPE);
        if status.is_success() && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream")) {
            return Ok(Some(response));
        }
        if may_wait && (status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT) {
            return Ok(None);
        }
        let text = response.text().await.unwrap_or_default();
        Err(refused(status, &text))
    }

    fn decode<T: DeserializeOwned>(&self, path: &str, reply: &RawReply) -> CommandResult<Answer<T>> {
        let written: Value = reply.json().map_err(|_| {
            tell!("crewlet: {}{path} answers, but is not a crewlet node", self.address());
            Exit::Failed
        })?;
        let read = T::deserialize(&written).map_err(|_| {
            tell!("crewlet: {}{path} answers, but runs another version of crewlet", self.address());
            Exit::Failed
        })?;
        Ok(Answer { written, read })
    }

    pub(crate) async fn ask_text(&self, method: Method, path: &str, request: Request<'_>) -> CommandResult<String> {
        let reply = self.exchange(method, path, &request).await.map_err(|error| self.unreachable(&error))?;
        if reply.status.is_success() { Ok(reply.text()) } else { Err(refused(reply.status, &reply.text())) }
    }

    async fn exchange(&self, method: Method, path: &str, request: &Request<'_>) -> reqwest::Result<RawReply> {
        let head = self.node.request(method, path).query(request.query).headers(request.headers.clone());
        let reply = RawReply::to(head.body(request.body.clone())).await?;
        Warnings::of(&reply.headers).for_each(|warning| tell!("crewlet: warning: {warning}"));
        Ok(reply)
    }

    fn unreachable(&self, error: &reqwest::Error) -> Exit {
        let (why, hint) = why_unreachable(error);
        tell!("crewlet: {}: {why}", self.address());
        tell!("  {hint}");
        Exit::Unknown
    }
}

fn authorities(file: &Path) -> CommandResult<Vec<Certificate>> {
    let bad = |why: &dyn std::fmt::Display| usage(&format!("--api-ca {}: {why}", cell(&file.to_string_lossy())));
    match Certificate::from_pem_bundle(&engine::input::pem(file).map_err(|error| bad(&error))?) {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) | Err(_) => Err(bad(&"it has no certificate in PEM format")),
    }
}

/// The operator's token. That of this machine's node is sent to no other machine.
fn token(is_local: bool) -> CommandResult<Option<String>> {
    let given = engine::input::variable("CREWLET_API_TOKEN").map_err(|error| usage(&error.to_string()))?;
    let own = || {
        let data = config::own_data_dir().filter(|_| is_local)?;
        // Without the file, the node says that it needs a token.
        engine::input::value(config::own_token_file(&data)).ok()
    };
    Ok(given.filter(|token| !token.is_empty()).or_else(own))
}

/// Prints a mistake in the arguments.
pub(crate) fn usage(what: &str) -> Exit {
    tell_lines(&format!("crewlet: {what}"));
    Exit::Usage
}

/// A refusal that no node wrote.
fn foreign(status: StatusCode) -> ApiError {
    let hint = match status {
        StatusCode::PAYLOAD_TOO_LARGE => "Let the proxy accept bodies of 4 MiB. In nginx: `client_max_body_size 4m`.",
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
            "The proxy has no reply from a node. A change may still have been made."
        }
        _ => "Check the address in --api or CREWLET_API, and the proxy's rules.",
    };
    ApiError::new(status, "not a crewlet node")
        .detail(format!("a proxy or another server answered {status}"))
        .hint(hint)
}

/// Prints the node's refusal: the text, what to do, and every problem.
fn refused(status: StatusCode, text: &str) -> Exit {
    let answer: ApiError = serde_json::from_str(text).unwrap_or_else(|_| foreign(status));
    let code = &*answer.error;
    // The detail of a document's refusal repeats its problems.
    let has_rules = code == "invalid_company" && !answer.problems.is_empty();
    let detail = if has_rules { Some("the document is refused") } else { answer.detail.as_deref() };
    tell!("crewlet: {}", detail.unwrap_or(code));
    for problem in &answer.problems {
        match (problem.get("node").and_then(Value::as_str), problem.get("path").and_then(Value::as_str)) {
            (Some(node), _) => tell!("  {node}: {}", verdict(&problem["verdict"])),
            (None, Some("")) => tell!("  {}", problem["rule"].as_str().unwrap_or_default()),
            (None, Some(path)) => tell!("  {path}: {}", problem["rule"].as_str().unwrap_or_default()),
            (None, None) => tell!("  {problem}"),
        }
    }
    let unauthorized = (status == StatusCode::UNAUTHORIZED)
        .then_some("set CREWLET_API_TOKEN to a token of `api.auth.tokens` in the file of that node");
    if let Some(hint) = unauthorized.or(answer.hint.as_deref()) {
        tell!("  {hint}");
    }
    match status {
        _ if code == "refused_by_some" => Exit::RefusedBySome,
        _ if code == "refused_by_all" => Exit::RefusedByAll,
        _ if code == "must_not_stop" => Exit::MustNotStop,
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY | StatusCode::PAYLOAD_TOO_LARGE => Exit::Usage,
        _ if code == "missing_scope" => Exit::Refused,
        _ if code == "no_keyring" || code == "inbox_full" => Exit::Refused,
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED | StatusCode::UNAUTHORIZED => Exit::Refused,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT => Exit::Unknown,
        _ => Exit::Failed,
    }
}

/// What a node said in a rehearsal.
fn verdict(verdict: &Value) -> String {
    match Verdict::deserialize(verdict) {
        Ok(Verdict::Builds) => "it can apply the document".to_owned(),
        Ok(Verdict::Faults(faults)) => faults.join("; "),
        Ok(Verdict::Unknown(why)) => format!("unknown: {why}"),
        Err(_) => verdict.to_string(),
    }
}
