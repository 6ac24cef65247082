//! Events, cursors and gaps; the stream's limits; the node's exit.

use std::fs;

use crewlet_state::database::{Database, Event, EventRow};
use engine::env::Env;
use jiff::SignedDuration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

use super::*;

/// Stores events in the database of a stopped node. Each is older than the one before, as when a peer sends missed ones.
pub(crate) async fn store(fleet: &Fleet, ids: &[String], summary: &str) {
    let env = Env::system();
    let local = Database::open(&fleet.home(0).join("node.db"), env.clone()).await.unwrap();
    for (age, id) in (1..).zip(ids) {
        let (kind, source, timestamp) =
            ("late".to_owned(), "n9".to_owned(), env.wall() - SignedDuration::from_mins(age));
        let row = EventRow { id: id.clone(), kind, source, timestamp, failed: false, summary: summary.to_owned() };
        local.record_event(&Event { row, payload: json!({}) }).await.unwrap();
    }
    local.close().await;
}

pub(crate) fn ids(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("evt-{number}")).collect()
}

#[tokio::test]
async fn stream_sends_new_events_as_the_list_shows_them_and_filters_them() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::in_memory(dir.path())).await;
    apply(&node, &json!({"name": "Before"})).await;
    let mut streams = Vec::new();
    for query in ["", "type=config_revision_applied&source=n1", "type=turn_ended", "source=n2"] {
        streams.push(Stream::open(&node, query).await);
        streams.last_mut().unwrap().expect("cursor").await;
    }
    let first = streams[0].cursor.clone();
    apply(&node, &json!({"name": "After"})).await;
    let listed = get(&node, "/query/events").await;
    for stream in &mut streams[..2] {
        assert_eq!(stream.expect("event").await, listed["events"][0]);
    }
    let reached = streams[0].cursor.clone();
    assert_ne!(reached, first);
    for stream in &mut streams[2..] {
        stream.expect("cursor").await;
        assert_eq!(stream.cursor, reached, "a skipped event moves the cursor");
    }
}

#[tokio::test]
async fn stream_resumes_after_a_restart_in_the_stored_order_and_names_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::in_memory(dir.path());
    let mut node = started(&fleet).await;
    let mut stream = Stream::open(&node, "").await;
    stream.expect("cursor").await;
    node.stop().await;
    assert_eq!(stream.expect("end").await, json!({"why": "the node stops"}));
    assert!(stream.messages.next().await.is_none(), "the body ends in order");

    let (database, copy) = (fleet.home(0).join("node.db"), dir.path().join("copy"));
    fs::copy(&database, &copy).unwrap();
    store(&fleet, &ids(5), "").await;
    let mut node = started(&fleet).await;
    let mut cursor = stream.cursor;
    for id in ids(5) {
        let mut stream = Stream::resume(&node, "", &cursor).await;
        stream.expect("cursor").await;
        assert_eq!(stream.expect("event").await["id"], id);
        cursor = stream.cursor;
    }

    // The same events get the same numbers again, and the cursor still proves nothing.
    node.stop().await;
    fs::copy(&copy, &database).unwrap();
    store(&fleet, &ids(5), "").await;
    let node = started(&fleet).await;
    for cursor in [&*cursor, "no cursor"] {
        let mut stream = Stream::resume(&node, "", cursor).await;
        assert!(stream.expect("gap").await["why"].as_str().unwrap().contains("does not know the cursor"));
        Stream::resume(&node, "", &stream.cursor).await.expect("cursor").await;
    }
}

#[tokio::test]
async fn stream_refuses_a_token_in_its_url_and_bad_parameters() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::in_memory(dir.path())).await;
    let ask = |query: &str| request(&node, Method::GET, &format!("/events/stream?{query}"));
    for query in ["token=hush", "views=health&access_token=hush", "Authorization=hush"] {
        for request in [ask(query), ask(query).bearer_auth(TOKEN)] {
            let (status, refusal) = answer(request).await;
            assert_eq!((status, &refusal["error"]), (400, &json!("token_in_url")));
            assert!(!refusal.to_string().contains("hush"));
        }
    }
    for (query, words) in [
        ("views=health,flet", "`flet`, expected one of `health`"),
        ("views=seat", "need the parameter `seat`"),
        ("seat=", "empty"),
        ("view=health", "`view`"),
    ] {
        let (status, refusal) = answer(ask(query).bearer_auth(TOKEN)).await;
        assert!(status == 400 && refusal["detail"].as_str().unwrap().contains(words), "{query}: {refusal}");
    }
    assert_eq!(answer(ask("")).await.0, 401);
    let response = ask("").bearer_auth(TOKEN).send().await.unwrap();
    let headers = ["content-type", "cache-control", "x-accel-buffering"].map(|name| &response.headers()[name]);
    assert_eq!(headers, ["text/event-stream", "no-store, no-transform", "no"]);
}

