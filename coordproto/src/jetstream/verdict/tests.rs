//! Every status and error code, and what it proves.

use super::super::puback;
use super::*;

fn refusal(code: u16, err_code: u16, text: &str) -> String {
    format!(r#"{{"error":{{"code":{code},"err_code":{err_code},"description":"{text}"}},"stream":"S","seq":0}}"#)
}

fn put_of(expect: Option<u64>, text: &str) -> ReplyVerdict<PublishVerdict> {
    put(expect, None, puback::parse(text.as_bytes()))
}

/// The result of a put at revision 7, for every error code: provisional or final, and the answer.
const ROWS: &[(u16, u16, &str, ReplyVerdict<PublishVerdict>)] = &[
    (400, 10071, "wrong last sequence: 8", ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Newer(8))))),
    (400, 10071, "wrong last sequence: 0", DOUBTFUL),
    (400, 10071, "wrong last sequence: 6", DOUBTFUL),
    (400, 10071, "wrong last sequence: 7", DOUBTFUL),
    (400, 10071, "wrong last sequence", DOUBTFUL),
    (400, 10164, "wrong last sequence", DOUBTFUL),
    (400, 10054, "message size exceeds maximum allowed", never(400, 10054)),
    (400, 10060, "expected stream does not match", never(400, 10060)),
    (400, 10165, "invalid per-message TTL", never(400, 10165)),
    (400, 10166, "per-message TTL is disabled", never(400, 10166)),
    (400, 10174, "atomic publish is disabled", never(400, 10174)),
    (400, 10199, "atomic publish batch is too large", never(400, 10199)),
    (409, 10158, "duplicate message id is in process", ReplyVerdict::Final(Err(open(409, 10158)))),
    (503, 10008, "JetStream system temporarily unavailable", LEADERLESS),
    (500, 10009, "JetStream cluster can not handle request", LEADERLESS),
    (503, 10023, "insufficient resources", ReplyVerdict::Wait(Err(open(503, 10023)))),
    (500, 10047, "insufficient storage resources available", ReplyVerdict::Wait(Err(open(500, 10047)))),
    (503, 10063, "expected stream sequence does not match", ReplyVerdict::Wait(Err(open(503, 10063)))),
    (503, 10077, "maximum messages per subject exceeded", ReplyVerdict::Wait(Err(open(503, 10077)))),
    (500, 10118, "stream is offline", ReplyVerdict::Wait(Err(open(500, 10118)))),
    (503, 10163, "expected last sequence per subject not ready", ReplyVerdict::Wait(Err(open(503, 10163)))),
    (429, 10167, "too many requests", ReplyVerdict::Wait(Err(open(429, 10167)))),
    (500, 10194, "stream is offline: why", ReplyVerdict::Wait(Err(open(500, 10194)))),
    (429, 10210, "atomic publish too many inflight", ReplyVerdict::Wait(Err(open(429, 10210)))),
    (429, 10211, "batch publish too many inflight", ReplyVerdict::Wait(Err(open(429, 10211)))),
    (503, 0, "raft: not leader", ReplyVerdict::Wait(Err(open(503, 0)))),
    (404, 10037, "no message found", ReplyVerdict::Wait(Err(open(404, 10037)))),
    (404, 10059, "stream not found", ReplyVerdict::Wait(Err(open(404, 10059)))),
    (400, 19999, "wrong last sequence: 8", ReplyVerdict::Wait(Err(open(400, 19999)))),
];

const DOUBTFUL: ReplyVerdict<PublishVerdict> = ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Doubtful)));
const LEADERLESS: ReplyVerdict<PublishVerdict> =
    ReplyVerdict::Wait(Err(InconclusiveReply { cause: Cause::Leaderless, landing: Landing::InFlight }));

fn leaderless() -> InconclusiveReply {
    InconclusiveReply { cause: Cause::Leaderless, landing: Landing::InFlight }
}

