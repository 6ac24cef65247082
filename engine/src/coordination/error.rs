//! The error of every call of a [`Coordination`](super::Coordination). Tests: `tests/src/cases/coordination.rs`.

use coordproto::answer::{BadArgument, Unknown};

use crate::broker::{AccessError, BrokerError};
use crate::jetstream::ConnectError;
use crate::slots::buckets::BootError;
use crate::store::OpenError;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store gave no trustworthy answer. The unknown says whether a write may still be applied.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// An argument breaks a rule. The engine sent nothing.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// No broker answers, or it refuses the credentials.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The server is too old, or its version cannot be read.
    #[error(
        "nats-server {version}: version {} or newer is needed, because earlier ones lose acknowledged writes",
        crate::broker::VERSION_MIN
    )]
    ServerVersion {
        /// The server's version.
        version: String,
    },
    /// The credentials or certificates cannot be read.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The embedded broker did not start.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// Some buckets cannot be used.
    #[error(transparent)]
    Buckets(#[from] BootError),
}

impl Error {
    /// Whether a retry may succeed without any other change: the broker did not answer, or has no quorum.
    pub fn is_retriable(&self) -> bool {
        match self {
            Error::Unknown(unknown) => !unknown.cause.is_final(),
            Error::Connect(ConnectError::Unreachable { .. }) => true,
            Error::Buckets(error) => error.is_retriable(),
            Error::BadArgument(_)
            | Error::Connect(_)
            | Error::ServerVersion { .. }
            | Error::Access(_)
            | Error::Broker(_) => false,
        }
    }
}

impl From<coordproto::answer::Error> for Error {
    fn from(error: coordproto::answer::Error) -> Error {
        match error {
            coordproto::answer::Error::Unknown(unknown) => Error::Unknown(unknown),
            coordproto::answer::Error::BadArgument(error) => Error::BadArgument(error),
        }
    }
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Error {
        Error::Buckets(BootError { failed: vec![error] })
    }
}
