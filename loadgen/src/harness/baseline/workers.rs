//! The raw requests. Each worker has one connection and repeats its request until the time is over.
//!
//! A worker returns the latency of every request, and fails at the first wrong answer.
//! Tests: `loadgen/tests/scenarios/baseline.rs`.

use std::time::Duration;

use coordproto::jetstream::requests::{self, ConsumerConfig};
use coordproto::jetstream::{ApiReply, PublishVerdict, ReplyVerdict, puback, reply, verdict};
use engine::env::{Env, Instant};

use super::Single;
use super::client::{BaselineError, Message, RawClient};
use super::testbed::VALUE;
use crate::measure::histogram::Samples;
use crate::measure::recorder::{Op, Outcome};

/// When the broker deletes the consumer of an interrupted scan.
const INACTIVE_THRESHOLD: Duration = Duration::from_secs(5);

/// One connection's part of a load.
pub(super) struct Worker {
    pub(super) env: Env,
    pub(super) client: RawClient,
    pub(super) until: Instant,
    pub(super) stream: String,
    pub(super) answers: Answers,
}

/// Where a worker records its answers.
#[derive(Default)]
pub(super) struct Answers {
    latency: Samples,
    /// The run's operation, when the report shows the load.
    pub(super) op: Option<Op>,
}

impl Answers {
    fn record(&mut self, [sent, done]: [Instant; 2], outcome: Outcome, requests: u64) {
        self.latency.record(done.since(sent));
        if let Some(op) = &self.op {
            op.arrival(sent).start(sent).finish(outcome, done, requests);
        }
    }
}

impl Worker {
    /// Repeats `in_flight` compare-and-sets, each on its own subject. With `bursts`, all wait for the last reply of a burst.
    pub(super) async fn compare_and_sets(
        mut self,
        prefix: String,
        in_flight: usize,
        bursts: bool,
    ) -> Result<Samples, BaselineError> {
        let mut ready: Vec<usize> = (0..in_flight).collect();
        // When each request was first sent, the revision of its subject, and how often it was sent.
        let mut requests = vec![(self.env.now(), 0, 0); in_flight];
        loop {
            let now = self.env.now();
            if now < self.until && (!bursts || ready.len() == in_flight) {
                for request in ready.drain(..) {
                    (requests[request].0, requests[request].2) = (now, 1);
                    let subject = format_args!("{prefix}.{request}");
                    compare_and_set(&mut self.client, request as u32, subject, requests[request].1, VALUE);
                }
            }
            if ready.len() == in_flight {
                return Ok(self.answers.latency);
            }
            let message = self.client.next().await?;
            let Some(request) = message.number().map(|number| number as usize) else { continue };
            let Some(revision) = stored(&message)? else {
                // The broker can refuse a write that follows the acknowledgement of the last one at once.
                let subject = format_args!("{prefix}.{request}");
                compare_and_set(&mut self.client, request as u32, subject, requests[request].1, VALUE);
                requests[request].2 += 1;
                continue;
            };
            self.answers.record([requests[request].0, self.env.now()], Outcome::Ok, requests[request].2);
            requests[request].1 = revision;
            ready.push(request);
        }
    }