const fn open(code: u16, err_code: u16) -> InconclusiveReply {
    InconclusiveReply { cause: Cause::Unavailable { code, err_code }, landing: Landing::InFlight }
}

const fn never(code: u16, err_code: u16) -> ReplyVerdict<PublishVerdict> {
    ReplyVerdict::Final(Err(InconclusiveReply {
        cause: Cause::Unavailable { code, err_code },
        landing: Landing::Settled,
    }))
}

#[test]
fn every_code_of_a_put_has_its_row() {
    for (code, err_code, text, want) in ROWS {
        assert_eq!(&put_of(Some(7), &refusal(*code, *err_code, text)), want, "{err_code} {text}");
    }
}

#[test]
fn no_text_moves_a_row() {
    for (code, err_code, _, want) in ROWS.iter().filter(|row| row.1 != WRONG_LAST_SEQUENCE) {
        for text in ["", "wrong last sequence: 8", "no message found"] {
            assert_eq!(&put_of(Some(7), &refusal(*code, *err_code, text)), want, "{err_code} {text}");
        }
    }
}

#[test]
fn condition_that_fails_where_there_is_none_is_unknown() {
    let garbage = |judged| match judged {
        ReplyVerdict::Wait(Err(InconclusiveReply { cause: Cause::Garbage(_), landing: Landing::InFlight })) => {}
        other => panic!("{other:?}"),
    };
    garbage(put_of(None, &refusal(400, 10071, "wrong last sequence: 7")));
    garbage(put_of(Some(7), "{}"));
    garbage(put_of(Some(7), ""));
    let exists = put_of(Some(0), &refusal(400, 10071, "wrong last sequence: 3"));
    assert_eq!(exists, ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Newer(3)))));
}

