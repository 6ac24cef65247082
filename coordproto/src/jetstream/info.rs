//! The reply to `STREAM.INFO`: a stream's description and, with a filter, its subject index.
//!
//! The index of a large class is megabytes, so [`StreamInfo`] keeps the reply and points into it. Tests: in this file.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use jiff::Timestamp;

use super::ages::BucketAges;
use super::requests::StreamConfig;
use super::scan::JsonCursor;
use super::{ApiReply, UnreadableReply, reply};

/// A stream as the member that replied describes it.
#[derive(Clone, Debug)]
pub struct StreamInfo {
    /// When the stream was created. A stream deleted and created again has another time.
    pub created: Timestamp,
    /// The broker's clock at the reply.
    pub ts: Timestamp,
    /// Messages held.
    pub messages: u64,
    /// The lowest sequence held; 0 when none ever was.
    pub first_seq: u64,
    /// The highest sequence ever assigned.
    pub last_seq: u64,
    /// Consumers on the stream.
    pub consumers: u64,
    /// The leader, as far as the reply names it.
    pub leadership: Leadership,
    /// Subjects that match the filter, on all pages; 0 without a filter.
    pub total: u64,
    /// The most subjects on one page; 0 without a filter or a match.
    pub limit: u64,
    /// The subjects of this page; empty without a filter.
    pub subjects: IndexSubjects,
    bytes: u64,
    leader_since: Option<Timestamp>,
    /// The name of a server outside any cluster.
    single_server: Option<Box<str>>,
    reply: Bytes,
    config: Range<usize>,
}

/// Who led the stream at the time of the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// A cluster member, by its server name.
    Led(Box<str>),
    /// The member that replied does not lead, so its reply proves nothing. A new stream's chosen first leader can reply like
    /// this for ten seconds.
    Leaderless,
    /// A server outside any cluster. It is its own leader.
    Single,
}

/// The subjects of an index page, in the order of the reply.
#[derive(Clone, Debug, Default)]
pub struct IndexSubjects {
    reply: Bytes,
    /// The subjects that had to be unescaped, joined. Positions beyond the reply's length point in here.
    unescaped: String,
    /// The start and the end of each subject.
    at: Vec<(u32, u32)>,
}

impl IndexSubjects {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.at.len()
    }

    /// Whether the page is empty.
    pub fn is_empty(&self) -> bool {
        self.at.is_empty()
    }

    /// Every subject, in the server's order. No caller relies on that order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        self.at.iter().map(|&(start, end)| {
            let start = start as usize;
            let end = end as usize;
            match start.checked_sub(self.reply.len()) {
                None => std::str::from_utf8(&self.reply[start..end]).expect("checked when the reply was read"),
                Some(start) => &self.unescaped[start..end - self.reply.len()],
            }
        })
    }
}

/// One replica of a stream.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ReplicaState {
    /// The name of its server.
    pub name: String,
    /// Whether it has all records that the leader knows.
    #[serde(default)]
    pub current: bool,
    /// Whether its server is away.
    #[serde(default)]
    pub offline: bool,
    /// How many operations it lacks.
    #[serde(default)]
    pub lag: u64,
}

impl StreamInfo {
    /// The size of the messages held.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Since when the member that replied has led the stream. A stream with one replica has no such time.
    pub fn leader_since(&self) -> Option<Timestamp> {
        self.leader_since
    }

    /// The name of the server that leads the stream, also outside a cluster.
    pub fn leader(&self) -> Option<&str> {
        match &self.leadership {
            Leadership::Led(leader) => Some(leader),
            Leadership::Single | Leadership::Leaderless => self.single_server.as_deref(),
        }
    }

