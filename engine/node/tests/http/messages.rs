//! The outcome of a message, the wait for it, and `crewlet seats drop`. No node holds a seat here.

use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::Outcome;

use super::cli::run;
use super::*;

/// A node whose seat `ada` has these waiting messages.
async fn with_messages(ids: impl IntoIterator<Item = impl Into<String>>) -> Served {
    let node = Served::start().await;
    let activated = node.put(&company("one")).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    for id in ids {
        let (from, text) = ("operator:ada".to_owned(), "hello \u{1b}[2J".to_owned());
        let delivery = Delivery { id: id.into(), from, text, at: node.env.wall() };
        assert!(node.store.inbox().send("ada", None, &delivery).await.unwrap().is_some());
    }
    node
}

/// Makes the oldest message a dead letter.
async fn give_up(node: &Served) {
    let row = node.store.inbox().waiting("ada", 1).await.unwrap().remove(0);
    node.store.inbox().give_up(&row, &Outcome::dead_letter("it broke", node.env.wall()), None).await.unwrap();
}

#[tokio::test]
async fn messages_and_logs_need_a_token_where_anonymous_reads_are_allowed() {
    let node = with_messages(["m1"]).await;
    for path in ["/seats/ada/messages/m1", "/seats/ada/log"] {
        assert_eq!(answer(node.http.get(format!("{}{path}", node.url))).await.0, StatusCode::UNAUTHORIZED, "{path}");
        assert_eq!(node.get(path).await.0, StatusCode::OK, "{path}");
    }
    let stranger = node.http.post(format!("{}/seats/ada/drop", node.url)).json(&json!({"waiting": true}));
    assert_eq!(answer(stranger).await.0, StatusCode::UNAUTHORIZED);
    for (path, status, error) in [
        ("/seats/ada/messages/m2?wait=20", 404, "no_such_message"),
        ("/seats/adda/messages/m1", 404, "no_such_seat"),
        ("/seats/adda/log", 404, "no_such_seat"),
        ("/seats/ada/messages/m1?wait=soon", 400, "bad_request"),
    ] {
        let (found, refused) = node.get(path).await;
        assert_eq!((found.as_u16(), &refused["error"]), (status, &json!(error)), "{path}");
    }
}

#[tokio::test]
async fn waiting_message_says_why_and_a_silent_holder_is_unknown() {
    let node = with_messages(["m1"]).await;
    let reason = async || node.get("/seats/ada/messages/m1").await.1["waiting"]["reason"].clone();
    assert_eq!(reason().await, "no_holder");
    let (exit, output, messages) =
        run(&node, &["seats", "send", "ada", "hi", "--wait", "--wait-within", "1s"], "").await;
    assert!(exit == 4 && output.is_empty(), "{exit} {output}");
    assert!(messages.contains("no node holds") && messages.contains("seats show ada msg-"), "{messages}");

    // This holder answers no question.
    let _held = node.store.acquire("seat:ada", Duration::from_secs(45)).await.unwrap();
    assert_eq!(reason().await, "unknown");
    let (_, explained, _) = run(&node, &["explain", "seat", "ada"], "").await;
    assert!(explained.contains("unknown: its holder does not answer"), "{explained}");

    run(&node, &["seats", "pause", "ada", "--why", "a review"], "").await;
    let (exit, output, _) = run(&node, &["seats", "show", "ada", "m1", "--output", "json"], "").await;
    let shown: Value = serde_json::from_str(&output).unwrap();
    assert_eq!((exit, &shown["waiting"]["reason"], &shown["outcome"]), (4, &json!("paused"), &Value::Null));
    give_up(&node).await;
    let (_, log, _) = run(&node, &["seats", "log", "ada"], "").await;
    assert!(log.contains("Waiting: 1") && log.contains("ada paused the seat: a review"), "{log}");
    assert!(log.contains("Dead letters: 1") && log.contains("it broke"), "{log}");
}

