//! Refusals that no retry changes: the limits of an account or a stream, and settings that a server rejects.
//!
//! The error code decides. Only a cluster's failed placement has one code for all causes, so there the text decides too.
//! Tests: in this file, and `engine/node/tests/node/external.rs`.

use std::fmt;

use serde::Deserialize;

use super::requests::StreamConfig;

/// "JetStream not enabled for account". Every request of the account gets it.
pub const NO_JETSTREAM: u16 = 10039;

/// "replicas > 1 not supported in non-clustered mode".
pub const NOT_CLUSTERED: u16 = 10074;

/// A failed placement whose only cause is storage. The server appends each further cause, such as a peer that is offline.
const NO_ROOM_IN_CLUSTER: &str = "no suitable peers for placement, insufficient storage";

/// A refusal to create or update a stream, which lasts until an operator acts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastingRefusal {
    /// The API's error code.
    pub err_code: u16,
    /// The server's text.
    pub description: String,
    /// What the operator can do.
    pub remedy: &'static str,
    /// The client's setting that the remedy changes.
    pub setting: Option<BucketSetting>,
}

/// A setting with which a client opens its buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketSetting {
    /// The number of replicas.
    Replicas,
    /// The first part of every bucket's name.
    Prefix,
    /// The limit of a bucket's size.
    Size,
}

impl fmt::Display for LastingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server refuses it: {} (error {}). {}", self.description, self.err_code, self.remedy)
    }
}

#[derive(Deserialize)]
struct RefusedReply {
    error: RefusalFields,
}

#[derive(Deserialize)]
struct RefusalFields {
    err_code: u16,
    description: String,
}

/// The lasting refusal in the reply to the creation or update of `config`. [`super::verdict`] judges every other reply.
pub fn refusal(config: &StreamConfig, payload: &[u8]) -> Option<LastingRefusal> {
    let Ok(RefusedReply { error: RefusalFields { err_code, description } }) = serde_json::from_slice(payload) else {
        return None;
    };
    let lacks_room = matches!(err_code, 10028 | 10047) || (err_code == 10005 && description == NO_ROOM_IN_CLUSTER);
    let (remedy, setting) = match err_code {
        10027 => ("Raise max_streams of the account: each bucket is a stream", None),
        10113 => ("Give the buckets a size", Some(BucketSetting::Size)),
        10122 => ("Lower the size of the bucket, or raise the limit of the account", Some(BucketSetting::Size)),
        10002 => ("Raise the storage limit of the account", None),
        // Without a size, the stream reserves nothing. The member's disk is then full, and that can pass.
        _ if lacks_room && config.max_bytes > 0 => {
            ("Lower the sizes of the buckets, or raise the storage limit", Some(BucketSetting::Size))
        }
        NO_JETSTREAM => ("Enable JetStream for the account", None),
        10120 => ("Give the account JetStream limits for this number of replicas", None),
        NOT_CLUSTERED => ("Use one replica, or a cluster", Some(BucketSetting::Replicas)),
        10065 => ("Use another prefix, or change the stream that stores these subjects", Some(BucketSetting::Prefix)),
        10052 => ("Change the setting that the server names", None),
        _ => return None,
    };
    Some(LastingRefusal { err_code, description, remedy, setting })
}

/// The server's words, if it refuses a write because of the account's limit (10002), or the stream's limit or store (10077).
pub fn of_write(payload: &[u8]) -> Option<String> {
    let Ok(RefusedReply { error: RefusalFields { err_code, description } }) = serde_json::from_slice(payload) else {
        return None;
    };
    matches!(err_code, 10002 | 10077).then(|| format!("{description} (error {err_code})"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::jetstream::requests::StorageType;

    fn refused(err_code: u16, max_bytes: i64) -> Option<LastingRefusal> {
        refused_with(err_code, "words", max_bytes)
    }

    fn refused_with(err_code: u16, words: &str, max_bytes: i64) -> Option<LastingRefusal> {
        let config = StreamConfig { max_bytes, ..StreamConfig::bucket("b", Duration::ZERO, StorageType::File, 1) };
        let reply = format!(r#"{{"type":"t","error":{{"code":400,"err_code":{err_code},"description":"{words}"}}}}"#);
        refusal(&config, reply.as_bytes())
    }

    #[test]
    fn account_limit_lasts_and_keeps_the_words_of_the_server() {
        let text = refused(10027, -1).unwrap().to_string();
        assert!(text.starts_with("the server refuses it: words (error 10027). Raise max_streams"), "{text}");
    }

    #[test]
    fn lack_of_storage_lasts_only_for_a_bucket_with_a_size() {
        assert!(refused(10047, 1 << 20).is_some());
        assert_eq!(refused(10047, -1), None);
    }

    #[test]
    fn failed_placement_lasts_only_if_storage_is_its_one_cause() {
        let lasts = |causes| refused_with(10005, &format!("no suitable peers for placement, {causes}"), 1).is_some();
        assert!(lasts("insufficient storage"));
        assert!(!lasts("peer offline, insufficient storage") && !lasts("insufficient storage, miscellaneous issue"));
    }

    #[test]
    fn refusal_of_a_cluster_that_is_forming_does_not_last() {
        for err_code in [10005, 10008, 10009, 10023, 10049, 10058] {
            assert_eq!(refused(err_code, 1 << 20), None, "{err_code}");
        }
    }
}
