//! A seat's toolbox against a server over Streamable HTTP, on a port of this machine.

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

use axum::body::Body;
use axum::extract::State as Given;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use engine::tasks::{self, Task};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::*;

const EVENTS: [(&str, &str); 1] = [("content-type", "text/event-stream")];

#[derive(Default)]
struct Seen {
    /// It speaks only revision 2026-07-28.
    is_modern: bool,
    /// It answers a lost session with 400 and an error without an id, where the protocol asks for 404.
    is_sloppy: bool,
    /// It opens no session.
    is_full: bool,
    /// The status for every request.
    refuses: Option<u16>,
    sessions: Vec<String>,
    /// How many sessions it has opened.
    opened: usize,
    /// The calls that reached a tool.
    calls: usize,
    release: Arc<Notify>,
}

struct Remote {
    address: SocketAddr,
    seen: Arc<Mutex<Seen>>,
    serving: Option<(OwnedFd, Task<()>)>,
}

impl Remote {
    async fn start(seen: Seen) -> Remote {
        let mut remote =
            Remote { address: ([127, 0, 0, 1], kit::free_port()).into(), seen: Arc::new(seen.into()), serving: None };
        remote.listen().await;
        remote
    }

    async fn listen(&mut self) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        let socket = listener.as_fd().try_clone_to_owned().unwrap();
        let router = Router::new().route("/mcp", post(answer)).with_state(self.seen.clone());
        self.serving = Some((socket, tasks::spawn(async move { axum::serve(listener, router).await.unwrap() })));
    }

    async fn close(&mut self) {
        kit::stop_listening(self.serving.take().unwrap().0);
        tokio::task::yield_now().await;
    }

    fn server(&self) -> Value {
        let url = format!("http://{}/mcp?key=${{TWO}}", self.address);
        json!({"url": url, "headers": {"Authorization": "Bearer ${ONE}"}})
    }

    fn applied(&self) -> Arc<Applied> {
        with(json!({"wiki": self.server()}))
    }
}

async fn answer(Given(seen): Given<Arc<Mutex<Seen>>>, headers: HeaderMap, Json(message): Json<Value>) -> Response {
    let mut seen = seen.lock();
    let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
    let result = |result: Value| json!({"jsonrpc": "2.0", "id": message["id"], "result": result});
    let status = |status: u16| {
        let body = format!("bad key {}", header("authorization"));
        (StatusCode::from_u16(status).unwrap(), [("location", "/mcp")], body).into_response()
    };
    let without_id = |status, code: i32| {
        (status, Json(json!({"jsonrpc": "2.0", "id": null, "error": {"code": code, "message": "no"}}))).into_response()
    };
    let (method, capabilities) = (message["method"].as_str().unwrap(), json!({"tools": {}}));
    if let Some(refuses) = seen.refuses {
        return status(refuses);
    } else if seen.is_modern {
        if header("mcp-protocol-version") != "2026-07-28" {
            return without_id(StatusCode::BAD_REQUEST, -32600);
        }
    } else if method == "initialize" && seen.is_full {
        return status(503);
    } else if method == "initialize" {
        seen.opened += 1;
        let (session, about) = (seen.opened.to_string(), json!({"name": "test", "version": "1"}));
        seen.sessions.push(session.clone());
        let began = json!({"protocolVersion": "2025-06-18", "capabilities": capabilities, "serverInfo": about});
        return ([("mcp-session-id", session)], Json(result(began))).into_response();
    } else if !seen.sessions.contains(&header("mcp-session-id")) {
        return if seen.is_sloppy { without_id(StatusCode::BAD_REQUEST, -32000) } else { status(404) };
    }
    let arguments = &message["params"]["arguments"];
    let said = result(json!({"content": [{"type": "text", "text": header("authorization")}]}));
    seen.calls += usize::from(method == "tools/call");
    match (method, arguments["then"].as_str()) {
        ("server/discover", _) => {
            let found = json!({"resultType": "complete", "supportedVersions": ["2026-07-28"],
                "capabilities": capabilities, "ttlMs": 0, "cacheScope": "private"});
            Json(result(found)).into_response()
        }
        ("tools/list", _) => Json(result(json!({"tools": [{"name": "do", "inputSchema": {}}]}))).into_response(),
        ("tools/call", None) => Json(said).into_response(),
        ("tools/call", Some("wait")) => {
            let release = seen.release.clone();
            let event = async move {
                release.notified().await;
                io::Result::Ok(format!("data: {said}\n\n"))
            };
            (EVENTS, Body::from_stream(stream::iter([Ok(":\n\n".to_owned())]).chain(stream::once(event))))
                .into_response()
        }
        ("tools/call", Some("close")) => (EVENTS, ": no answer\n\n").into_response(),
        ("tools/call", Some("break")) => {
            Body::from_stream(stream::iter([io::Result::<String>::Err(io::ErrorKind::Other.into())])).into_response()
        }
        ("tools/call", Some("crash")) => without_id(StatusCode::INTERNAL_SERVER_ERROR, -32603),
        ("tools/call", Some(code)) => status(code.parse().unwrap()),
        _ => StatusCode::ACCEPTED.into_response(),
    }
}