#[tokio::test]
async fn waiting_requests_leave_room_for_operators_and_end_with_the_outcome_or_the_node() {
    let node = with_messages(["m1", "m2"]).await;
    let waiters = futures_util::future::join_all((0..80).map(|_| node.get("/seats/ada/messages/m1?wait=999")));
    let others = async {
        assert_eq!(node.get("/seats/ada/messages/m1?wait=1").await.1["outcome"], Value::Null);
        assert_eq!(node.get("/query/fleet").await.0, StatusCode::OK);
        node.store.ledger().record("ada", "m1", "done", node.env.wall()).await.unwrap();
    };
    let (answers, ()) = tokio::join!(waiters, others);
    assert!(answers.iter().all(|(_, message)| message["outcome"]["end"] == "done"), "{answers:?}");
    let (exit, output, messages) = run(&node, &["seats", "show", "ada", "m1"], "").await;
    assert!(exit == 0 && output.is_empty() && messages.contains("stored no reply"), "{exit} {messages}");

    let stop = async {
        node.get("/seats/ada/messages/m2?wait=1").await;
        node.api.drain();
        node.api.disconnect();
    };
    let ((status, refused), ()) = tokio::join!(node.get("/seats/ada/messages/m2?wait=20"), stop);
    assert_eq!((status, &refused["error"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("draining")));
}

#[tokio::test]
async fn drop_removes_what_is_selected_and_names_what_is_absent() {
    let node = with_messages(["dead", "m1", "m2", "m3"]).await;
    give_up(&node).await;
    let (_, log, _) = run(&node, &["seats", "log", "ada", "--limit", "1"], "").await;
    assert!(log.contains("Waiting: 3") && log.contains("hello \\u{1b}[2J") && !log.contains("m2"), "{log}");
    let discard = async |args: &[&str]| run(&node, &[&["seats", "drop"], args].concat(), "").await;
    let show = async |id: &str| run(&node, &["seats", "show", "ada", id], "").await;
    assert_eq!(discard(&["ada"]).await.0, 2, "nothing is selected");
    assert_eq!(discard(&["ada", "m1", ""]).await.0, 2);
    assert_eq!(discard(&["adda", "--waiting"]).await.0, 1);
    assert_eq!((show("m1").await.0, show("dead").await.0), (4, 24));

    let (exit, output, messages) = discard(&["ada", "m1", "m1", "m9"]).await;
    assert!(exit == 1 && output == "Dropped: 1\n" && messages.contains("m9"), "{exit} {output} {messages}");
    let (exit, _, messages) = show("m1").await;
    assert!(exit == 25 && messages.contains("ada"), "{exit} {messages}");
    assert_eq!(discard(&["ada", "--waiting"]).await, (0, "Dropped: 2\n".to_owned(), String::new()));
    assert_eq!((show("m3").await.0, show("dead").await.0), (25, 24));
    assert_eq!(discard(&["ada", "--dead-letters"]).await.1, "Dropped: 1\n");
    assert_eq!(show("dead").await.0, 25);
}

#[tokio::test]
async fn drop_empties_a_long_inbox() {
    let node = with_messages((0..20_000).map(|nth| format!("m{nth}"))).await;
    let (exit, output, messages) = run(&node, &["seats", "drop", "ada", "--waiting"], "").await;
    assert_eq!((exit, &*output), (0, "Dropped: 20000\n"), "{messages}");
    assert_eq!(node.store.inbox().waiting_count("ada").await.unwrap(), Some(0));
}

#[tokio::test]
async fn drop_sends_the_rest_again_and_reports_a_part_as_unknown() {
    // A store that drops one id for each request, and never `stuck`.
    let one = async |axum::Json(selection): axum::Json<Value>| {
        let mut left =
            if selection["waiting"] == true { json!(["a", "b", "c", "stuck"]) } else { selection["ids"].clone() };
        let dropped = left.as_array_mut().filter(|left| left[0] != "stuck").map(|left| left.remove(0)).iter().count();
        axum::Json(json!({"dropped": dropped, "absent": [], "left": left, "error": "no leader"}))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let router = axum::Router::new().route("/seats/ada/drop", axum::routing::post(one));
    let _serving = tasks::spawn(async move { axum::serve(listener, router).await.unwrap() });
    let (exit, output, messages) =
        cli::run_with(&["seats", "drop", "ada", "--waiting"], &[("CREWLET_API", &url)], "").await;
    assert_eq!((exit, &*output), (4, "Dropped: 3\n"));
    assert!(messages.contains("1 may still be there: no leader"), "{messages}");
}