    /// Every replica, the leader first. A server outside a cluster has none.
    ///
    /// # Errors
    /// When this build cannot read them.
    pub fn replicas(&self) -> Result<Vec<ReplicaState>, UnreadableReply> {
        #[derive(serde::Deserialize)]
        struct ClusterField {
            cluster: Option<RaftGroupFields>,
        }
        #[derive(serde::Deserialize)]
        struct RaftGroupFields {
            #[serde(default)]
            replicas: Vec<ReplicaState>,
        }
        let Leadership::Led(leader) = &self.leadership else { return Ok(Vec::new()) };
        let reply: ClusterField =
            serde_json::from_slice(&self.reply).map_err(|_| UnreadableReply("a group that cannot be read"))?;
        let leader = ReplicaState { name: leader.to_string(), current: true, offline: false, lag: 0 };
        Ok(std::iter::once(leader).chain(reply.cluster.into_iter().flat_map(|group| group.replicas)).collect())
    }

    /// The JetStream domain of the servers that store the stream.
    ///
    /// # Errors
    /// When this build cannot read it.
    pub fn domain(&self) -> Result<Option<String>, UnreadableReply> {
        #[derive(serde::Deserialize)]
        struct DomainField {
            domain: Option<String>,
        }
        let reply: DomainField =
            serde_json::from_slice(&self.reply).map_err(|_| UnreadableReply("a domain that cannot be read"))?;
        Ok(reply.domain.filter(|domain| !domain.is_empty()))
    }

    /// The two durations of a bucket whose seats are bound.
    pub fn ages(&self) -> Option<BucketAges> {
        BucketAges::read(&self.reply[self.config.clone()])
    }

    /// The configuration in force.
    ///
    /// # Errors
    /// When this build cannot read it.
    pub fn config(&self) -> Result<StreamConfig, UnreadableReply> {
        serde_json::from_slice(&self.reply[self.config.clone()])
            .map_err(|_| UnreadableReply("an unreadable configuration"))
    }
}

/// Reads the reply.
///
/// # Errors
/// When it is neither a complete description nor an error.
pub fn parse(payload: &Bytes) -> Result<ApiReply<StreamInfo>, UnreadableReply> {
    // One check of the whole reply makes every subject in it valid text.
    if payload.len() > u32::MAX as usize / 2 || std::str::from_utf8(payload).is_err() {
        return Err(UnreadableReply("a reply that is too long or not UTF-8"));
    }
    let mut created = None;
    let mut ts = None;
    let mut total = 0;
    let mut limit = 0;
    let mut config = None;
    let mut state = None;
    let mut leader = ReportedLeader { leadership: Leadership::Leaderless, since: None, single_server: None };
    let mut refused = None;
    let mut scan = JsonCursor::object(payload)?;
    while let Some(name) = scan.field()? {
        match name {
            b"error" => refused = Some(reply::error(&mut scan)?),
            b"total" => total = scan.number()?,
            b"limit" => limit = scan.number()?,
            b"config" => config = Some(scan.skip()?),
            b"created" => created = Some(time(&mut scan)?),
            b"ts" => ts = Some(time(&mut scan)?),
            b"state" => state = Some(StateFields::read(&mut scan, payload)?),
            b"cluster" => leader = cluster(&mut scan, payload)?,
            _ => {
                scan.skip()?;
            }
        }
    }
    scan.end()?;
    if let Some(error) = refused {
        return Ok(ApiReply::Refused(error));
    }
    let state = state.ok_or(UnreadableReply("a stream without a state"))?;
    Ok(ApiReply::Ok(StreamInfo {
        created: created.ok_or(UnreadableReply("a stream without a creation time"))?,
        ts: ts.ok_or(UnreadableReply("a stream without the server's time"))?,
        messages: state.messages.ok_or(UnreadableReply("a stream without a message count"))?,
        first_seq: state.first_seq.ok_or(UnreadableReply("a stream without a first sequence"))?,
        last_seq: state.last_seq.ok_or(UnreadableReply("a stream without a last sequence"))?,
        consumers: state.consumers,
        leadership: leader.leadership,
        total,
        limit,
        subjects: state.subjects,
        bytes: state.bytes,
        leader_since: leader.since,
        single_server: leader.single_server,
        reply: payload.clone(),
        config: config.ok_or(UnreadableReply("a stream without a configuration"))?,
    }))
}

