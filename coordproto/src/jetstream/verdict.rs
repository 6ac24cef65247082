//! The one table from statuses and error codes to yes, no and unknown.
//!
//! A deposed leader may reply beside the true one. So an error about the member itself ("no leader", "too busy") leaves a write
//! in doubt, and the caller listens longer ([`ReplyVerdict::Wait`]). Tests: `verdict/tests.rs`.

use bytes::Bytes;
use jiff::Timestamp;

use super::puback::PubAck;
use super::{ApiError, ApiReply, Leadership, StoredMessage, StreamInfo, UnreadableReply, info, message, reply};
use crate::answer::{Cause, Landing};

/// "wrong last sequence: N": the expectation did not match.
const WRONG_LAST_SEQUENCE: u16 = 10071;
/// "wrong last sequence": another write on the subject is in process. The server refused this one without comparing revisions.
const WRONG_LAST_SEQUENCE_IN_PROCESS: u16 = 10164;
/// "no message found".
const NO_MESSAGE: u16 = 10037;
/// "stream name already in use with a different configuration".
const STREAM_EXISTS: u16 = 10058;
/// "stream not found".
const NO_STREAM: u16 = 10059;
/// "consumer not found".
const NO_CONSUMER: u16 = 10014;

/// What one reply proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyVerdict<T> {
    /// The final answer. No better one will follow.
    Final(Result<T, InconclusiveReply>),
    /// A provisional answer. A read retries until its deadline, and a write listens a moment longer.
    Wait(Result<T, InconclusiveReply>),
}

/// Why a reply proves nothing, and whether the write is in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InconclusiveReply {
    /// The cause.
    pub cause: Cause,
    /// Whether the write may still be applied; settled for a read.
    pub landing: Landing,
}

fn settled(cause: impl Into<Cause>) -> InconclusiveReply {
    InconclusiveReply { cause: cause.into(), landing: Landing::Settled }
}

fn in_flight(cause: impl Into<Cause>) -> InconclusiveReply {
    InconclusiveReply { cause: cause.into(), landing: Landing::InFlight }
}

/// The result of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a write that was refused may be stored all the same"]
pub enum PublishVerdict {
    /// Stored, by a quorum in a cluster.
    Stored {
        /// The record's revision.
        revision: u64,
        /// The stream already had this message id.
        duplicate: bool,
    },
    /// The member that replied refused the put.
    Refused(WriteRefusal),
}

/// What a refusal proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRefusal {
    /// The record has this later revision (10071). Revisions only grow, so every leader refuses the put.
    Newer(u64),
    /// Nothing. Another write is in process (10164), or the member knows no later revision (10071). A deposed leader can send
    /// this while the new leader stores the write.
    Doubtful,
}

/// The reply to a put that expected revision `expect`; `None` for a put without an expectation.
///
/// Here and below, `status` is set when the reply is only a status line.
pub fn put(
    expect: Option<u64>,
    status: Option<u16>,
    reply: Result<ApiReply<PubAck<'_>>, UnreadableReply>,
) -> ReplyVerdict<PublishVerdict> {
    if let Some(status) = status {
        return ReplyVerdict::Final(Err(write_status(status)));
    }
    match reply {
        Ok(ApiReply::Ok(ack)) => {
            ReplyVerdict::Final(Ok(PublishVerdict::Stored { revision: ack.seq, duplicate: ack.duplicate }))
        }
        Ok(ApiReply::Refused(error)) => put_error(expect, error),
        Err(unreadable) => ReplyVerdict::Wait(Err(in_flight(unreadable))),
    }
}

