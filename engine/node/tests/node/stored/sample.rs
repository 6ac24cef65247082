//! Restores a sample into a fresh broker, and tracks which of its keys a test has checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::{Client, HeaderMap};
use coordproto::record::lease::LeaseRecord;
use engine::broker::{Access, ClusterOptions, EmbeddedCluster};
use engine::env::Env;
use engine::slots::table::Row;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

/// The time that the programs `write.rs` give to their records.
pub(crate) const AT: Timestamp = Timestamp::constant(1_768_478_400, 0);
/// Ten minutes after [`AT`].
pub(crate) const LATER: Timestamp = Timestamp::constant(1_768_479_000, 0);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

const EXPECTED: &str = "Nats-Expected-Last-Subject-Sequence";

/// The path of a sample's file. Cargo runs a test in the directory of its package.
pub(crate) fn path(file: &str) -> PathBuf {
    Path::new("../../tests/released/data").join(file)
}

/// A bucket is a slot of the fleet, or has its whole name, such as `crewlet-group-orders_leases`.
fn whole_name(bucket: &str) -> String {
    if bucket.starts_with("crewlet-") { bucket.to_owned() } else { format!("crewlet_{bucket}") }
}

pub(crate) fn subject(bucket: &str, key: &str) -> String {
    format!("$KV.{}.{key}", whole_name(bucket))
}

pub(crate) fn records<R>(rows: Vec<Row<R>>) -> Vec<R> {
    rows.into_iter().map(|row| row.record).collect()
}

#[derive(Deserialize)]
struct Stream {
    config: Value,
    last_seq: u64,
    #[serde(skip)]
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    seq: u64,
    subject: String,
    headers: BTreeMap<String, String>,
    text: Option<String>,
    base64: Option<String>,
}

/// A sample in a broker of its own.
pub(crate) struct Sample {
    broker: EmbeddedCluster,
    client: Client,
    streams: Vec<Stream>,
    /// The subjects that no check has named yet.
    unread: Mutex<BTreeSet<String>>,
}

impl Sample {
    /// Restores every stream with its own configuration.
    pub(crate) async fn restore(file: &str) -> Sample {
        Sample::restore_for(file, Duration::ZERO).await
    }

    /// Also raises shorter ages to `age`, so that a slow machine loses no record.
    pub(crate) async fn restore_for(file: &str, age: Duration) -> Sample {
        let mut streams: Vec<Stream> = Vec::new();
        for line in std::fs::read_to_string(path(file)).unwrap().lines() {
            match line.starts_with(r#"{"config":"#) {
                true => streams.push(serde_json::from_str(line).unwrap()),
                false => streams.last_mut().unwrap().messages.push(serde_json::from_str(line).unwrap()),
            }
        }
        let broker = Box::pin(EmbeddedCluster::start(ClusterOptions::new(1), Env::system())).await.unwrap();
        let options = broker.access().connect_options().await.unwrap().request_timeout(Some(Duration::from_secs(60)));
        let client = Box::pin(options.connect(broker.access().urls())).await.unwrap();
        for stream in &mut streams {
            let age = u64::try_from(age.as_nanos()).unwrap();
            if (1..age).contains(&stream.config["max_age"].as_u64().unwrap()) {
                stream.config["max_age"] = age.into();
            }
            stream.restore(&client).await;
        }
        let subjects = streams.iter().flat_map(|stream| &stream.messages).map(|message| message.subject.clone());
        Sample { unread: Mutex::new(subjects.collect()), broker, client, streams }
    }

    pub(crate) fn access(&self) -> Access {
        self.broker.access().clone()
    }

    /// A client that bypasses the library.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a request about a bucket's stream, such as `INFO`.
    pub(crate) async fn api(&self, verb: &str, bucket: &str, body: &Value) -> Value {
        let subject = format!("$JS.API.STREAM.{verb}.KV_{}", whole_name(bucket));
        request(&self.client, &subject, &BTreeMap::new(), body.to_string().into()).await
    }

    /// Removes the seats and presences that were live when the sample was taken, as their TTL would.
    pub(crate) async fn expire_older_processes(&self) {
        for key in self.keys("leases").filter(|key| *key != "=") {
            if self.json("leases", key)["owner"].is_string() {
                self.api("PURGE", "leases", &json!({"filter": subject("leases", key)})).await;
            }
        }
    }

    /// The keys that the sample has in a bucket.
    pub(crate) fn keys(&self, bucket: &str) -> impl Iterator<Item = &str> {
        let start = subject(bucket, "");
        self.messages().filter_map(move |message| message.subject.strip_prefix(&start))
    }

    /// The stored record of a lease.
    #[track_caller]
    pub(crate) fn lease(&self, bucket: &str, key: &str) -> LeaseRecord {
        let message = self.message(bucket, key);
        LeaseRecord::decode(&message.payload(), message.seq).unwrap()
    }