#[derive(Default)]
struct StateFields {
    messages: Option<u64>,
    bytes: u64,
    first_seq: Option<u64>,
    last_seq: Option<u64>,
    consumers: u64,
    subjects: IndexSubjects,
}

impl StateFields {
    fn read(scan: &mut JsonCursor<'_>, payload: &Bytes) -> Result<StateFields, UnreadableReply> {
        let mut state = StateFields::default();
        let mut expected = 0;
        scan.open()?;
        while let Some(name) = scan.field()? {
            match name {
                b"messages" => state.messages = Some(scan.number()?),
                b"bytes" => state.bytes = scan.number()?,
                b"first_seq" => state.first_seq = Some(scan.number()?),
                b"last_seq" => state.last_seq = Some(scan.number()?),
                b"num_subjects" => expected = scan.number()?,
                b"consumer_count" => state.consumers = scan.number()?,
                b"subjects" => state.subjects = subjects(scan, payload, expected)?,
                _ => {
                    scan.skip()?;
                }
            }
        }
        Ok(state)
    }
}

fn subjects(scan: &mut JsonCursor<'_>, payload: &Bytes, expected: u64) -> Result<IndexSubjects, UnreadableReply> {
    // The count covers the whole stream. A subject takes at least 6 bytes, so the reply's length bounds it too.
    let fit_in_reply = payload.len() / 6;
    let at = Vec::with_capacity(usize::try_from(expected).unwrap_or(usize::MAX).min(fit_in_reply).min(100_000));
    let mut found = IndexSubjects { reply: payload.clone(), unescaped: String::new(), at };
    scan.open()?;
    while let Some(name) = scan.field_at()? {
        let (start, len) = if name.escaped {
            let start = payload.len() + found.unescaped.len();
            let text = name.unescape()?;
            found.unescaped.push_str(&text);
            (start, text.len())
        } else {
            (name.start, name.text.len())
        };
        // The reply is shorter than 2^31 bytes, and unescaping only shrinks it.
        found.at.push((start as u32, (start + len) as u32));
        scan.number()?;
    }
    Ok(found)
}

/// Another member of the stream's group, as listed in the reply.
#[derive(serde::Deserialize)]
struct ReplicaFields<'a> {
    #[serde(borrow, default)]
    name: Cow<'a, str>,
}

/// What a reply says about the stream's leader.
struct ReportedLeader {
    leadership: Leadership,
    since: Option<Timestamp>,
    single_server: Option<Box<str>>,
}

/// A reply that names no leader is leaderless. So is one that lists the leader among the other members, because the leader did
/// not send it. A server outside a cluster names itself.
fn cluster(scan: &mut JsonCursor<'_>, payload: &[u8]) -> Result<ReportedLeader, UnreadableReply> {
    let mut has_cluster_name = false;
    let mut leader = None;
    let mut since = None;
    let mut replicas = Vec::new();
    scan.open()?;
    while let Some(name) = scan.field()? {
        match name {
            b"name" => has_cluster_name = !scan.string()?.text.is_empty(),
            b"leader" => leader = Some(scan.string()?.unescape()?),
            b"leader_since" => since = Some(time(scan)?),
            b"replicas" => {
                replicas = serde_json::from_slice::<Vec<ReplicaFields<'_>>>(&payload[scan.skip()?])
                    .map_err(|_| UnreadableReply("a group whose members cannot be read"))?;
            }
            _ => {
                scan.skip()?;
            }
        }
    }
    let mut single_server = None;
    let leadership = match leader.filter(|name| !name.is_empty()) {
        None => Leadership::Leaderless,
        Some(name) if !has_cluster_name => {
            single_server = Some(name.into());
            Leadership::Single
        }
        Some(name) if replicas.iter().any(|replica| replica.name == name) => Leadership::Leaderless,
        Some(name) => Leadership::Led(name.into()),
    };
    Ok(ReportedLeader { leadership, since, single_server })
}