fn put_error(expect: Option<u64>, error: ApiError) -> ReplyVerdict<PublishVerdict> {
    match error.err_code {
        WRONG_LAST_SEQUENCE => match (expect, error.operand) {
            (Some(expected), Some(found)) if found > expected => {
                ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Newer(found))))
            }
            (Some(_), _) => ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Doubtful))),
            (None, _) => {
                ReplyVerdict::Wait(Err(in_flight(UnreadableReply("a condition that fails where there is none"))))
            }
        },
        WRONG_LAST_SEQUENCE_IN_PROCESS => ReplyVerdict::Final(Ok(PublishVerdict::Refused(WriteRefusal::Doubtful))),
        // Every member gives the same verdict on the message and the configuration: too large (10054), another stream's
        // (10060), a bad TTL (10165), TTLs disabled (10166), atomic batches disabled (10174) or too large (10199).
        10054 | 10060 | 10165 | 10166 | 10174 | 10199 => ReplyVerdict::Final(Err(settled(unavailable(error)))),
        // The server is processing another copy of this message, and may store it.
        10158 => ReplyVerdict::Final(Err(in_flight(unavailable(error)))),
        // These errors are about the member that replied. Another member may have stored the write. Unknown codes are treated
        // the same.
        // 10008, 10009         it knows no leader, or does not lead.
        // 10023, 10047         it is out of memory or disk.
        // 10063                it lost its place in the log; the proposal may be committed.
        // 10077                its store refused: a stream limit, or a store that closes under a committed message.
        // 10118, 10194         the stream is offline on it.
        // 10163                it cannot check the expected revision yet.
        // 10167, 10210, 10211  it is too busy.
        _ => ReplyVerdict::Wait(Err(in_flight(cause(error)))),
    }
}

/// The revision that a probe expects. No stream reaches it, so the leader refuses the probe.
pub const PROBED: u64 = i64::MAX as u64;

/// The reply to a probe: the key's revision, 0 for none. After any other reply, the caller reads the key.
pub fn probe(status: Option<u16>, reply: Result<ApiReply<PubAck<'_>>, UnreadableReply>) -> ReplyVerdict<u64> {
    ReplyVerdict::Final(match (status, reply) {
        (Some(status), _) => Err(settled(status_cause(status))),
        (_, Ok(ApiReply::Refused(ApiError { err_code: WRONG_LAST_SEQUENCE, operand: Some(found), .. }))) => Ok(found),
        (_, Ok(ApiReply::Refused(error))) => Err(settled(cause(error))),
        (_, Ok(ApiReply::Ok(_))) => Err(settled(UnreadableReply("a probe that was stored"))),
        (_, Err(unreadable)) => Err(settled(unreadable)),
    })
}

/// The reply to a leader read of `subject`. Replies older than revision `at_least` are stale.
pub fn leader_read(
    status: Option<u16>,
    payload: &[u8],
    subject: &str,
    at_least: u64,
) -> ReplyVerdict<Option<StoredMessage>> {
    let admit = |stored: StoredMessage| {
        if stored.revision < at_least {
            return Err(Cause::Stale { answered: stored.revision, known: at_least });
        }
        Ok(stored)
    };
    read_verdict(status, || message::parse(payload, subject), admit, NO_MESSAGE)
}

/// What the final status of a batched direct get means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchEnd {
    /// All matching records were sent, as counted by the headers beside the status (204).
    Counted,
    /// Nothing matches (404).
    Nothing,
    /// More subjects match than a batch carries (413).
    TooMany,
}

/// Reads the final status of a batched direct get, and the text of its status line.
///
/// 404 means that nothing matches, or that the member could not load a record. Only the text tells them apart, and any other
/// text is unknown.
///
/// # Errors
/// Why the batch proves nothing. Another member may answer better.
pub fn batch_end(status: u16, text: Option<&str>) -> Result<BatchEnd, Cause> {
    match (status, text) {
        (204, _) => Ok(BatchEnd::Counted),
        (404, Some("No Results")) => Ok(BatchEnd::Nothing),
        (413, _) => Ok(BatchEnd::TooMany),
        // 408: a bad request. 412: the server's version. 500: the member's own failure. 503: no member listens, so the stream
        // does not exist, does not allow direct gets, or cannot be reached.
        _ => Err(status_cause(status)),
    }
}

/// The reply to a stream info request, checked against what was known when the request was sent.
///
/// `None` is the meta leader's "stream not found" (10059), which can be stale. It is reason enough to create the stream,
/// because that asks a quorum. It never proves that a record is absent.
pub fn info(status: Option<u16>, payload: &Bytes, mut mark: StreamWatermark) -> ReplyVerdict<Option<StreamInfo>> {
    let admit = |info: StreamInfo| {
        if info.leadership == Leadership::Leaderless {
            return Err(Cause::Leaderless);
        }
        mark.admit(info.created, info.last_seq)?;
        Ok(info)
    };
    read_verdict(status, || info::parse(payload), admit, NO_STREAM)
}