#[tokio::test]
async fn streams_above_their_limit_are_refused_and_lock_out_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::in_memory(dir.path())).await;
    let url = format!("{}/events/stream", node.url);
    let open = async || node.http.get(&url).bearer_auth(TOKEN).timeout(SOON * 2).send().await.unwrap();
    let mut streams = Vec::new();
    for _ in 0..64 {
        streams.push(open().await.error_for_status().unwrap());
    }
    let refused = open().await;
    assert_eq!(refused.status(), 503);
    assert!(refused.text().await.unwrap().contains("limit of 64 streams"));
    for path in ["/health", "/query/fleet"] {
        get(&node, path).await;
    }
    streams.pop();
    let by = node.env.now() + SOON;
    while open().await.status() != 200 {
        assert!(node.env.now() < by, "a closed stream keeps its place");
        node.env.sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn anonymous_streams_at_their_limit_leave_places_for_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::in_memory(dir.path());
    fleet.files[0]["api"]["auth"]["allow_anonymous_read"] = true.into();
    let node = started(&fleet).await;
    let open = || node.http.get(format!("{}/events/stream", node.url)).timeout(SOON * 2);
    let mut streams = Vec::new();
    for _ in 0..32 {
        streams.push(open().send().await.unwrap().error_for_status().unwrap());
    }
    let refused = open().send().await.unwrap();
    assert_eq!(refused.status(), 503);
    assert!(refused.text().await.unwrap().contains("limit of 32 anonymous streams"));
    assert_eq!(open().bearer_auth(TOKEN).send().await.unwrap().status(), 200);
}

/// The server waits 10 s for other requests, and then logs `http_requests_cut_off`.
#[tokio::test]
async fn stream_whose_client_reads_nothing_does_not_delay_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::in_memory(dir.path());
    // More than the buffers of a connection hold.
    store(&fleet, &ids(24), &"x".repeat(500_000)).await;
    let mut node = started(&fleet).await;
    let mut reading = Stream::open(&node, "views=health,fleet").await;
    reading.until("cursor", |_| true).await;
    let start = format!("{}-0", reading.cursor.split_once('-').unwrap().0);

    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut stalled = socket.connect(node.url["http://".len()..].parse().unwrap()).await.unwrap();
    let head = format!("Host: n1\r\nAuthorization: Bearer {TOKEN}\r\nLast-Event-ID: {start}");
    stalled.write_all(format!("GET /events/stream HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await.unwrap();
    let (mut seen, by) = ([0; 1024], node.env.now() + SOON);
    while stalled.peek(&mut seen).await.unwrap() < seen.len() {
        assert!(node.env.now() < by, "{}", String::from_utf8_lossy(&seen));
        node.env.sleep(Duration::from_millis(20)).await;
    }

    node.stop().await;
    assert!(!node.read("log").contains("http_requests_cut_off"), "{}", node.read("log"));
    reading.until("end", |_| true).await;
}

#[tokio::test]
#[ignore = "slow: waits for longer than a request may take"]
async fn stream_outlives_the_limits_of_a_request_and_of_an_idle_connection() {
    let dir = tempfile::tempdir().unwrap();
    let node = started(&Fleet::in_memory(dir.path())).await;
    let mut stream = Stream::open(&node, "").await;
    let mut follower = follow::Follower::start(&node, &[]);
    stream.expect("cursor").await;
    node.env.sleep(Duration::from_secs(40)).await;
    let revision = apply(&node, &json!({"name": "Acme"})).await;
    assert!(stream.expect("event").await["summary"].as_str().unwrap().contains(&revision));
    assert!(follower.line().await.contains(&revision));
    assert_eq!(follower.interrupt().await, "", "the command has lost no connection");
}
