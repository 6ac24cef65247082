//! What an MCP server can send: over standard output, as a JSON body, and as an event.

use super::rig::SCRIPT;
use super::*;

const TRANSPORTS: [&str; 3] = ["json", "events", "child"];

impl Rig {
    /// A node with one server for each of [`TRANSPORTS`].
    async fn with_tools() -> Rig {
        let rig = Rig::start().await;
        let remote = |path: &str| json!({"url": format!("{}/{path}", rig.server)});
        rig.apply(json!({"json": remote("json"), "events": remote("events"), "child": child("one", 0)}), json!({}))
            .await;
        rig
    }

    /// The size and the beginning of what the model reads after a call.
    async fn call(&self, server: &str, arguments: Value) -> (Value, String) {
        let read = self.results(json!({"calls": 1, "tool": format!("{server}__make"), "arguments": arguments})).await;
        (read["bytes"].clone(), read["last"].as_str().unwrap().to_owned())
    }
}

/// A child process whose list of tools has this size.
fn child(kind: &str, size: usize) -> Value {
    json!({"command": "python3", "args": [SCRIPT, "stdio", kind, size.to_string()]})
}

/// A structured result of 15 MB in tiny objects. Parsed as a whole, each of its two million objects takes 600 bytes.
#[tokio::test]
async fn large_structured_result_costs_little_memory() {
    let (rig, kept) = (Rig::with_tools().await, limit("the result that the model reads").most);
    for server in TRANSPORTS {
        assert_eq!(rig.call(server, json!({"text": kept})).await.0, kept, "{server}");
    }
    for server in TRANSPORTS {
        let before = rig.peak();
        let (bytes, text) = rig.call(server, json!({"structure": 15_000_000})).await;
        assert!(bytes == kept && text.starts_with(r#"{"rows":[{"n":0},{"n":0},"#), "{server}: {bytes} {text}");
        // The allocator takes huge pages for each thread, so even a small result can add 10 MiB.
        assert!(rig.grown(before) < 32 * MIB, "{server}: {} MiB more", rig.grown(before) / MIB);
    }
    rig.still_serves().await;
}

#[tokio::test]
#[ignore = "slow: each transport reads 16 MiB twice"]
async fn answer_is_read_below_its_limits_and_unknown_above() {
    let (rig, kept) = (Rig::with_tools().await, limit("the result that the model reads").most);
    let [bytes, values] = limits("a message of an MCP server");
    for server in TRANSPORTS {
        assert_eq!(rig.call(server, json!({"text": bytes.most - 200})).await.0, kept, "{server}");
        assert_eq!(rig.call(server, json!({"values": values.most - 20})).await.1, "x", "{server}");
        for (order, limit) in [(json!({"values": 20 * values.most}), &values), (json!({"endless": true}), &bytes)] {
            let (_, text) = rig.call(server, order).await;
            assert!(text.starts_with("The outcome of this call is unknown"), "{server}: {text}");
            limit.is_named(&text);
        }
    }
    rig.still_serves().await;
}

#[tokio::test]
#[ignore = "slow: its servers list 16 MiB and 1,000 pages"]
async fn list_of_tools_is_read_below_its_limits_and_fails_its_server_above() {
    let rig = Rig::start().await;
    let [bytes, values, pages] = limits("the list of a server's tools");
    for (kind, limit, below) in [("bytes", bytes, 1000), ("values", values, 100), ("pages", pages, 0)] {
        let (small, large) = (format!("small-{kind}"), format!("large-{kind}"));
        let far = if kind == "pages" { 1000 } else { 3 };
        rig.apply(json!({&small: child(kind, limit.most - below)}), json!({"tools": []})).await;
        rig.logged(&["mcp_server_running", &small]).await;
        rig.apply(json!({&large: child(kind, far * limit.most)}), json!({"tools": []})).await;
        let line = rig.logged(&["mcp_server_failed", &large]).await;
        limit.is_named(&line.split_once("its list of tools").unwrap_or_else(|| panic!("{line}")).1);
    }
    rig.still_serves().await;
}

#[tokio::test]
async fn tools_and_standard_error_above_their_limits_are_left_out() {
    let rig = Rig::start().await;
    let (offered, began) = (limit("tools for a provider that refuses more"), rig.node.env.now());
    for (tools, is_above) in [(offered.most, false), (20 * offered.most, true)] {
        assert!(!rig.node.read("log").contains("tools_above_limit"));
        rig.apply(json!({"t": child("tools", tools)}), json!({})).await;
        assert_eq!(rig.turn(json!({"offered": true})).await["reply"], offered.name);
        if is_above {
            let line = rig.logged(&["tools_above_limit"]).await;
            offered.is_named(&line.split_once("tools_above_limit").unwrap().1);
            assert_eq!(line.matches("t/t").count(), tools - offered.most, "it names each of the others");
        }
    }
    let [lines, bytes] = limits("a child's standard error in the log");
    for (error_lines, error_bytes) in [(1, bytes.most), (1, 20 * MIB), (100 * lines.most, 2 * bytes.most)] {
        let arguments = json!({"error_lines": error_lines, "error_bytes": error_bytes});
        rig.results(json!({"calls": 1, "tool": "t__t0", "arguments": arguments})).await;
    }
    rig.still_serves().await;
    let (log, whole) = (rig.node.read("log"), "e".repeat(bytes.most));
    // The limit holds for each minute, and a busy machine can take several.
    let minutes = 1 + usize::try_from(rig.node.env.now().since(began).as_secs() / 60).unwrap();
    let logged = log.matches(&whole).count();
    assert!((lines.most..=minutes * lines.most).contains(&logged), "{logged} lines in {minutes} minutes");
    assert!(!log.contains(&format!("{whole}e")));
}
