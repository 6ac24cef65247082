//! The three-valued answer: yes, no or unknown.
//!
//! Yes and no are values of the operation's type. Unknown is the error [`Unknown`], so `?` passes it on and it never turns into
//! "no". [`BadArgument`] is found before anything is sent.
//!
//! An unknown write is settled or in doubt, see [`Landing`]. A read does not settle a write in doubt, because the write can be
//! stored later. A successful compare-and-set at the same revision does.
//!
//! Tests: in this file.

use std::fmt;

/// The store gave no trustworthy answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{op} {resource}: unknown: {cause}{}", self.landing.note())]
pub struct Unknown {
    /// The operation, as an operator would name it: `claim`, `get`, `list`.
    pub op: &'static str,
    /// The lease, key or bucket.
    pub resource: Box<str>,
    /// Why there is no answer.
    pub cause: Cause,
    /// Whether the write may still be applied.
    pub landing: Landing,
}

impl Unknown {
    /// An unknown read, or a write that certainly was not applied.
    pub fn settled(op: &'static str, resource: impl Into<Box<str>>, cause: Cause) -> Unknown {
        Unknown { op, resource: resource.into(), cause, landing: Landing::Settled }
    }

    /// An unknown write that may still be applied.
    pub fn in_flight(op: &'static str, resource: impl Into<Box<str>>, cause: Cause) -> Unknown {
        Unknown { op, resource: resource.into(), cause, landing: Landing::InFlight }
    }

    /// The same unknown, reported under the name of the calling operation.
    #[must_use]
    pub fn during(self, op: &'static str, resource: impl Into<Box<str>>) -> Unknown {
        Unknown { op, resource: resource.into(), ..self }
    }

    /// The same unknown, in doubt if an `earlier` write of the operation is.
    #[must_use]
    pub fn after(self, earlier: Landing) -> Unknown {
        match earlier {
            Landing::Settled => self,
            Landing::InFlight => Unknown { landing: Landing::InFlight, ..self },
        }
    }
}

/// Whether an unknown write may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Landing {
    /// The write was not applied and never will be. Reads are always settled.
    Settled,
    /// In doubt: the write may have been applied, or may be applied later.
    InFlight,
}

impl Landing {
    fn note(self) -> &'static str {
        match self {
            Landing::Settled => "",
            Landing::InFlight => " (the write may still land)",
        }
    }
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No connection to a broker, or the connection closed before the reply.
    Disconnected,
    /// No reply before the deadline.
    Timeout,
    /// No server listens on the subject: the stream has no leader, or does not exist.
    NoResponders,
    /// The member that replied knows no leader.
    Leaderless,
    /// The store is full, overloaded or otherwise not serving.
    Unavailable {
        /// HTTP-like status, 503 for instance.
        code: u16,
        /// The API's own error code (`err_code`); 0 where a bare status came back.
        err_code: u16,
    },
    /// The reply is older than something already known. It comes from a deposed leader or a replica that is behind.
    Stale {
        /// The sequence in the reply.
        answered: u64,
        /// The sequence already known.
        known: u64,
    },
    /// A member that may be a deposed leader refused the write. No later reply showed whether it was stored.
    Refused,
    /// The reply cannot be parsed.
    Garbage(Box<str>),
    /// The stored value cannot be decoded by this build.
    Undecodable(Box<str>),
    /// Other writers won every compare-and-set, for as many rounds as this operation may take.
    Contended {
        /// Rounds tried.
        rounds: u32,
    },
    /// More keys match one filter than a listing can certify.
    TooMany {
        /// Keys found.
        keys: u64,
        /// The bound.
        most: u64,
    },
    /// The record to write again is larger than the broker's current limit.
    TooLarge(Box<str>),
    /// This bucket, which the process had opened, is gone with its records. Only a handle that has not opened it yet creates it again.
    BucketLost(Box<str>),
    /// The bucket cannot be opened, for this reason: its settings are unsafe, or the account may not create it.
    BucketUnusable(Box<str>),
    /// A later release has upgraded the store to this lease protocol.
    LaterProtocol(u32),
    /// An earlier request with the same id is under way, or its process died during it.
    EarlierUnfinished,
    /// An earlier request with the same id ended in doubt.
    EarlierInDoubt,
}

