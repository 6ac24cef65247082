//! The description of a stream and its index of subjects, against `serde_json`.

use std::collections::BTreeSet;

use bytes::Bytes;
use coordproto::jetstream::verdict::{self, StreamWatermark};
use coordproto::jetstream::{ApiReply, Leadership, ReplyVerdict, UnreadableReply, info};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::json::{agree, optional};

/// What the scanner takes from a reply.
#[derive(Debug, PartialEq)]
struct Seen {
    times: [Timestamp; 2],
    numbers: [u64; 7],
    leadership: Leadership,
    leader_since: Option<Timestamp>,
    subjects: BTreeSet<String>,
}

/// Reads the bytes as the reply to `STREAM.INFO`.
pub(crate) fn check(bytes: &[u8]) {
    agree(bytes, read, model);
    match verdict::info(None, &Bytes::copy_from_slice(bytes), StreamWatermark::default()) {
        ReplyVerdict::Final(Ok(None)) => {
            assert!(matches!(read(bytes), Ok(ApiReply::Refused(error)) if error.err_code == 10059))
        }
        ReplyVerdict::Final(Ok(Some(info))) => assert_ne!(info.leadership, Leadership::Leaderless),
        other => assert!(matches!(other, ReplyVerdict::Wait(Err(_))), "{other:?}"),
    }
}

fn read(bytes: &[u8]) -> Result<ApiReply<Seen>, UnreadableReply> {
    let info = match info::parse(&Bytes::copy_from_slice(bytes))? {
        ApiReply::Ok(info) => info,
        ApiReply::Refused(error) => return Ok(ApiReply::Refused(error)),
    };
    if let (Leadership::Led(leader), Ok(replicas)) = (&info.leadership, info.replicas()) {
        assert_eq!(replicas[0].name, **leader);
    }
    if let Ok(config) = info.config() {
        assert_eq!(serde_json::from_value(serde_json::to_value(&config).unwrap()).ok(), Some(config));
    }
    Ok(ApiReply::Ok(Seen {
        times: [info.created, info.ts],
        numbers: [info.messages, info.first_seq, info.last_seq, info.consumers, info.bytes(), info.total, info.limit],
        leader_since: info.leader_since(),
        subjects: info.subjects.iter().map(str::to_owned).collect(),
        leadership: info.leadership,
    }))
}

fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

fn model(tree: &Value) -> Option<Seen> {
    let state = &tree["state"];
    let or_zero = |of, name| Some(optional(of, name, Value::as_u64)?.unwrap_or(0));
    tree.get("config")?;
    or_zero(state, "num_subjects")?;
    let subjects = optional(state, "subjects", Value::as_object)?.into_iter().flatten();
    let (leadership, leader_since) = optional(tree, "cluster", group)?.unwrap_or((Leadership::Leaderless, None));
    Some(Seen {
        times: [time(&tree["created"])?, time(&tree["ts"])?],
        numbers: [
            state["messages"].as_u64()?,
            state["first_seq"].as_u64()?,
            state["last_seq"].as_u64()?,
            or_zero(state, "consumer_count")?,
            or_zero(state, "bytes")?,
            or_zero(tree, "total")?,
            or_zero(tree, "limit")?,
        ],
        leadership,
        leader_since,
        subjects: subjects.map(|(subject, count)| count.as_u64().map(|_| subject.clone())).collect::<Option<_>>()?,
    })
}

fn group(group: &Value) -> Option<(Leadership, Option<Timestamp>)> {
    #[derive(Deserialize)]
    struct Other {
        #[serde(default)]
        name: String,
    }
    let text = |name| Some(optional(group, name, Value::as_str)?.unwrap_or_default());
    let others = optional(group, "replicas", |list| Vec::<Other>::deserialize(list).ok())?.unwrap_or_default();
    let leadership = match (text("name")?, text("leader")?) {
        (_, "") => Leadership::Leaderless,
        ("", _) => Leadership::Single,
        (_, leader) if others.iter().any(|other| other.name == leader) => Leadership::Leaderless,
        (_, leader) => Leadership::Led(leader.into()),
    };
    Some((leadership, optional(group, "leader_since", time)?))
}
