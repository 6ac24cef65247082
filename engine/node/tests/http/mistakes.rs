//! Requests that a client meant otherwise, and a library program beside the nodes.

use super::cli::run;
use super::flags::{configured, told};
use super::*;

/// The API's description names the routes and their fields, so this covers a new route too.
#[tokio::test]
async fn field_of_any_json_body_in_the_query_is_refused_by_name() {
    let node = configured().await;
    let (description, mut checked) = (node.get("/openapi.json").await.1, Vec::new());
    // The body of these routes is a whole document, or may be a plain text.
    let has_fields = |path: &str| !path.starts_with("/config") && !path.ends_with("/messages");
    for (path, methods) in description["paths"].as_object().unwrap().iter().filter(|it| has_fields(it.0)) {
        let path = path.replace("{run}", "1");
        let parts: Vec<_> = path.split('/').map(|part| if part.starts_with('{') { "ada" } else { part }).collect();
        for (method, operation) in methods.as_object().unwrap() {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            let schema = schema["$ref"].as_str().map_or(schema, |name| description.pointer(&name[1..]).unwrap());
            let fields = schema["properties"].as_object().into_iter().flat_map(|fields| fields.keys());
            for field in fields {
                let target = format!("{}?{field}=1", parts.join("/"));
                let request = node.request(method.to_uppercase().parse().unwrap(), &target);
                let (status, detail, _) = told(request.json(&json!({"text": "hi"}))).await;
                assert!(status == 400 && detail.contains(&format!("no parameter `{field}`")), "{target}: {detail}");
                checked.push(target);
            }
        }
    }
    for target in ["/budgets/charge?seat=1", "/leases/ada/acquire?ttl_ms=1"] {
        assert!(checked.iter().any(|it| it == target), "{checked:?}");
    }
}

/// With a misspelled key, the message would join the history that all senders share.
#[tokio::test]
async fn message_with_an_unknown_parameter_is_refused_and_not_stored() {
    let node = configured().await;
    for name in ["id", "text", "conversation_id"] {
        let request = node.request(Method::POST, &format!("/seats/ada/messages?{name}=7"));
        let (status, detail, _) = told(request.json(&json!({"id": "m1", "text": "hello"}))).await;
        assert!(status == 400 && detail.contains(&format!("`{name}`. It reads: conversation")), "{status} {detail}");
    }
    assert_eq!(node.get("/seats/ada/messages/m1").await.0, 404);
}

/// `curl -d` and `fetch` choose the first two types.
#[tokio::test]
async fn message_with_another_content_type_loses_neither_its_key_nor_its_id() {
    let node = configured().await;
    let post = |kind: &str, body: String| {
        answer(node.request(Method::POST, "/seats/ada/messages").header("content-type", kind).body(body))
    };
    for kind in ["text/plain;charset=UTF-8", "application/octet-stream", "text/json"] {
        for message in [
            json!({"text": "I live at 1 Elm Street.", "conversation": "ticket-1"}),
            json!({"text": "Where do I live?", "conversation": "ticket-2", "id": "m1"}),
            json!({"text": "hi", "id": "m1"}),
        ] {
            let (status, reply) = post(kind, message.to_string()).await;
            assert!(status == 400 && reply["hint"].to_string().contains("application/json"), "{kind}: {reply}");
        }
    }
    let form = "application/x-www-form-urlencoded";
    assert_eq!(post(form, json!({"text": "hi", "id": 7}).to_string()).await.0, 400);
    assert_eq!(node.store.inbox().waiting("ada", 9).await, Ok(vec![]));
    for body in [json!({"text": "hi", "id": "m1"}).to_string(), "text=hi&id=m1".to_owned()] {
        assert_eq!(post(form, body).await.1, json!({"id": "m1"}));
    }
}

#[tokio::test]
async fn message_with_a_key_in_a_place_that_the_node_does_not_read_is_refused() {
    let node = configured().await;
    let post = |query: &str| node.request(Method::POST, &format!("/seats/ada/messages?{query}")).body("hi");
    for request in [post("conversation_id=t1"), post("Conversation=t1"), post("").header("x-conversation-id", "t1")] {
        let (status, detail, _) = told(request).await;
        assert!(status == 400 && detail.contains(" conversation"), "{status} {detail}");
    }
    assert_eq!(node.store.inbox().waiting("ada", 9).await, Ok(vec![]));
    assert_eq!(told(post("conversation=t1").header("x-conversation-id", "7")).await.0, 202);
}

#[tokio::test]
async fn slash_in_a_name_and_text_for_a_number_are_explained() {
    let node = configured().await;
    let post = |path: &str, body: Value| answer(node.request(Method::POST, path).json(&body));
    for (status, reply) in
        [post("/leases/jobs/nightly/acquire", json!({})).await, node.get("/seats/ada/messages/a/b").await]
    {
        assert!(status == 404 && reply["error"] == "not_found" && reply["hint"].to_string().contains("%2F"), "{reply}");
    }
    assert_eq!(post("/leases/jobs%2Fnightly/acquire", json!({})).await.1["name"], "lock:jobs/nightly");
    for (path, field, value, advice) in [
        ("/leases/a/acquire", "ttl_ms", json!("30s"), "a whole number of milliseconds"),
        ("/leases/a/renew", "token", json!("7"), "a whole number without quotes"),
        ("/budgets/charge", "tokens", json!(-1), "a positive whole number"),
    ] {
        let (status, reply) = post(path, json!({field: value})).await;
        let detail = reply["detail"].as_str().unwrap();
        assert!(status == 422 && detail.contains(field) && detail.contains(advice), "{detail}");
    }
}

#[tokio::test]
async fn lease_name_with_an_invisible_character_is_granted_with_a_warning() {
    let node = configured().await;
    let acquire = |name: &str| told(node.request(Method::POST, &format!("/leases/{name}/acquire")).json(&json!({})));
    for (name, cause) in [("job%0D", "carriage return"), ("job:%20a", "space"), ("%EF%BB%BFjob", "U+FEFF")] {
        let (status, _, warning) = acquire(name).await;
        assert!(status == 200 && warning.contains(cause), "{name}: {status} {warning}");
    }
    assert_eq!(acquire("K%C3%B6ln%20job").await, (200, String::new(), String::new()));
    assert!(told(node.request(Method::GET, "/leases/job%0D")).await.2.contains("carriage return"));
    let (exit, _, messages) = run(&node, &["lock", "other\r", "--api", &node.url, "--", "true"], "").await;
    assert_eq!((exit, messages.matches("carriage return").count()), (0, 1), "{messages}");
}

#[tokio::test]
async fn program_that_announces_itself_is_no_node() {
    let node = configured().await;
    let own = json!({"roles": ["seats"], "key_ids": ["k1"], "company_version": u32::MAX});
    node._presence.describe(own).await.unwrap();
    let Acquire::Held(program) = node.store.acquire("node:billing", Duration::from_secs(45)).await.unwrap() else {
        panic!("the id is free");
    };
    program.describe(json!({"seats": 3})).await.unwrap();
    let document = "name: two\ntemplates: {desk: {}}\nroles: {ada: {}}\n";
    for (line, input) in
        [("config apply - --wait", document), ("secrets rekey", ""), ("fleet", ""), ("explain seat ada", "")]
    {
        let (exit, output, messages) = run(&node, &line.split(' ').collect::<Vec<_>>(), input).await;
        assert!(exit == 0 && !format!("{output}{messages}").contains("billing"), "{line}: {exit} {output}{messages}");
    }
    assert!(node.get("/leases?class=node").await.1.to_string().contains("node:billing"));
}
