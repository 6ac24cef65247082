//! The broker's replies and their verdicts, batches of a direct get, and the frames of a backup.

use base64_simd::STANDARD;
use bytes::Bytes;
use coordproto::answer::Landing;
use coordproto::jetstream::direct::{BatchPart, DirectBatch, DirectBatchEnd};
use coordproto::jetstream::{
    ApiReply, PublishVerdict, ReplyVerdict, WriteRefusal, lasting, message, puback, reply, verdict,
};
use jiff::Timestamp;
use nodeproto::backup::frame;
use serde_json::{Value, json};

use super::json::{agree, optional};

const SUBJECT: &str = "$KV.b.seat.a";
const TIME: &str = "2026-01-02T03:04:05Z";

/// Gives the bytes to each of the readers.
pub(crate) fn check(bytes: &[u8]) {
    short_replies(bytes);
    record(bytes);
    verdicts(bytes);
    frames(bytes);
    if bytes.starts_with(b"NATS/") {
        header_block(bytes);
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        coordinates(text);
        batch(text);
    }
}

fn short_replies(bytes: &[u8]) {
    let acknowledged = |bytes: &[u8]| {
        puback::parse(bytes).map(|reply| match reply {
            ApiReply::Ok(ack) => ApiReply::Ok((ack.stream.to_owned(), ack.seq, ack.duplicate)),
            ApiReply::Refused(error) => ApiReply::Refused(error),
        })
    };
    agree(bytes, acknowledged, |tree| {
        let stream = tree["stream"].as_str().filter(|name| !name.contains(|c| c < ' ' || c == '"' || c == '\\'))?;
        let duplicate = optional(tree, "duplicate", Value::as_bool)? == Some(true);
        Some((stream.to_owned(), tree["seq"].as_u64().filter(|seq| *seq > 0)?, duplicate))
    });
    agree(bytes, reply::purged, |tree| tree["purged"].as_u64().filter(|_| tree["success"] == true));
    agree(bytes, reply::deleted, |tree| (tree["success"] == true).then_some(()));
    agree(bytes, reply::configured, |tree| tree.get("config").map(drop));
    agree(bytes, reply::consumer, |tree| {
        Some(tree["num_pending"].as_u64()?.saturating_add(tree["delivered"]["consumer_seq"].as_u64()?))
    });
}

fn record(bytes: &[u8]) {
    let read = |bytes: &[u8]| {
        message::parse(bytes, SUBJECT).map(|reply| match reply {
            ApiReply::Ok(stored) => ApiReply::Ok((stored.revision, stored.time, stored.value.to_vec())),
            ApiReply::Refused(error) => ApiReply::Refused(error),
        })
    };
    agree(bytes, read, |tree| {
        let found = Some(&tree["message"]).filter(|found| found["subject"] == SUBJECT)?;
        let decoded = |name| optional(found, name, |value| STANDARD.decode_to_vec(value.as_str()?).ok());
        let time: Timestamp = found["time"].as_str()?.parse().ok()?;
        let has_headers = decoded("hdrs")?.is_none_or(|block| block.starts_with(b"NATS/1.0"));
        Some((found["seq"].as_u64().filter(|seq| *seq > 0 && has_headers)?, time, decoded("data")?.unwrap_or_default()))
    });
}

/// A record is a removal only if one of its headers says so.
fn header_block(block: &[u8]) {
    let fields = json!({"subject": SUBJECT, "seq": 1, "time": TIME, "hdrs": STANDARD.encode_to_string(block)});
    let reply = message::parse(json!({"message": fields}).to_string().as_bytes(), SUBJECT);
    assert_eq!(reply.is_ok(), block.starts_with(b"NATS/1.0"));
    let (Ok(ApiReply::Ok(stored)), Ok(text)) = (reply, std::str::from_utf8(block)) else { return };
    let lines = text["NATS/1.0".len()..].split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let headers: Vec<_> = lines.filter_map(|line| line.trim_ascii().split_once(':')).collect();
    assert_eq!(stored.marker, headers.iter().find_map(|(name, value)| message::marker(name, value.trim_ascii())));
    let over = headers.iter().rfind(|(name, _)| *name == "Nats-Expected-Last-Subject-Sequence");
    assert_eq!(stored.trail.over, over.and_then(|(_, value)| number(value.trim_ascii())));
}

