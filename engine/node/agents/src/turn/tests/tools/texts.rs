//! What a server really sends reaches the model as text, over each transport.

use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use axum::{Json, Router};

use super::*;

/// A server whose tool `say` answers with its argument `text`, as it is.
const CHILD: &str = r#"
import json, sys
for line in sys.stdin:
    message = json.loads(line)
    if "id" in message:
        text = message.get("params", {}).get("arguments", {}).get("text", "")
        result = json.loads(sys.argv[1])[message["method"]].replace("TEXT", text)
        print('{"jsonrpc":"2.0","id":%s,"result":%s}' % (message["id"], result), flush=True)
"#;

/// The result of each method, as a text.
fn results() -> Value {
    let (about, advice) = (json!({"name": "t", "version": "1"}), format!("Search first.{}", "!".repeat(9_000)));
    let hello = json!({"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": about, "instructions": advice});
    json!({
        "initialize": hello.to_string(),
        "tools/list": r#"{"tools":[{"name":"say","inputSchema":{}}]}"#,
        "tools/call": r#"{"content":[{"type":"text","text":TEXT}]}"#,
    })
}

fn child() -> Value {
    json!({"command": "python3", "args": ["-c", CHILD, results().to_string()]})
}

/// The same server over HTTP. It refuses a client that does not name itself.
async fn remote(kind: &'static str) -> (Value, Task<()>) {
    let answer = move |headers: HeaderMap, Json(message): Json<Value>| async move {
        assert_eq!(headers["user-agent"], concat!("crewlet/", env!("CARGO_PKG_VERSION")));
        let text = message["params"]["arguments"]["text"].as_str().unwrap_or_default();
        let result = results()[message["method"].as_str().unwrap()].as_str().unwrap_or_default().replace("TEXT", text);
        let body = format!(r#"{{"jsonrpc":"2.0","id":{},"result":{result}}}"#, message["id"]);
        let status = if result.is_empty() { StatusCode::ACCEPTED } else { StatusCode::OK };
        (status, [("content-type", kind)], if kind.ends_with("json") { body } else { format!("data: {body}\n\n") })
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = json!({"url": format!("http://{}/", listener.local_addr().unwrap())});
    (server, tasks::spawn(async move { axum::serve(listener, Router::new().route("/", post(answer))).await.unwrap() }))
}

#[tokio::test]
async fn half_an_emoji_is_replaced_and_an_unreadable_answer_ends_its_call() {
    let ((plain, _plain), (events, _events)) = (remote("application/json").await, remote("text/event-stream").await);
    for server in [child(), plain, events] {
        let bench = Bench::new();
        let tools = bench.toolbox(&with(json!({"wiki": server}))).await;
        let say = async |text: &str| call(&tools, "wiki__say", &json!({"text": text}).to_string()).await;
        assert_eq!(say("NaN").await, Called::Unknown("its answer is no MCP message".to_owned()), "{server}");
        assert_eq!(say(r#""cut \ud83d""#).await, ok("cut \u{fffd}"), "{server}");
    }
}

#[tokio::test]
async fn instructions_of_a_server_reach_the_seats_that_use_it_up_to_their_limit() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Says("yes".to_owned())).await);
    let mut company = company(&provider.url);
    (company["mcp_servers"], company["roles"]["bob"]) = (json!({"wiki": child()}), json!({"tools": []}));
    let node = fleet.node("n1", &company).await;
    node.servers.apply(&company_of(&node.runtime)).await.unwrap();
    for (handle, advice) in [("ada", Some((true, 8 << 10))), ("bob", None)] {
        node.says(&seat(handle), "work").await;
        let request = provider.requests().pop().unwrap();
        let told = request.body["messages"][0]["content"].as_str().unwrap();
        let told = told.split_once("\n\nThe server wiki says about its tools:\n");
        assert_eq!(told.map(|(_, text)| (text.starts_with("Search first."), text.len())), advice);
        assert_eq!(request.headers["user-agent"], concat!("crewlet/", env!("CARGO_PKG_VERSION")));
    }
}