    /// Repeats `in_flight` reads of a class. `keys` has the numbers of the keys to read, and no end.
    pub(super) async fn reads(
        mut self,
        single: Single,
        class: String,
        mut keys: impl Iterator<Item = usize>,
        in_flight: usize,
    ) -> Result<Samples, BaselineError> {
        let client = &mut self.client;
        let stream = &self.stream;
        let mut ready: Vec<usize> = (0..in_flight).collect();
        let mut sent = vec![self.env.now(); in_flight];
        let filter = format!(r#"{{"subjects_filter":"{class}.>"}}"#);
        loop {
            let now = self.env.now();
            if now < self.until {
                for (request, key) in ready.drain(..).zip(&mut keys) {
                    sent[request] = now;
                    let number = request as u32;
                    match single {
                        Single::LeaderRead => read(client, number, stream, &format!("{class}.{key}")),
                        Single::DirectGet => {
                            client.send(number, format_args!("$JS.API.DIRECT.GET.{stream}.{class}.{key}"), "", b"");
                        }
                        Single::Index => {
                            client.send(number, format_args!("$JS.API.STREAM.INFO.{stream}"), "", filter.as_bytes());
                        }
                    }
                }
            }
            if ready.len() == in_flight {
                return Ok(self.answers.latency);
            }
            let message = client.next().await?;
            let Some(request) = message.number().map(|number| number as usize) else { continue };
            self.answers.record([sent[request], self.env.now()], outcome(single, &message)?, 1);
            ready.push(request);
        }
    }

    /// Repeats scans: creates a consumer, reads until nothing is pending, and deletes the consumer. Only a scan that delivers
    /// all `keys` is measured. The bucket is new, so the consumer can be placed on a replica that does not have them yet.
    pub(super) async fn scans(mut self, filter: String, keys: u64) -> Result<Samples, BaselineError> {
        const CREATE: u32 = 0;
        const DELETE: u32 = 1;
        let client = &mut self.client;
        let stream = &self.stream;
        let mut most_delivered = None;
        while self.env.now() < self.until {
            let began = self.env.now();
            let name = format!("s{:016x}", self.env.random());
            let deliver = format!("_INBOX.{name}");
            // The broker delivers only to a subscription of exactly this subject.
            client.queue(format_args!("SUB {deliver} 2\r\n"));
            let config = ConsumerConfig::key_scan(name.clone(), deliver.clone(), &filter, INACTIVE_THRESHOLD);
            let subject = format!("$JS.API.CONSUMER.CREATE.{stream}.{name}.{filter}");
            client.send(CREATE, subject, "", &requests::consumer_create(stream, &config));
            let mut delivered = 0;
            let mut created = false;
            let mut pending = None;
            while !created || pending != Some(0) {
                let message = client.next().await?;
                if let Some(position) = message.reply.strip_prefix("$JS.ACK.") {
                    delivered += 1;
                    pending = position.rsplit('.').next().and_then(|pending| pending.parse().ok());
                } else if message.subject == deliver {
                    if let Some(resume) = flow_control(&message) {
                        client.queue(format_args!("PUB {resume} 0\r\n\r\n"));
                    }
                } else if message.number() == Some(CREATE) {
                    let Ok(ApiReply::Ok(matching)) = reply::consumer(message.payload) else {
                        return Err(message.unexpected());
                    };
                    created = true;
                    pending = pending.or(Some(matching));
                }
            }
            client.queue(format_args!("UNSUB 2\r\n"));
            client.send(DELETE, format_args!("$JS.API.CONSUMER.DELETE.{stream}.{name}"), "", b"");
            let deleted = |message: &Message<'_>| match reply::deleted(message.payload) {
                Ok(ApiReply::Ok(())) => Ok(()),
                _ => Err(message.unexpected()),
            };
            client.reply(DELETE, deleted).await?;
            most_delivered = most_delivered.max(Some(delivered));
            if delivered == keys {
                self.answers.record([began, self.env.now()], Outcome::Ok, 2);
            }
        }
        match most_delivered {
            Some(delivered) if delivered != keys => {
                Err(BaselineError::Unexpected(format!("{delivered} of {keys} keys")))
            }
            Some(_) | None => Ok(self.answers.latency),
        }
    }

    /// Repeats charges: reads the records of a company and a seat at once, then adds one to each, the company first. Only the
    /// company's record is shared. After a conflict the worker waits like the engine.
    pub(super) async fn charges(mut self, company: String, seat: String) -> Result<Samples, BaselineError> {
        let client = &mut self.client;
        let stream = &self.stream;
        let subjects = [&company, &seat];
        while self.env.now() < self.until {
            let began = self.env.now();
            (0..).zip(subjects).for_each(|(number, subject)| read(client, number, stream, subject));
            let mut found = [None; 2];
            let mut conflicts = 0;
            while found.contains(&None) {
                let message = client.next().await?;
                if let Some(number @ 0..=1) = message.number().map(|number| number as usize) {
                    found[number] = Some(record(&message, subjects[number])?);
                }
            }
            for (subject, found) in subjects.into_iter().zip(found) {
                let (mut revision, mut count) = found.unwrap_or_default();
                for round in 0.. {
                    compare_and_set(client, 0, subject, revision, (count + 1).to_string().as_bytes());
                    if client.reply(0, stored).await?.is_some() {
                        break;
                    }
                    conflicts += 1;
                    let most = Duration::from_millis(1 << round.min(5));
                    self.env.sleep(most / 2 + self.env.jitter(most)).await;
                    read(client, 0, stream, subject);
                    (revision, count) = client.reply(0, |message| record(message, subject)).await?;
                }
            }
            // Each record and each conflict takes a read and a write.
            self.answers.record([began, self.env.now()], Outcome::Ok, 2 * (2 + conflicts));
        }
        Ok(self.answers.latency)
    }

    /// The sum of the counts in the records of these companies.
    pub(super) async fn count(mut self, companies: Vec<String>) -> Result<u64, BaselineError> {
        let mut sum = 0;
        for company in &companies {
            read(&mut self.client, 0, &self.stream, company);
            sum += self.client.reply(0, |message| record(message, company)).await?.1;
        }
        Ok(sum)
    }
}