fn time(scan: &mut JsonCursor<'_>) -> Result<Timestamp, UnreadableReply> {
    let text = scan.string()?.text;
    std::str::from_utf8(text).ok().and_then(|t| t.parse().ok()).ok_or(UnreadableReply("a time that cannot be read"))
}

#[cfg(test)]
mod tests {
    use super::super::ApiError;
    use super::*;
    use std::time::Duration;

    const CLUSTERED: &str = r#"{"name":"C","raft_group":"S-R3F-odLRxweL","leader":"n2","leader_since":"2026-11-30T08:48:01.505517829Z","replicas":[{"name":"n1","current":true,"active":340273671,"peer":"fjFyEjc1"}]}"#;
    const LEADERLESS: &str = r#"{"name":"C","raft_group":"S-R3F-odLRxweL","replicas":[{"name":"n1","current":false,"active":256266084,"peer":"fjFyEjc1"}]}"#;

    fn reply(subjects: &str, cluster: &str) -> Bytes {
        format!(
            r#"{{"type":"io.nats.jetstream.api.v1.stream_info_response","total":2,"offset":0,"limit":100000,"config":{{"name":"KV_t","subjects":["$KV.t.\u003e"],"retention":"limits","max_consumers":-1,"max_msgs":-1,"max_bytes":-1,"max_age":60000000000,"max_msgs_per_subject":1,"max_msg_size":-1,"discard":"new","storage":"file","num_replicas":1,"duplicate_window":60000000000,"compression":"none","allow_direct":true,"mirror_direct":false,"sealed":false,"deny_delete":true,"deny_purge":false,"allow_rollup_hdrs":true,"consumer_limits":{{}},"allow_msg_ttl":false,"metadata":{{"_nats.level":"5"}}}},"created":"2026-11-30T08:47:33.147133826Z","state":{{"messages":2,"bytes":171,"first_seq":2,"first_ts":"2026-11-30T08:47:33.148754874Z","last_seq":3,"last_ts":"2026-11-30T08:47:33.148838508Z","num_subjects":2{subjects},"consumer_count":4}}{cluster},"ts":"2026-11-30T08:47:33.14980906Z"}}"#
        )
        .into()
    }

