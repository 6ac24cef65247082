//! What an operator or a sender can send to the node's API.

use futures_util::future::join_all;
use reqwest::Method;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

impl Rig {
    /// A connection that has sent the head of a request, with these further headers.
    async fn begin(&self, request: &str, headers: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.node.url.trim_start_matches("http://")).await.unwrap();
        let token = format!("Authorization: Bearer {}", self.node.token);
        let head = format!("{request} HTTP/1.1\r\nHost: n\r\nConnection: close\r\n{token}\r\n{headers}\r\n");
        // The node may refuse a head before its end.
        let _refused = stream.write_all(head.as_bytes()).await;
        stream
    }

    async fn reply(&self, mut stream: TcpStream) -> String {
        let (env, mut text) = (&self.node.env, Vec::new());
        // A reset ends the connection too.
        let _closed = env.within(env.now() + SOON, stream.read_to_end(&mut text)).await.unwrap();
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The reply to a request that announces a body of 1 TB, and sends none of it.
    async fn announce_terabyte(&self, request: &str) -> String {
        let reply = self.reply(self.begin(request, "Content-Length: 1000000000000\r\n").await).await;
        assert!(reply.starts_with("HTTP/1.1 413"), "{request}: {reply}");
        reply
    }

    async fn webhook(&self, id: &str, body: Vec<u8>) -> (u16, Value) {
        let request = self.post("/webhooks/shop").header("x-hub-signature", "sha256=00");
        self.send(request.header("x-atlassian-webhook-identifier", id).body(body)).await
    }
}

fn gzip(bytes: usize) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut encoder, &vec![b' '; bytes]).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn api_takes_what_is_below_each_limit_and_names_it_above() {
    let rig = Rig::start().await;
    webhook_of_tiny_values(&rig).await;
    request_body(&rig).await;
    request_head(&rig).await;
    webhook_body(&rig).await;
    webhook_headers(&rig).await;
    pause_reason(&rig).await;
    secret_value(&rig).await;
    summary(&rig).await;
    message_id(&rig).await;
    message_size(&rig).await;
    rig.still_serves().await;
}