fn compare_and_set(client: &mut RawClient, number: u32, subject: impl std::fmt::Display, revision: u64, value: &[u8]) {
    client.send(number, subject, &format!("Nats-Expected-Last-Subject-Sequence: {revision}\r\n"), value);
}

/// The revision of a stored value; `None` after a conflict.
pub(super) fn stored(message: &Message<'_>) -> Result<Option<u64>, BaselineError> {
    match verdict::put(Some(0), None, puback::parse(message.payload)) {
        ReplyVerdict::Final(Ok(PublishVerdict::Stored { revision, .. })) => Ok(Some(revision)),
        ReplyVerdict::Final(Ok(PublishVerdict::Refused(_))) => Ok(None),
        _ => Err(message.unexpected()),
    }
}

/// Queues a leader's read of a subject's last message.
fn read(client: &mut RawClient, number: u32, stream: &str, subject: &str) {
    let body = format!(r#"{{"last_by_subj":"{subject}"}}"#);
    client.send(number, format_args!("$JS.API.STREAM.MSG.GET.{stream}"), "", body.as_bytes());
}

/// The revision and the count of a record; both are 0 without a record.
fn record(message: &Message<'_>, subject: &str) -> Result<(u64, u64), BaselineError> {
    match verdict::leader_read(None, message.payload, subject, 0) {
        ReplyVerdict::Final(Ok(Some(stored))) => {
            let count = std::str::from_utf8(&stored.value).ok().and_then(|count| count.parse().ok());
            Ok((stored.revision, count.ok_or_else(|| message.unexpected())?))
        }
        ReplyVerdict::Final(Ok(None)) => Ok((0, 0)),
        _ => Err(message.unexpected()),
    }
}

/// The outcome of a read. It decodes no JSON, which would add the client's time to the broker's.
fn outcome(single: Single, message: &Message<'_>) -> Result<Outcome, BaselineError> {
    let has = |part: &str| std::str::from_utf8(message.payload).is_ok_and(|text| text.contains(part));
    match single {
        Single::LeaderRead if has(r#""message":{"#) => Ok(Outcome::Ok),
        Single::Index if has(r#""subjects":{"#) => Ok(Outcome::Ok),
        Single::DirectGet if message.payload == VALUE => Ok(Outcome::Ok),
        // A stale replica lacks the key.
        Single::DirectGet if message.headers.starts_with(b"NATS/1.0 404") => Ok(Outcome::Refused),
        _ => Err(message.unexpected()),
    }
}

/// The subject that a stalled consumer waits on; `None` for a plain heartbeat.
fn flow_control(message: &Message<'_>) -> Option<String> {
    if !message.reply.is_empty() {
        return Some(message.reply.to_owned());
    }
    let mut headers = std::str::from_utf8(message.headers).ok()?.lines();
    headers.find_map(|line| Some(line.strip_prefix("Nats-Consumer-Stalled: ")?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message<'a>(reply: &'a str, headers: &'a str, payload: &'a str) -> Message<'a> {
        Message { subject: "_INBOX.a.0", reply, headers: headers.as_bytes(), payload: payload.as_bytes() }
    }

    #[test]
    fn flow_control_differs_from_a_heartbeat() {
        let stalled = "NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 3\r\nNats-Consumer-Stalled: $JS.FC.x\r\n\r\n";
        assert_eq!(flow_control(&message("", stalled, "")).as_deref(), Some("$JS.FC.x"));
        assert_eq!(flow_control(&message("$JS.FC.y", "", "")).as_deref(), Some("$JS.FC.y"));
        assert_eq!(flow_control(&message("", "NATS/1.0 100 Idle Heartbeat\r\n\r\n", "")), None);
    }

    #[test]
    fn conflict_differs_from_an_error() {
        let refused =
            |code| format!(r#"{{"error":{{"code":400,"err_code":{code},"description":"x"}},"stream":"S","seq":0}}"#);
        assert_eq!(stored(&message("", "", r#"{"stream":"S","seq":7}"#)).unwrap(), Some(7));
        assert_eq!(stored(&message("", "", &refused(10071))).unwrap(), None);
        assert!(stored(&message("", "", &refused(10077))).is_err());
        assert!(stored(&message("", "NATS/1.0 503\r\n\r\n", "")).is_err());
    }

    #[test]
    fn record_without_a_message_counts_from_zero() {
        let absent = r#"{"type":"x","error":{"code":404,"err_code":10037,"description":"no message found"}}"#;
        assert_eq!(record(&message("", "", absent), "o.1").unwrap(), (0, 0));
        let text = r#"{"type":"x","message":{"subject":"o.1","seq":8,"data":"MTc=","time":"2026-01-01T00:00:00Z"}}"#;
        assert_eq!(record(&message("", "", text), "o.1").unwrap(), (8, 17));
        assert!(record(&message("", "", text), "o.2").is_err());
    }
}