#[test]
fn an_acknowledgement_is_final() {
    let stored = |text| put_of(Some(7), text);
    let want = |duplicate| ReplyVerdict::Final(Ok(PublishVerdict::Stored { revision: 9, duplicate }));
    assert_eq!(stored(r#"{"stream":"S","seq":9}"#), want(false));
    assert_eq!(stored(r#"{"stream":"S","seq":9,"duplicate":true}"#), want(true));
}

#[test]
fn nobody_listening_settles_a_write_and_no_other_status_does() {
    let of = |status| put(Some(7), Some(status), puback::parse(b""));
    assert_eq!(of(503), ReplyVerdict::Final(Err(settled(Cause::NoResponders))));
    assert_eq!(of(412), ReplyVerdict::Final(Err(open(412, 0))));
    assert_eq!(purge(Some(503), b""), ReplyVerdict::Final(Err(settled(Cause::NoResponders))));
}

#[test]
fn only_the_leaders_own_code_makes_a_record_absent() {
    let of = |code, err_code| leader_read(None, refusal(code, err_code, "no message found").as_bytes(), "a", 7);
    assert_eq!(of(404, 10037), ReplyVerdict::Final(Ok(None)));
    for (code, err_code, cause) in [
        (503, 10008, Cause::Leaderless),
        (500, 10009, Cause::Leaderless),
        (500, 10118, Cause::Unavailable { code: 500, err_code: 10118 }),
        (500, 10194, Cause::Unavailable { code: 500, err_code: 10194 }),
        (404, 10059, Cause::Unavailable { code: 404, err_code: 10059 }),
        (404, 0, Cause::Unavailable { code: 404, err_code: 0 }),
        (503, 10037, Cause::Unavailable { code: 503, err_code: 10037 }),
        (400, 10003, Cause::Unavailable { code: 400, err_code: 10003 }),
    ] {
        assert_eq!(of(code, err_code), ReplyVerdict::Wait(Err(settled(cause))), "{err_code}");
    }
    assert_eq!(leader_read(Some(503), b"", "a", 0), ReplyVerdict::Wait(Err(settled(Cause::NoResponders))));
    assert_eq!(
        leader_read(Some(404), b"", "a", 0),
        ReplyVerdict::Wait(Err(settled(Cause::Unavailable { code: 404, err_code: 0 })))
    );
    for text in ["", "{}", "+OK", "null"] {
        assert!(matches!(
            leader_read(None, text.as_bytes(), "a", 0),
            ReplyVerdict::Wait(Err(InconclusiveReply { cause: Cause::Garbage(_), landing: Landing::Settled }))
        ));
    }
}

#[test]
fn leader_read_older_than_what_is_known_is_not_an_answer() {
    let text = br#"{"message":{"subject":"a","seq":6,"time":"2026-11-30T08:47:33Z"}}"#;
    assert!(matches!(leader_read(None, text, "a", 6), ReplyVerdict::Final(Ok(Some(_)))));
    let stale = settled(Cause::Stale { answered: 6, known: 7 });
    assert_eq!(leader_read(None, text, "a", 7), ReplyVerdict::Wait(Err(stale)));
}

#[test]
fn a_batch_ends_with_one_of_three_statuses_and_no_other() {
    for status in 0..1000 {
        for text in [None, Some(""), Some("No Results"), Some("Message Not Found"), Some("EOB")] {
            let want = match (status, text) {
                (204, _) => Ok(BatchEnd::Counted),
                (404, Some("No Results")) => Ok(BatchEnd::Nothing),
                (413, _) => Ok(BatchEnd::TooMany),
                (503, _) => Err(Cause::NoResponders),
                (code, _) => Err(Cause::Unavailable { code, err_code: 0 }),
            };
            assert_eq!(batch_end(status, text), want, "{status} {text:?}");
        }
    }
}

fn described(created: &str, last_seq: u64, cluster: &str) -> Bytes {
    format!(r#"{{"config":{{}},"created":"{created}","state":{{"messages":1,"first_seq":1,"last_seq":{last_seq}}},"cluster":{cluster},"ts":"2026-11-30T08:47:33Z"}}"#).into()
}

#[test]
fn an_info_from_before_what_is_known_is_stale() {
    let mut mark = StreamWatermark::default();
    let born = "2026-11-30T08:00:00Z";
    let led = r#"{"name":"C","leader":"n1"}"#;
    let mut ask = |created, last, cluster| match info(None, &described(created, last, cluster), mark) {
        ReplyVerdict::Final(Ok(Some(info))) => mark.admit(info.created, info.last_seq).map(|()| info.last_seq),
        ReplyVerdict::Wait(Err(doubt)) => Err(doubt.cause),
        other => panic!("{other:?}"),
    };
    assert_eq!(ask(born, 5, led), Ok(5));
    assert_eq!(ask(born, 5, led), Ok(5));
    assert_eq!(ask(born, 4, led), Err(Cause::Stale { answered: 4, known: 5 }));
    assert_eq!(ask(born, 9, r#"{"name":"C"}"#), Err(Cause::Leaderless));
    assert_eq!(ask(born, 5, led), Ok(5), "a leaderless answer raises nothing");
    assert_eq!(ask("2026-11-30T08:00:01Z", 0, led), Ok(0), "another stream under the old name");
    assert!(ask(born, 4, led).is_err(), "the stream that was deleted");
}

#[test]
fn an_acknowledgement_raises_the_mark() {
    let mut mark = StreamWatermark::default();
    mark.raise(7);
    mark.raise(3);
    assert_eq!(mark.seq(), 7);
    let at = |text: &str| text.parse::<Timestamp>().expect("an instant");
    let mut again = StreamWatermark::default();
    again.admit(at("2026-11-30T08:00:00Z"), 3).expect("nothing is known yet");
    again.raise_read(5000, at("2026-11-30T07:59:59Z"));
    assert_eq!(again.seq(), 3, "what a deleted stream held, read late, is not this one's");
    again.raise_read(4, at("2026-11-30T08:00:01Z"));
    assert_eq!(again.seq(), 4);
    let judged = info(None, &described("2026-11-30T08:00:00Z", 6, r#"{"leader":"solo"}"#), mark);
    assert!(matches!(
        judged,
        ReplyVerdict::Wait(Err(InconclusiveReply { cause: Cause::Stale { answered: 6, known: 7 }, .. }))
    ));
}

#[test]
fn a_pull_ends_by_its_status_alone() {
    assert_eq!(pull_end(404, false), Ok(PullEnd::Nothing));
    assert_eq!(pull_end(409, true), Ok(PullEnd::More));
    assert_eq!(pull_end(503, false), Ok(PullEnd::NoResponders));
    for (status, pending) in [(408, true), (409, false), (400, false), (100, false)] {
        assert_eq!(pull_end(status, pending), Err(Cause::Unavailable { code: status, err_code: 0 }));
    }
}

#[test]
fn stream_and_consumer_operations_know_their_own_codes() {
    let of = |code, err_code| refusal(code, err_code, "x").into_bytes();
    assert_eq!(create(None, &of(400, 10058)), ReplyVerdict::Final(Ok(StreamCreation::Differs)));
    assert_eq!(create(None, br#"{"config":{}}"#), ReplyVerdict::Final(Ok(StreamCreation::Stands)));
    assert_eq!(create(None, &of(500, 10074)), ReplyVerdict::Wait(Err(open(500, 10074))));
    assert_eq!(update(None, &of(500, 10052)), ReplyVerdict::Wait(Err(open(500, 10052))));
    let nothing = info(None, &of(404, 10059).into(), StreamWatermark::default());
    assert!(matches!(nothing, ReplyVerdict::Final(Ok(None))));
    assert_eq!(delete_stream(None, &of(404, 10059)), ReplyVerdict::Final(Ok(false)));
    assert_eq!(delete_stream(None, br#"{"success":true}"#), ReplyVerdict::Final(Ok(true)));
    assert_eq!(delete_consumer(None, &of(404, 10014)), ReplyVerdict::Final(Ok(false)));
    assert_eq!(delete_consumer(None, &of(404, 10059)), ReplyVerdict::Final(Ok(false)));
    assert_eq!(delete_consumer(None, &of(404, 10037)), ReplyVerdict::Wait(Err(open(404, 10037))));
    assert_eq!(create_consumer(None, &of(404, 10059)), ReplyVerdict::Final(Err(open(404, 10059))));
    assert_eq!(create_consumer(None, &of(400, 10148)), ReplyVerdict::Final(Err(open(400, 10148))));
    assert_eq!(create_consumer(None, &of(503, 10008)), ReplyVerdict::Wait(Err(leaderless())));
    assert_eq!(create_consumer(Some(503), b""), ReplyVerdict::Final(Err(settled(Cause::NoResponders))));
    assert_eq!(purge(None, &of(404, 10059)), ReplyVerdict::Wait(Err(open(404, 10059))));
    assert_eq!(purge(None, br#"{"success":true,"purged":2}"#), ReplyVerdict::Final(Ok(2)));
}

#[test]
fn probe_has_an_answer_only_from_a_refusal_that_names_the_revision() {
    let refused = |err_code, operand| probe(None, Ok(ApiReply::Refused(ApiError { code: 400, err_code, operand })));
    assert_eq!([0, 7].map(|found| refused(10071, Some(found))), [0, 7].map(|found| ReplyVerdict::Final(Ok(found))));
    let stored = Ok(ApiReply::Ok(PubAck { stream: "KV_t", seq: 1, duplicate: false }));
    for reply in
        [refused(10071, None), refused(10164, None), probe(Some(503), Err(UnreadableReply(""))), probe(None, stored)]
    {
        assert!(
            matches!(reply, ReplyVerdict::Final(Err(InconclusiveReply { landing: Landing::Settled, .. }))),
            "{reply:?}"
        );
    }
}