/// The largest webhook, in tiny objects. Parsed as a whole, each of the 65,000 takes 600 bytes.
async fn webhook_of_tiny_values(rig: &Rig) {
    let body = |bytes: usize| format!(r#"{{"rows":[{}0],"webhookEvent":"made"}}"#, r#"{"n":0},"#.repeat(bytes / 8));
    assert_eq!(rig.webhook("first", body(99).into_bytes()).await.0, 202);
    let (before, most) = (rig.peak(), limit("a webhook's body, also after gzip is inflated").most);
    assert_eq!(rig.webhook("tiny", body(most - 99).into_bytes()).await.0, 202);
    assert!(rig.grown(before) < 40 * most, "{} MiB more", rig.grown(before) / MIB);
}

async fn request_body(rig: &Rig) {
    let limit = limit("the body of a request");
    let body = format!("{}{}", " ".repeat(limit.most - 16), r#"{"ids":["none"]}"#);
    let (status, dropped) =
        rig.send(rig.post("/seats/ada/drop").header("content-type", "application/json").body(body)).await;
    assert_eq!((status, &dropped["absent"]), (200, &json!(["none"])), "{dropped}");
    let requests = [
        "PUT /config",
        "PUT /secrets/A",
        "PUT /restore/1/inbox/0",
        "POST /seats/ada/messages",
        "POST /seats/ada/pause",
    ];
    for request in requests {
        limit.is_named(&rig.announce_terabyte(request).await);
    }
    // Without an announced length, the node reads up to its limit.
    let headers = "Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n";
    let mut stream = rig.begin("POST /seats/ada/drop", headers).await;
    stream.write_all(format!("ffffffffff\r\n{}", " ".repeat(limit.most + 1)).as_bytes()).await.unwrap();
    limit.is_named(&rig.reply(stream).await);
}

async fn request_head(rig: &Rig) {
    let most = limit("the URL and the headers of a request").most;
    for (bytes, status) in [(most - 200, "200"), (4 * most, "431")] {
        let long = "x".repeat(bytes);
        for (request, headers) in
            [("GET /health", &*format!("X-Long: {long}\r\n")), (&*format!("GET /health?{long}"), "")]
        {
            let reply = rig.reply(rig.begin(request, headers).await).await;
            assert!(reply.starts_with(&format!("HTTP/1.1 {status}")), "{bytes}: {reply:.200}");
        }
    }
}

async fn webhook_body(rig: &Rig) {
    let limit = limit("a webhook's body, also after gzip is inflated");
    assert_eq!(rig.webhook("plain", vec![b' '; limit.most]).await.0, 202);
    assert_eq!(rig.webhook("packed", gzip(limit.most)).await.0, 202);
    limit.is_named(&rig.announce_terabyte("POST /webhooks/shop").await);
    let (status, refused) = rig.webhook("packed", gzip(16 * limit.most)).await;
    assert_eq!(status, 413, "{refused}");
    limit.is_named(&refused["detail"]);
}

async fn webhook_headers(rig: &Rig) {
    let [word, list] = ["a webhook's id or signature", "a header with several signatures"].map(limit);
    assert_eq!(rig.webhook(&"x".repeat(word.most), Vec::new()).await.0, 202);
    word.is_named(&rig.webhook(&"x".repeat(100 * word.most), Vec::new()).await.1["detail"]);
    let signed = async |bytes: usize| {
        let header = format!("t={},v1={},", rig.node.env.wall().as_second(), "0".repeat(64));
        rig.send(rig.post("/webhooks/bank").header("stripe-signature", format!("{header:x<bytes$}"))).await
    };
    assert_eq!(signed(list.most).await.0, 202);
    list.is_named(&signed(10 * list.most).await.1["detail"]);
}

/// A pause with a reason of 1 MB is refused, and the seat stays as it was.
async fn pause_reason(rig: &Rig) {
    let limit = limit("the reason of a pause");
    let pause = async |why: &str| rig.send(rig.post("/seats/ada/pause").json(&json!({"why": why}))).await;
    let (status, refused) = pause(&"x".repeat(1_000_000)).await;
    assert!(status == 400 && refused.to_string().len() < 200, "{status} {refused}");
    limit.is_named(&refused["detail"]);
    let longest = "x".repeat(limit.most);
    assert_eq!(pause(&longest).await.0, 200);
    assert!(pause("again").await.1["detail"].as_str().unwrap().ends_with(&longest));
    assert_eq!(rig.send(rig.post("/seats/ada/resume")).await.0, 204);
}

async fn secret_value(rig: &Rig) {
    let limit = limit("a secret's value");
    let set = async |bytes: usize| rig.send(rig.request(Method::PUT, "/secrets/KEY").body("x".repeat(bytes))).await;
    assert_eq!(set(limit.most).await, (204, Value::Null));
    let (status, refused) = set(50 * limit.most).await;
    assert_eq!(status, 413, "{refused}");
    limit.is_named(&refused["detail"]);
}

async fn summary(rig: &Rig) {
    let most = limit("the summary of a revision").most;
    for bytes in [most, 20 * most] {
        let (patch, written) = (json!({"name": format!("Acme {bytes}")}), "x".repeat(bytes));
        let (status, activated) =
            rig.send(rig.request(Method::PATCH, "/config").header("x-summary", &written).json(&patch)).await;
        assert_eq!(status, 201, "{activated}");
        let (_, listed) = rig.get("/config/revisions").await;
        let kept = listed["revisions"][0]["summary"].as_str().unwrap();
        assert_eq!((kept.len(), kept == written), (most, bytes == most));
    }
}

async fn message_id(rig: &Rig) {
    let limit = limit("the name of a lease or a secret; a message's id with its seat");
    let send = async |id: &str| rig.send(rig.post("/seats/ada/messages").json(&json!({"id": id, "text": "hi"}))).await;
    let id = "x".repeat(limit.most - 16);
    assert_eq!(send(&id).await, (202, json!({"id": id})));
    rig.until_message(&id, |state| (state["outcome"]["end"] == "done").then_some(Value::Null)).await;
    let (status, refused) = send(&"x".repeat(MIB)).await;
    assert!(status == 400 && refused.to_string().len() < 500, "{status} {:.500}", refused.to_string());
    limit.is_named(&refused["detail"]);
}

async fn message_size(rig: &Rig) {
    let limit = limit("a message as JSON, with its id and its sender");
    // The provider finds the order only in the whole text.
    let below = rig.turn(json!({"padding": "x".repeat(limit.most - 200), "text": 3})).await;
    assert_eq!(below["reply"], "xxx", "{below}");
    for bytes in [limit.most, 4 * limit.most] {
        let (status, refused) = rig.send(rig.post("/seats/ada/messages").body("x".repeat(bytes))).await;
        assert_eq!(status, 413, "{refused}");
        limit.is_named(&refused["detail"]);
    }
}

#[tokio::test]
#[ignore = "slow: it waits for the limit on a request's time"]
async fn slow_requests_fill_only_their_places_and_end_at_their_limit() {
    let rig = Rig::start().await;
    let [operators, webhooks, waiters] = [
        "concurrent requests of operators, and separately of message senders",
        "concurrent webhooks",
        "concurrent waits for a reply",
    ]
    .map(limit);
    let batches = limit("concurrent requests to `POST /leases/renew`");
    rig.send(rig.post("/seats/ada/pause").json(&json!({"why": "a trial"}))).await;
    let id = rig.order(&json!({})).await;
    let wait = format!("GET /seats/ada/messages/{id}?wait=20");
    let classes = [
        (operators, "POST /seats/ada/messages", "Content-Length: 9\r\n", "408"),
        (webhooks, "POST /webhooks/shop", "Content-Length: 9\r\n", "408"),
        (waiters, &*wait, "", "200"),
        (batches, "POST /leases/renew", "Content-Length: 9\r\nContent-Type: application/json\r\n", "408"),
    ];
    let trials = classes.iter().map(async |(places, request, headers, status)| {
        let mut streams = Vec::new();
        for _ in 0..places.most + 100 {
            streams.push(rig.begin(request, headers).await);
        }
        assert_eq!(rig.get("/health").await.0, 200);
        let replies = join_all(streams.into_iter().map(|stream| rig.reply(stream))).await;
        let (admitted, busy): (Vec<_>, Vec<_>) = replies.iter().partition(|reply| reply[9..].starts_with(status));
        assert_eq!((admitted.len(), busy.len()), (places.most, 100), "{request}");
        for (reply, limit) in [(busy[0], places.clone()), (admitted[0], limit("the time of a request, with its body"))]
        {
            if !reply[9..].starts_with("200") {
                limit.is_named(&reply.split_once("\r\n\r\n").unwrap().1);
            }
        }
    });
    join_all(trials).await;
    rig.send(rig.post("/seats/ada/resume")).await;
    rig.still_serves().await;
}

#[tokio::test]
#[ignore = "slow: it waits for the limit on idle connections"]
async fn connections_above_the_limit_wait_until_idle_ones_are_closed() {
    let (rig, most, files) = (Rig::start().await, limit("open connections").most, getrlimit(Resource::Nofile).maximum);
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).unwrap();
    let sockets = || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", rig.node.pid().unwrap())).unwrap().flatten();
        open.filter(|file| file.path().read_link().is_ok_and(|to| to.to_string_lossy().starts_with("socket"))).count()
    };
    let (before, mut idle) = (sockets(), Vec::new());
    for nth in 0..most + 100 {
        if nth == most - 10 {
            assert!(rig.reply(rig.begin("GET /health", "").await).await.starts_with("HTTP/1.1 200"));
        }
        idle.push(TcpStream::connect(rig.node.url.trim_start_matches("http://")).await.unwrap());
    }
    assert!(sockets() <= before + most);
    assert!(rig.reply(rig.begin("GET /health", "").await).await.starts_with("HTTP/1.1 200"));
    assert_eq!(rig.reply(idle.remove(0)).await, "", "the node has closed the oldest");
    drop(idle);
    rig.still_serves().await;
}

#[tokio::test]
#[ignore = "slow: it runs more turns than a page has events"]
async fn long_lists_end_at_their_limit_with_a_warning() {
    let rig = Rig::start().await;
    let [events, waiting] = ["a page of events or scheduled runs", "the lists of `crewlet seats log`"].map(limit);
    for _ in 0..events.most + 5 {
        rig.turn(json!({})).await;
    }
    rig.send(rig.post("/seats/ada/pause").json(&json!({"why": "a trial"}))).await;
    for _ in 0..waiting.most + 5 {
        rig.order(&json!({})).await;
    }
    for (path, field, limit) in [("/query/events", "events", events), ("/seats/ada/log", "waiting", waiting)] {
        for asked in [limit.most, 1_000_000] {
            let reply = rig.request(Method::GET, &format!("{path}?limit={asked}")).send().await.unwrap();
            assert_eq!(reply.headers().contains_key("warning"), asked > limit.most, "{path}");
            reply.headers().get("warning").inspect(|warning| limit.is_named(&warning.to_str().unwrap()));
            assert_eq!(reply.json::<Value>().await.unwrap()[field].as_array().unwrap().len(), limit.most, "{path}");
        }
    }
}