    fn info(subjects: &str, cluster: &str) -> StreamInfo {
        match parse(&reply(subjects, cluster)) {
            Ok(ApiReply::Ok(info)) => info,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn replicas_are_the_leader_and_its_followers() {
        let state = |name: &str, current| ReplicaState { name: name.into(), current, offline: false, lag: 0 };
        let led = info("", &format!(r#","cluster":{CLUSTERED}"#));
        assert_eq!(led.replicas().unwrap(), [state("n2", true), state("n1", true)]);
        let late = CLUSTERED.replace(r#""current":true"#, r#""current":false,"offline":true,"lag":7"#);
        let late = info("", &format!(r#","cluster":{late}"#)).replicas().unwrap();
        assert_eq!(late[1], ReplicaState { offline: true, lag: 7, ..state("n1", false) });
        assert_eq!(info("", r#","cluster":{"leader":"solo"}"#).replicas().unwrap(), []);
    }

    #[test]
    fn a_stream_as_a_single_server_describes_it() {
        let info = info(r#","subjects":{"$KV.t.a":1,"$KV.t.b":1}"#, r#","cluster":{"leader":"solo"}"#);
        assert_eq!((&info.leadership, info.leader()), (&Leadership::Single, Some("solo")));
        assert_eq!((info.messages, info.first_seq, info.last_seq, info.consumers), (2, 2, 3, 4));
        assert_eq!((info.total, info.limit), (2, 100_000));
        assert_eq!(info.ts, "2026-11-30T08:47:33.14980906Z".parse().unwrap());
        assert_eq!(info.subjects.iter().collect::<Vec<_>>(), ["$KV.t.a", "$KV.t.b"]);
        let config = info.config().unwrap();
        assert_eq!((config.max_age, config.replicas), (Duration::from_secs(60), 1));
    }

    #[test]
    fn who_leads_is_read_and_never_assumed() {
        let leadership = |cluster: &str| info("", cluster).leadership;
        assert_eq!(leadership(&format!(r#","cluster":{CLUSTERED}"#)), Leadership::Led("n2".into()));
        assert_eq!(leadership(r#","cluster":{"name":"C","leader":"n1"}"#), Leadership::Led("n1".into()));
        assert_eq!(leadership(&format!(r#","cluster":{LEADERLESS}"#)), Leadership::Leaderless);
        assert_eq!(leadership(r#","cluster":{"name":"C","leader":""}"#), Leadership::Leaderless);
        // A follower's reply lists the leader among the other members.
        let beside = CLUSTERED.replace(r#""name":"n1""#, r#""name":"n1"},{"name":"n2""#);
        assert_eq!(leadership(&format!(r#","cluster":{beside}"#)), Leadership::Leaderless);
        assert_eq!(leadership(r#","cluster":{"name":"C","leader":"n1","replicas":[]}"#), Leadership::Led("n1".into()));
        assert_eq!(leadership(r#","cluster":{}"#), Leadership::Leaderless);
        assert_eq!(leadership(""), Leadership::Leaderless);
    }

    #[test]
    fn escaped_subjects_come_out_as_they_are() {
        let info = info(r#","subjects":{"$KV.t.a":1,"$KV.t.\u0026x":1,"$KV.t.\"":1,"$KV.t.z":1}"#, "");
        assert_eq!(info.subjects.iter().collect::<Vec<_>>(), ["$KV.t.a", "$KV.t.&x", "$KV.t.\"", "$KV.t.z"]);
        assert_eq!(info.subjects.len(), 4);
    }

    #[test]
    fn no_match_is_an_empty_index() {
        assert!(info("", "").subjects.is_empty());
        assert!(info(r#","subjects":{}"#, "").subjects.is_empty());
    }

    #[test]
    fn a_hundred_thousand_subjects_come_back_as_sent() {
        let names: Vec<String> = (0..100_000).map(|n| format!("$KV.leases.seat.{n:06}")).collect();
        let index: Vec<String> = names.iter().map(|name| format!("\"{name}\":1")).collect();
        let info = info(&format!(r#","subjects":{{{}}}"#, index.join(",")), "");
        assert!(info.subjects.iter().eq(names.iter().map(String::as_str)));
    }

    #[test]
    fn what_lacks_a_part_is_garbage() {
        let whole = String::from_utf8(reply("", "").to_vec()).unwrap();
        for part in [
            r#","created":"2026-11-30T08:47:33.147133826Z""#,
            r#","ts":"2026-11-30T08:47:33.14980906Z""#,
            r#""last_seq":3,"#,
            r#""messages":2,"#,
            r#""first_seq":2,"#,
        ] {
            let text = whole.replace(part, "");
            assert_ne!(text, whole);
            assert!(parse(&text.into()).is_err(), "{part}");
        }
        assert!(parse(&whole.replace("\"config\"", "\"confiG\"").into()).is_err());
        assert!(parse(&whole.replace("\"state\"", "\"statE\"").into()).is_err());
        assert!(parse(&Bytes::from_static(b"\xff")).is_err());
    }

    #[test]
    fn an_error_is_told_as_one() {
        let text = Bytes::from_static(br#"{"type":"t","error":{"code":404,"err_code":10059,"description":"stream not found"},"total":0,"offset":0,"limit":0}"#);
        match parse(&text) {
            Ok(ApiReply::Refused(error)) => assert_eq!(error, ApiError { code: 404, err_code: 10059, operand: None }),
            other => panic!("{other:?}"),
        }
    }
}