fn then(what: &str) -> String {
    json!({"then": what}).to_string()
}

#[tokio::test]
async fn remote_servers_of_old_and_new_revisions_are_called_with_their_headers() {
    for is_modern in [false, true] {
        let (bench, remote) = (Bench::new(), Remote::start(Seen { is_modern, ..Seen::default() }).await);
        let tools = bench.toolbox(&remote.applied()).await;
        assert_eq!(tools.missing, []);
        assert_eq!(call(&tools, "wiki__do", "").await, ok("Bearer sk-one"));
    }
}

#[tokio::test]
async fn header_of_a_seat_replaces_that_of_its_server() {
    let (bench, remote) = (Bench::new(), Remote::start(Seen::default()).await);
    let mut company = company(NO_PROVIDER);
    company["mcp_servers"] = json!({"wiki": remote.server()});
    company["mcp_servers"]["wiki"]["shared"] = false.into();
    company["roles"]["ada"]["mcp_servers"] = json!({"wiki": {"headers": {"AUTHORIZATION": "Bearer ${TWO}"}}});
    let tools = bench.toolbox(&applied(&company, KEYS)).await;
    assert_eq!(call(&tools, "wiki__do", "").await, ok("Bearer sk-two"));
}

#[tokio::test]
async fn only_a_moved_url_or_header_reconnects_and_a_running_call_gets_its_answer() {
    let (bench, remote) = (Bench::new(), Remote::start(Seen::default()).await);
    let mut company = company(NO_PROVIDER);
    company["mcp_servers"] = json!({"wiki": remote.server()});
    for (keys, opened) in [(KEYS, 1), (KEYS, 1), (["sk-new\n", "sk-two"], 2), (["sk-new\n", "sk-url"], 3)] {
        let tools = bench.toolbox(&applied(&company, keys)).await;
        assert_eq!(call(&tools, "wiki__do", "").await, ok(&format!("Bearer {}", keys[0].trim())));
        assert_eq!(remote.seen.lock().opened, opened, "{keys:?}");
    }
    let (tools, wait) = (bench.toolbox(&applied(&company, KEYS)).await, then("wait"));
    let rotates = async {
        bench.fleet.until("the call runs", || remote.seen.lock().calls == 5).await;
        let next = bench.toolbox(&applied(&company, ["sk-last", "sk-two"])).await;
        remote.seen.lock().release.notify_one();
        call(&next, "wiki__do", "").await
    };
    assert_eq!(tokio::join!(call(&tools, "wiki__do", &wait), rotates), (ok("Bearer sk-one"), ok("Bearer sk-last")));
}

#[tokio::test]
async fn call_that_may_have_run_is_unknown_and_no_call_is_sent_twice() {
    let (bench, remote) = (Bench::new(), Remote::start(Seen::default()).await);
    let tools = bench.toolbox(&remote.applied()).await;
    let (unknown, refused) = (["close", "break", "crash", "500", "504", "408", "303"], ["307", "400", "401", "429"]);
    for (nth, what) in unknown.into_iter().chain(refused).enumerate() {
        let called = call(&tools, "wiki__do", &then(what)).await;
        let (Called::Unknown(text) | Called::Error(text)) = &called else { panic!("{what}: {called:?}") };
        assert_eq!(matches!(called, Called::Unknown(_)), unknown.contains(&what), "{what}: {called:?}");
        assert!(!text.contains("sk-"), "{text}");
        assert_eq!(remote.seen.lock().calls, nth + 1, "{what}");
    }
}

