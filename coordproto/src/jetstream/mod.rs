//! JetStream's API: requests to send, parsers for replies, and what each reply proves.
//!
//! [`requests`] writes subjects and bodies. [`puback`], [`message`], [`direct`], [`info`] and [`reply`] parse replies.
//! [`verdict`] has the one table from error codes to yes, no and unknown. Error texts decide nothing, except in
//! [`verdict::batch_end`]. [`lasting`] has the refusals that end a start.
//!
//! Source: ADR-2 (API), ADR-8 (key-value), ADR-31 (direct get), and nats-server 2.15.1. Tests: in each file.

pub mod ages;
pub mod direct;
pub mod info;
pub mod lasting;
pub mod message;
pub mod puback;
pub mod reply;
pub mod requests;
mod scan;
pub mod verdict;

pub use info::{IndexSubjects, Leadership, StreamInfo};
pub use message::{RemovalMarker, StoredMessage};
pub use verdict::{InconclusiveReply, PublishVerdict, ReplyVerdict, WriteRefusal};

use crate::answer::Cause;

/// A reply that cannot be parsed, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableReply(pub &'static str);

impl From<UnreadableReply> for Cause {
    fn from(unreadable: UnreadableReply) -> Cause {
        Cause::Garbage(unreadable.0.into())
    }
}

/// An error that the API returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// HTTP-like status.
    pub code: u16,
    /// The API's own code; 0 when the server sent only a status.
    pub err_code: u16,
    /// The number at the end of the description, as in "wrong last sequence: 7". Only 10071 uses it.
    pub operand: Option<u64>,
}

/// The API's reply: the requested value, or an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApiReply<T> {
    /// The requested value.
    Ok(T),
    /// An error from the API.
    Refused(ApiError),
}

impl<T> ApiReply<T> {
    pub(crate) fn map<U>(self, f: impl FnOnce(T) -> U) -> ApiReply<U> {
        match self {
            ApiReply::Ok(value) => ApiReply::Ok(f(value)),
            ApiReply::Refused(error) => ApiReply::Refused(error),
        }
    }
}