/// Unknown never becomes no: only the one error code says "absent" or "refused", and garbage leaves a write in doubt.
fn verdicts(bytes: &[u8]) {
    let says = |code: &str| bytes.windows(code.len()).any(|window| window == code.as_bytes());
    match verdict::leader_read(None, bytes, SUBJECT, 5) {
        ReplyVerdict::Final(Ok(None)) => assert!(says("\"error\"") && says("404") && says("10037")),
        ReplyVerdict::Final(Ok(Some(stored))) => assert!(stored.revision >= 5),
        other => assert!(matches!(other, ReplyVerdict::Wait(Err(_))), "{other:?}"),
    }
    let reply = puback::parse(bytes);
    match verdict::put(Some(5), None, reply.clone()) {
        ReplyVerdict::Final(Ok(PublishVerdict::Stored { revision, .. })) => {
            assert!(revision > 0 && matches!(reply, Ok(ApiReply::Ok(_))))
        }
        ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Newer(found)))) => {
            assert!(found > 5 && says("10071"))
        }
        ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Doubtful))) => {
            assert!(says("10071") || says("10164"))
        }
        ReplyVerdict::Final(Err(_)) => assert!(matches!(reply, Ok(ApiReply::Refused(_)))),
        ReplyVerdict::Wait(waits) => assert_eq!(waits.unwrap_err().landing, Landing::InFlight),
    }
    assert!(verdict::delete_stream(None, bytes) != ReplyVerdict::Final(Ok(false)) || says("10059"));
    assert!(lasting::of_write(bytes).is_none() || says("10002") || says("10077"));
}

fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn coordinates(text: &str) {
    let numbers = match &text.split('.').collect::<Vec<_>>()[..] {
        ["$JS", "ACK", _, _, rest @ ..] if rest.len() == 5 => rest.iter().map(|token| number(token)).collect(),
        ["$JS", "ACK", _, _, _, _, rest @ ..] if rest.len() >= 5 => {
            rest[..5].iter().map(|token| number(token)).collect()
        }
        _ => None,
    };
    let got = message::coordinates(text).ok().map(|at| {
        vec![at.delivered, at.stream_seq, at.consumer_seq, u64::try_from(at.time.as_nanosecond()).unwrap(), at.pending]
    });
    assert_eq!(got, numbers);
}

/// The messages of a batch, each as `status,sequence,last,pending,up to;`. A whole batch has every record that its first one
/// announced, in order. Without any one of them it is not whole.
fn batch(text: &str) {
    let messages: Vec<Vec<&str>> = text.split(';').take(8).map(|one| one.split(',').collect()).collect();
    let Some(records) = whole(messages.iter()) else { return };
    assert!(records.is_sorted_by(|a, b| a.0 < b.0));
    assert!(records.first().is_none_or(|(_, pending)| *pending == records.len() as u64 - 1));
    for lost in 0..records.len() {
        assert_eq!(whole(messages[..lost].iter().chain(&messages[lost + 1..])), None);
    }
}

fn whole<'a>(messages: impl Iterator<Item = &'a Vec<&'a str>>) -> Option<Vec<(u64, u64)>> {
    let (mut batch, mut records) = (DirectBatch::of("S"), Vec::new());
    for fields in messages {
        let names = ["Nats-Sequence", "Nats-Last-Sequence", "Nats-Num-Pending", "Nats-UpTo-Sequence"];
        let fixed = [("Nats-Stream", "S"), ("Nats-Subject", SUBJECT), ("Nats-Time-Stamp", TIME)];
        let headers = names.into_iter().zip(fields[1..].iter().copied()).chain(fixed);
        match batch.take(fields[0].parse().ok(), Some("No Results"), headers).ok()? {
            BatchPart::Record(found) => records.push((found.revision, found.pending)),
            BatchPart::End(end) => return matches!(end, DirectBatchEnd::Whole { .. }).then_some(records),
        }
    }
    None
}

/// Frames have one spelling, and a file that is cut inside a frame is refused.
fn frames(bytes: &[u8]) {
    let Ok(frames) = frame::split(Bytes::copy_from_slice(bytes)) else { return };
    let mut again = Vec::new();
    for (key, value) in &frames {
        frame::put(&mut again, key, value.as_deref()).unwrap();
    }
    assert_eq!(again, bytes);
    assert!(again.pop().is_none() || frame::split(again.into()).is_err());
}