/// One page of the names of an account's streams.
#[derive(Debug, PartialEq, Eq)]
pub struct StreamNames {
    /// The names on this page.
    pub names: Vec<String>,
    /// How many there are on all pages.
    pub total: usize,
}

/// The reply to a request for the names of the streams.
pub fn stream_names(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<StreamNames> {
    #[derive(serde::Deserialize)]
    struct StreamNamesReply {
        total: usize,
        streams: Option<Vec<String>>,
    }
    #[derive(serde::Deserialize)]
    struct ErrorReply {
        error: ErrorCodes,
    }
    #[derive(serde::Deserialize)]
    struct ErrorCodes {
        code: u16,
        err_code: u16,
    }
    if let Some(status) = status {
        return ReplyVerdict::Wait(Err(settled(status_cause(status))));
    }
    if let Ok(ErrorReply { error: ErrorCodes { code, err_code } }) = serde_json::from_slice(payload) {
        return ReplyVerdict::Wait(Err(settled(Cause::Unavailable { code, err_code })));
    }
    match serde_json::from_slice(payload) {
        Ok(StreamNamesReply { total, streams }) => {
            ReplyVerdict::Final(Ok(StreamNames { names: streams.unwrap_or_default(), total }))
        }
        Err(_) => ReplyVerdict::Wait(Err(settled(UnreadableReply("a list of streams that cannot be read")))),
    }
}

/// Accepts a value, or the one error code that means "not found". After any other reply, another member may answer better.
fn read_verdict<R, T>(
    status: Option<u16>,
    reply: impl FnOnce() -> Result<ApiReply<R>, UnreadableReply>,
    admit: impl FnOnce(R) -> Result<T, Cause>,
    not_found_code: u16,
) -> ReplyVerdict<Option<T>> {
    if let Some(status) = status {
        return ReplyVerdict::Wait(Err(settled(status_cause(status))));
    }
    match reply() {
        Ok(ApiReply::Ok(found)) => match admit(found) {
            Ok(answer) => ReplyVerdict::Final(Ok(Some(answer))),
            Err(cause) => ReplyVerdict::Wait(Err(settled(cause))),
        },
        Ok(ApiReply::Refused(error)) if (error.code, error.err_code) == (404, not_found_code) => {
            ReplyVerdict::Final(Ok(None))
        }
        Ok(ApiReply::Refused(error)) => ReplyVerdict::Wait(Err(settled(cause(error)))),
        Err(unreadable) => ReplyVerdict::Wait(Err(settled(unreadable))),
    }
}

/// The reply to a purge: how many messages it removed.
pub fn purge(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<u64> {
    write_verdict(status, || reply::purged(payload), |_| None)
}

/// The result of a stream's creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamCreation {
    /// The stream exists with this configuration, perhaps from before.
    Stands,
    /// The stream exists with another configuration (10058). Read it with a stream info request.
    Differs,
}

/// The reply to a stream's creation.
pub fn create(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<StreamCreation> {
    write_verdict(
        status,
        || Ok(reply::configured(payload)?.map(|()| StreamCreation::Stands)),
        |error| (error.err_code == STREAM_EXISTS).then_some(StreamCreation::Differs),
    )
}

/// The reply to a stream's update.
pub fn update(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<()> {
    write_verdict(status, || reply::configured(payload), |_| None)
}

/// The reply to a stream's deletion: whether the stream existed.
pub fn delete_stream(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<bool> {
    write_verdict(
        status,
        || Ok(reply::deleted(payload)?.map(|()| true)),
        |error| (error.err_code == NO_STREAM).then_some(false),
    )
}

/// The reply to a consumer's creation: how many messages it will deliver. An error is provisional unless it rejects the request
/// itself.
pub fn create_consumer(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<u64> {
    match reply::consumer(payload) {
        Ok(ApiReply::Refused(error)) if status.is_none() && matches!(error.code, 400 | 404) => {
            ReplyVerdict::Final(Err(in_flight(unavailable(error))))
        }
        reply => write_verdict(status, || reply, |_| None),
    }
}

/// The reply to a consumer's deletion: whether it existed. A deleted stream has no consumers.
pub fn delete_consumer(status: Option<u16>, payload: &[u8]) -> ReplyVerdict<bool> {
    write_verdict(
        status,
        || Ok(reply::deleted(payload)?.map(|()| true)),
        |error| matches!(error.err_code, NO_CONSUMER | NO_STREAM).then_some(false),
    )
}

/// What the final status of a pull request means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullEnd {
    /// The member found no further message in its store, or cannot read its store.
    Nothing,
    /// The reply reached its size limit, and there are more messages.
    More,
    /// No member takes requests for the consumer, or not yet.
    NoResponders,
}

/// Reads the final status of a pull request. `pending` says whether the status counts undelivered messages.
///
/// # Errors
/// Any other status: the request expired, or its consumer is gone.
pub fn pull_end(status: u16, pending: bool) -> Result<PullEnd, Cause> {
    match status {
        404 => Ok(PullEnd::Nothing),
        409 if pending => Ok(PullEnd::More),
        503 => Ok(PullEnd::NoResponders),
        status => Err(Cause::Unavailable { code: status, err_code: 0 }),
    }
}

/// Accepts a success, and the errors that `known` maps to a value. Any other error may be one member's alone.
fn write_verdict<T>(
    status: Option<u16>,
    reply: impl FnOnce() -> Result<ApiReply<T>, UnreadableReply>,
    known: impl FnOnce(&ApiError) -> Option<T>,
) -> ReplyVerdict<T> {
    if let Some(status) = status {
        return ReplyVerdict::Final(Err(write_status(status)));
    }
    match reply() {
        Ok(ApiReply::Ok(value)) => ReplyVerdict::Final(Ok(value)),
        Ok(ApiReply::Refused(error)) => match known(&error) {
            Some(value) => ReplyVerdict::Final(Ok(value)),
            None => ReplyVerdict::Wait(Err(in_flight(cause(error)))),
        },
        Err(unreadable) => ReplyVerdict::Wait(Err(in_flight(unreadable))),
    }
}

/// A bare status in reply to a write. 503 means that no server subscribes to the subject, so no server received the write.
fn write_status(status: u16) -> InconclusiveReply {
    match status_cause(status) {
        Cause::NoResponders => settled(Cause::NoResponders),
        cause => in_flight(cause),
    }
}

fn status_cause(status: u16) -> Cause {
    match status {
        503 => Cause::NoResponders,
        code => Cause::Unavailable { code, err_code: 0 },
    }
}

fn cause(error: ApiError) -> Cause {
    match error.err_code {
        10008 | 10009 => Cause::Leaderless,
        _ => unavailable(error),
    }
}

fn unavailable(error: ApiError) -> Cause {
    Cause::Unavailable { code: error.code, err_code: error.err_code }
}

/// The newest known state of a stream. A reply from before it is stale.
///
/// The creation time tells a recreated stream from one that was restored from an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamWatermark {
    created: Option<Timestamp>,
    seq: u64,
}

impl StreamWatermark {
    /// A message with this sequence was acknowledged.
    pub fn raise(&mut self, seq: u64) {
        self.seq = self.seq.max(seq);
    }

    /// Records a message with this sequence, stored at `written`. One from before the stream's creation belongs to an earlier
    /// stream of the same name.
    pub fn raise_read(&mut self, seq: u64, written: Timestamp) {
        if self.created.is_none_or(|created| created <= written) {
            self.raise(seq);
        }
    }

    /// The highest sequence known.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Whether the known stream was deleted and another created in its place.
    pub fn is_replaced_by(&self, created: Timestamp) -> bool {
        self.created.is_some_and(|known| known < created)
    }

    /// Records the state in a stream's description, unless the description is stale.
    ///
    /// # Errors
    /// [`Cause::Stale`].
    pub fn admit(&mut self, created: Timestamp, last_seq: u64) -> Result<(), Cause> {
        if self.is_replaced_by(created) {
            self.seq = 0;
        }
        if last_seq < self.seq || self.created.is_some_and(|known| known > created) {
            return Err(Cause::Stale { answered: last_seq, known: self.seq });
        }
        *self = StreamWatermark { created: Some(created), seq: last_seq };
        Ok(())
    }
}

#[cfg(test)]
mod tests;