    /// How many buckets the fleet has, without those of groups and budgets.
    pub(crate) fn buckets(&self) -> usize {
        self.streams.iter().filter(|stream| stream.name().starts_with("KV_crewlet_")).count()
    }

    pub(crate) fn empty_buckets(&self) -> Vec<String> {
        self.streams.iter().filter(|stream| stream.messages.is_empty()).map(|stream| stream.name().to_owned()).collect()
    }

    /// Asserts what the current code `found` in the records at `keys`, and counts these keys as read.
    #[track_caller]
    pub(crate) fn check<T: PartialEq + Debug>(&self, bucket: &str, keys: &[&str], found: T, expected: T) {
        assert_eq!(found, expected, "{bucket} {keys:?}");
        for key in keys {
            let subject = &self.message(bucket, key).subject;
            self.unread.lock().remove(subject);
        }
    }

    #[track_caller]
    pub(crate) fn assert_all_read(&self) {
        let unread = self.unread.lock();
        assert!(unread.is_empty(), "no check reads {unread:#?}");
    }

    /// The key in `bucket` that starts with `prefix`, for a key with a random end.
    #[track_caller]
    pub(crate) fn key(&self, bucket: &str, prefix: &str) -> &str {
        let keys: Vec<&str> = self.keys(bucket).filter(|key| key.starts_with(prefix)).collect();
        assert_eq!(keys.len(), 1, "{bucket} {prefix}: {keys:?}");
        keys[0]
    }

    /// Asserts that a record, written again, is the stored JSON of the key that starts with `prefix`.
    #[track_caller]
    pub(crate) fn check_whole(&self, bucket: &str, prefix: &str, record: impl serde::Serialize) {
        let key = self.key(bucket, prefix);
        self.check(bucket, &[key], json!(record), self.json(bucket, key));
    }

    /// Counts the barriers of listings as read. They have no content.
    pub(crate) fn skip_barriers(&self) {
        self.unread.lock().retain(|subject| !subject.ends_with(".="));
    }

    /// The stored JSON of a record, for a value that its writer chose.
    #[track_caller]
    pub(crate) fn json(&self, bucket: &str, key: &str) -> Value {
        serde_json::from_slice(&self.payload(bucket, key)).unwrap()
    }

    #[track_caller]
    pub(crate) fn payload(&self, bucket: &str, key: &str) -> Vec<u8> {
        self.message(bucket, key).payload()
    }

    #[track_caller]
    fn message(&self, bucket: &str, key: &str) -> &Message {
        let subject = subject(bucket, key);
        let Some(message) = self.messages().find(|message| message.subject == subject) else {
            panic!("the sample has no {subject}")
        };
        message
    }

    fn messages(&self) -> impl Iterator<Item = &Message> {
        self.streams.iter().flat_map(|stream| &stream.messages)
    }
}

impl Stream {
    fn name(&self) -> &str {
        self.config["name"].as_str().unwrap()
    }

    /// Gives every message its old sequence, because revisions and epochs are sequences.
    async fn restore(&self, client: &Client) {
        let api = async |verb: &str, body: &Value| {
            let subject = format!("$JS.API.STREAM.{verb}.{}", self.name());
            request(client, &subject, &BTreeMap::new(), body.to_string().into()).await
        };
        api("CREATE", &self.config).await;
        let gap = self.config["subjects"][0].as_str().unwrap().replace('>', "gap");
        for seq in 1..=self.last_seq {
            let stored = match self.messages.iter().find(|message| message.seq == seq) {
                Some(message) => request(client, &message.subject, &message.headers, message.payload()).await,
                None => {
                    // A message with a condition needs a predecessor, which it then replaces.
                    let next = self.messages.iter().find(|next| next.headers.get(EXPECTED) == Some(&seq.to_string()));
                    request(client, next.map_or(&gap, |next| &next.subject), &BTreeMap::new(), Vec::new()).await
                }
            };
            assert_eq!(stored["seq"], seq, "{}", self.name());
        }
        api("PURGE", &json!({"filter": gap})).await;
        assert_eq!(api("INFO", &json!({})).await["state"]["messages"], self.messages.len(), "{}", self.name());
    }
}

impl Message {
    fn payload(&self) -> Vec<u8> {
        match &self.text {
            Some(text) => text.clone().into(),
            None => base64_simd::STANDARD.decode_to_vec(self.base64.as_ref().unwrap()).unwrap(),
        }
    }
}

async fn request(client: &Client, subject: &str, headers: &BTreeMap<String, String>, payload: Vec<u8>) -> Value {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.insert(name.as_str(), value.as_str());
    }
    let reply = client.request_with_headers(subject.to_owned(), map, payload.into()).await.unwrap();
    let reply: Value = serde_json::from_slice(&reply.payload).unwrap();
    assert!(reply["error"].is_null(), "{subject}: {reply}");
    reply
}