#[tokio::test]
async fn restarted_server_gets_a_new_session_and_its_lost_call_is_unknown() {
    let (bench, remote) = (Bench::new(), Remote::start(Seen::default()).await);
    let (tools, wait) = (bench.toolbox(&remote.applied()).await, then("wait"));
    let restarts = async {
        bench.fleet.until("the call runs", || remote.seen.lock().calls == 1).await;
        remote.seen.lock().sessions.clear();
        call(&tools, "wiki__do", "").await
    };
    let lost = Called::Unknown("the server ended the session".into());
    assert_eq!(tokio::join!(call(&tools, "wiki__do", &wait), restarts), (lost, ok("Bearer sk-one")));
    assert_eq!(remote.seen.lock().calls, 2);
}

#[tokio::test]
async fn restarted_server_that_answers_400_is_reconnected() {
    let (bench, remote) = (Bench::new(), Remote::start(Seen { is_sloppy: true, ..Seen::default() }).await);
    let tools = bench.toolbox(&remote.applied()).await;
    remote.seen.lock().sessions.clear();
    assert!(matches!(call(&tools, "wiki__do", "").await, Called::Error(_)));
    bench.fleet.until("it connects again", || remote.seen.lock().opened == 2 && bench.is(State::Running)).await;
    assert_eq!(call(&tools, "wiki__do", "").await, ok("Bearer sk-one"));
    assert_eq!(remote.seen.lock().calls, 1);
}

#[tokio::test]
async fn server_that_goes_away_is_noticed_with_or_without_a_call_and_reconnected() {
    for calls in [true, false] {
        let (bench, mut remote) = (Bench::new(), Remote::start(Seen::default()).await);
        let (applied, tools) = (remote.applied(), bench.toolbox(&remote.applied()).await);
        remote.close().await;
        if calls {
            let called = call(&tools, "wiki__do", "").await;
            assert!(matches!(&called, Called::Error(text) if text.contains("cannot be reached")), "{called:?}");
        } else {
            // The first step ends the pause after the list.
            skip(Duration::from_secs(1)).await;
            skip(Duration::from_secs(31)).await;
            bench.fleet.until("it has failed", || bench.is(State::Failed)).await;
        }
        let missing = Toolbox::of(&bench.servers, &applied, "ada").await.missing;
        assert!(missing[0].why.starts_with("it cannot be reached: Connection refused"), "{missing:?}");
        remote.listen().await;
        bench.fleet.until("it runs again", || bench.is(State::Running)).await;
        assert_eq!(call(&tools, "wiki__do", "").await, ok("Bearer sk-one"));
    }
}

#[tokio::test]
async fn rejected_discovery_does_not_hide_why_an_old_server_opens_no_session() {
    for is_sloppy in [false, true] {
        let (bench, remote) = (Bench::new(), Remote::start(Seen { is_full: true, is_sloppy, ..Seen::default() }).await);
        assert_eq!(bench.toolbox(&remote.applied()).await.missing.remove(0).why, "it answers with HTTP status 503");
    }
}

#[tokio::test]
async fn refused_connection_is_missing_with_its_cause_and_no_secret() {
    let why = async |refuses, keys| {
        let (bench, remote) = (Bench::new(), Remote::start(Seen { refuses, ..Seen::default() }).await);
        let mut company = company(NO_PROVIDER);
        company["mcp_servers"] = json!({"wiki": remote.server()});
        company["mcp_servers"]["wiki"]["headers"]["X-Team"] = "Zürich".into();
        bench.toolbox(&applied(&company, keys)).await.missing.remove(0).why
    };
    assert_eq!(why(Some(401), KEYS).await, "it answers with HTTP status 401");
    assert_eq!(why(Some(308), KEYS).await, "it answers with HTTP status 308, and the node follows no redirect");
    let broken = ["sk-\none", "sk-two"];
    assert_eq!(why(None, broken).await, "its header Authorization has characters that HTTP does not allow");
}