impl Cause {
    /// Whether every retry fails in the same way, until a process is restarted or upgraded.
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            Cause::BucketLost(_) | Cause::BucketUnusable(_) | Cause::LaterProtocol(_) | Cause::EarlierInDoubt
        )
    }

    /// A value that cannot be decoded, with the decoder's error. That can quote the whole value, so a long text loses its
    /// middle. Its start says what is wrong, and its end says where.
    pub fn undecodable(what: impl fmt::Display) -> Cause {
        const HEAD: usize = 160;
        const TAIL: usize = 60;
        let what = what.to_string();
        if what.len() <= HEAD + TAIL {
            return Cause::Undecodable(what.into());
        }
        let head = what.floor_char_boundary(HEAD);
        let tail = what.ceil_char_boundary(what.len() - TAIL);
        Cause::Undecodable(format!("{} […] {}", &what[..head], &what[tail..]).into())
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Disconnected => f.write_str("no connection to the broker"),
            Cause::Timeout => f.write_str("no answer in time"),
            Cause::NoResponders => f.write_str("no responders (503)"),
            Cause::Leaderless => f.write_str("no leader"),
            Cause::Unavailable { code, err_code: 0 } => write!(f, "unavailable ({code})"),
            Cause::Unavailable { code, err_code } => write!(f, "unavailable ({code}, error {err_code})"),
            Cause::Stale { answered, known } => {
                write!(f, "a stale answer (sequence {answered}, {known} is known)")
            }
            Cause::Refused => f.write_str("refused by a member that may not lead any more"),
            Cause::Garbage(what) => write!(f, "an unreadable answer: {what}"),
            Cause::Undecodable(what) => write!(f, "an undecodable record: {what}"),
            Cause::Contended { rounds } => write!(f, "contended for {rounds} rounds"),
            Cause::TooLarge(what) => write!(f, "more than the broker takes: {what}"),
            Cause::BucketLost(bucket) => {
                write!(
                    f,
                    "the brokers have lost the bucket {bucket} with its records. A new process that uses it creates it again"
                )
            }
            Cause::BucketUnusable(why) => f.write_str(why),
            Cause::LaterProtocol(protocol) => {
                write!(f, "the store has the later lease protocol {protocol}. Upgrade this program")
            }
            Cause::EarlierUnfinished => f.write_str("an earlier request with this id has no result yet"),
            Cause::EarlierInDoubt => f.write_str("an earlier request with this id ended in doubt, and stays so"),
            Cause::TooMany { keys, most } => write!(f, "{keys} keys under one filter, at most {most} can be certified"),
        }
    }
}

/// An argument that breaks a rule, found before anything was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} {given:?}: {rule}")]
pub struct BadArgument {
    /// Which argument.
    pub what: &'static str,
    /// What was given.
    pub given: Box<str>,
    /// The rule that it breaks.
    pub rule: Box<str>,
}

impl BadArgument {
    /// Names an argument, its value, and the rule it breaks.
    pub fn new(what: &'static str, given: impl Into<Box<str>>, rule: impl Into<Box<str>>) -> BadArgument {
        BadArgument { what, given: given.into(), rule: rule.into() }
    }
}

/// Why an operation returned neither yes nor no.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The caller's mistake. Nothing was sent.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// No trustworthy answer.
    #[error(transparent)]
    Unknown(#[from] Unknown),
}

impl Error {
    /// The same error. An unknown is reported under the name of the calling operation.
    #[must_use]
    pub fn during(self, op: &'static str, resource: impl Into<Box<str>>) -> Error {
        match self {
            Error::Unknown(unknown) => Error::Unknown(unknown.during(op, resource)),
            Error::BadArgument(error) => Error::BadArgument(error),
        }
    }

    /// The unknown, if this is one.
    pub fn unknown(&self) -> Option<&Unknown> {
        match self {
            Error::Unknown(unknown) => Some(unknown),
            Error::BadArgument(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_write_says_that_it_may_land() {
        let lost = Unknown::in_flight("renew", "seat:a", Cause::Timeout);
        assert_eq!(lost.to_string(), "renew seat:a: unknown: no answer in time (the write may still land)");
        let refused = Unknown::settled("renew", "seat:a", Cause::NoResponders);
        assert_eq!(refused.to_string(), "renew seat:a: unknown: no responders (503)");
        assert_eq!(refused.clone().after(Landing::Settled), refused);
        assert_eq!(refused.after(Landing::InFlight).landing, Landing::InFlight);
        assert_eq!(lost.clone().after(Landing::Settled), lost, "what may land goes on to");
    }

    #[test]
    fn what_a_decoder_says_is_told_as_far_as_it_helps() {
        let short = Cause::undecodable("expected value at line 1 column 1");
        assert_eq!(short, Cause::Undecodable("expected value at line 1 column 1".into()));
        for quoted in ["x".repeat(1 << 20), "é".repeat(1 << 19), "🙂".repeat(90)] {
            let error = serde_json::from_str::<u32>(&format!("\"{quoted}\"")).unwrap_err();
            let told = Cause::undecodable(error).to_string();
            assert!(told.len() < 300 && told.contains("invalid type: string"), "{told}");
            assert!(told.contains("expected u32 at line 1 column"), "{told}");
        }
    }

    #[test]
    fn a_bad_argument_names_the_input_and_the_rule() {
        let error = Error::from(BadArgument::new("resource", "seat:", "an empty segment"));
        assert_eq!(error.to_string(), "invalid resource \"seat:\": an empty segment");
        assert_eq!(error.unknown(), None);
    }
}
