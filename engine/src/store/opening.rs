//! Opens a bucket: the requested settings, and the checks of an existing bucket.
//!
//! An existing bucket keeps its settings. Too few replicas are an error, because the fault would show only when a disk is lost.
//! So are settings that let the broker delete acknowledged records. A shorter age is raised if the slot's table says so.
//! Other differences are logged.
//!
//! Uses the slot table of [`coordproto::slot`]. Tests: in this file, `tests/src/cases/opening.rs` and `engine/node/tests/node/node_broker.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::jetstream::requests::{DiscardPolicy, RetentionPolicy, StorageType, StreamConfig};
use coordproto::slot::{AgeDifference, BucketAge, LEDGER, LEDGER_RETENTION, RetentionSettings, Slot, broken_rule};

use super::{Bucket, Store};

/// The longest name of a bucket. The broker accepts stream names of 255 bytes, and the stream is `KV_` and the bucket's name.
pub const NAME_BYTES_MAX: usize = 252;

/// The requested settings of a bucket. An existing bucket keeps its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSpec {
    /// The bucket's whole name.
    pub name: String,
    /// How long it keeps a record; `None` keeps it for ever.
    pub age: Option<Duration>,
    /// Whether an existing bucket's shorter age is raised to this one. It is never lowered.
    pub raise_age: bool,
    /// The fewest replicas it may have.
    pub replicas: u8,
}

impl BucketSpec {
    /// The bucket of `slot`, named `<prefix>_<slot>`.
    pub fn of(slot: &Slot, prefix: &str, retention: impl Into<RetentionSettings>, replicas: u8) -> BucketSpec {
        let name = format!("{prefix}_{}", slot.name);
        let age = slot.age.of(&retention.into());
        BucketSpec { name, age, raise_age: matches!(slot.age, BucketAge::AtLeast(_)), replicas }
    }

    /// Checks the rules that every broker has, before a request is sent.
    ///
    /// # Errors
    /// A name that is no subject token or longer than [`NAME_BYTES_MAX`], an age below [`AGE_MIN`](coordproto::slot::AGE_MIN)
    /// or above [`AGE_MAX`](coordproto::slot::AGE_MAX), or a replica count that is not 1, 3 or 5.
    pub fn check(&self) -> Result<(), BadArgument> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
        if self.name.is_empty() || !self.name.bytes().all(is_allowed) {
            return Err(BadArgument::new("bucket", self.name.as_str(), "a bucket's name is made of A-Z a-z 0-9 _ -"));
        }
        if self.name.len() > NAME_BYTES_MAX {
            let rule = format!("{} bytes, at most {NAME_BYTES_MAX}", self.name.len());
            return Err(BadArgument::new("bucket", self.name.as_str(), rule));
        }
        if let Some(age) = self.age
            && let Some(rule) = broken_rule(age)
        {
            return Err(BadArgument::new("retention", format!("{age:?} for bucket {}", self.name), rule));
        }
        if !matches!(self.replicas, 1 | 3 | 5) {
            let given = format!("{} for bucket {}", self.replicas, self.name);
            return Err(BadArgument::new(
                "replicas",
                given,
                "1, 3 or 5: an even count survives no more than the odd one below",
            ));
        }
        Ok(())
    }

    /// Checks an existing bucket with this many `replicas` and this age. Returns the age to raise it to, if any.
    ///
    /// # Errors
    /// Fewer replicas than requested.
    pub(super) fn check_existing(&self, replicas: usize, age: Option<Duration>) -> Result<Option<Duration>, OpenError> {
        let have = u8::try_from(replicas).unwrap_or(u8::MAX);
        if have < self.replicas {
            return Err(OpenError::Replicas { bucket: self.name.clone(), have, want: self.replicas });
        }
        // A bucket without an age keeps its records for ever, although `None` sorts first.
        let is_too_short = age.is_some() && age < self.age;
        Ok(if self.raise_age && is_too_short { self.age } else { None })
    }
}

/// Why a bucket cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The specification breaks a rule, or a limit of the server or the account. Nothing was created.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// The store gave no trustworthy answer.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The bucket has fewer replicas than this process is configured for, so one lost disk could lose its records.
    #[error(
        "bucket {bucket} has {have} replica(s) and this process is configured for {want}: resize the stream KV_{bucket} or lower the setting"
    )]
    Replicas {
        /// The bucket.
        bucket: String,
        /// The replicas it has.
        have: u8,
        /// The replicas requested.
        want: u8,
    },
    /// The bucket's stream has a setting that makes answers wrong.
    #[error("bucket {bucket} has {setting}, so {effect}: change the stream KV_{bucket}")]
    Unsafe {
        /// The bucket.
        bucket: String,
        /// The setting.
        setting: &'static str,
        /// What the broker does with it.
        effect: &'static str,
    },
    /// The bucket was created without an age, but only the age ends its records.
    #[error("bucket {bucket} has no age, so no lease in it would ever end: set max_age of the stream KV_{bucket}")]
    Endless {
        /// The bucket.
        bucket: String,
    },
    /// The store needs an upgrade, and a process of an earlier release still uses it.
    #[error("{owner} runs an earlier release, and holds {lease}: stop it, so that the store can be upgraded")]
    OlderProcess {
        /// One of its live leases.
        lease: String,
        /// The owner of that lease.
        owner: String,
    },
}

impl From<Error> for OpenError {
    fn from(error: Error) -> OpenError {
        match error {
            Error::BadArgument(error) => error.into(),
            Error::Unknown(unknown) => unknown.into(),
        }
    }
}

impl OpenError {
    /// Whether a retry may succeed without any other change: the store gave no trustworthy answer, or an older process may
    /// have stopped by then.
    pub fn is_retriable(&self) -> bool {
        match self {
            OpenError::Unknown(unknown) => !unknown.cause.is_final(),
            other => matches!(other, OpenError::OlderProcess { .. }),
        }
    }
}

/// Checks the stream of an existing bucket, except for its age and replicas. Logs the settings that cost safety or speed.
///
/// # Errors
/// A setting that lets the broker delete records that are in force. A lease would then look free while a node holds it.
pub(super) fn check_stream(bucket: &str, stream: &StreamConfig, storage: StorageType) -> Result<(), OpenError> {
    let refused = |setting, effect| Err(OpenError::Unsafe { bucket: bucket.to_owned(), setting, effect });
    let marks_expiry = stream.rest.get("subject_delete_marker_ttl").is_some_and(|ttl| ttl.as_u64() != Some(0));
    // The leader decides on an expiry marker before it stores it, and a renewal can come in between.
    if marks_expiry && stream.replicas > 1 {
        return refused("subject_delete_marker_ttl", "an expiry can delete a record that was just renewed");
    }
    if stream.discard == DiscardPolicy::Old && (stream.max_msgs > 0 || stream.max_bytes > 0) {
        return refused("a size limit with discard old", "a full bucket deletes its oldest records");
    }
    if stream.retention != RetentionPolicy::Limits {
        return refused("a retention other than limits", "records end when a consumer has read them");
    }
    let warn_about = |setting, effect| tracing::warn!(bucket, setting, effect, "bucket_setting_differs");
    if marks_expiry {
        warn_about("subject_delete_marker_ttl", "with several replicas, the bucket will be refused");
    }
    if stream.storage == StorageType::Memory && storage == StorageType::File {
        warn_about("storage memory", "the records are lost when the servers stop");
    }
    if !stream.allow_direct {
        warn_about("allow_direct off", "some listings are unknown");
    }
    if stream.max_msgs_per_subject != 1 {
        warn_about("max_msgs_per_subject other than 1", "listings are slower");
    }
    Ok(())
}

/// Opens the bucket of `slot`, and logs how its settings differ from the requested ones.
pub(super) async fn open_or_create<S: Store>(
    store: &S,
    slot: &Slot,
    spec: &BucketSpec,
) -> Result<S::Bucket, OpenError> {
    let bucket = store.open(spec).await?;
    let name = bucket.name();
    let configured = spec.age;
    let in_force = bucket.notes().ages().map(|ages| ages.lease_ttl).or_else(|| bucket.age());
    match slot.judge(configured, in_force) {
        AgeDifference::Nothing => {}
        AgeDifference::Endless => return Err(OpenError::Endless { bucket: name.to_owned() }),
        AgeDifference::Forgets(age) => {
            tracing::error!(bucket = name, in_force = ?age, "coord_kv_bucket_has_an_age");
        }
        AgeDifference::Retention if slot.age == BucketAge::LeaseTtl => {
            tracing::warn!(bucket = name, ?in_force, ?configured, "coord_kv_lease_ttl_differs");
        }
        AgeDifference::Retention if *slot == LEDGER && in_force.is_some_and(|age| LEDGER_RETENTION.contains(&age)) => {}
        AgeDifference::Retention => {
            tracing::warn!(bucket = name, ?in_force, ?configured, "coord_kv_retention_differs");
        }
    }
    Ok(bucket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logged::CapturedLog;

    fn stream(replicas: usize, changes: &serde_json::Value) -> StreamConfig {
        let stream = StreamConfig::bucket("b", Duration::from_secs(45), StorageType::File, replicas);
        let mut stream = serde_json::to_value(stream).unwrap();
        for (name, value) in changes.as_object().unwrap() {
            stream[name] = value.clone();
        }
        serde_json::from_value(stream).unwrap()
    }

    #[test]
    fn stream_that_can_lose_live_records_is_refused_by_name() {
        for (changes, setting) in [
            (serde_json::json!({"subject_delete_marker_ttl": 1_000_000_000}), "has subject_delete_marker_ttl"),
            (serde_json::json!({"discard": "old", "max_bytes": 1000}), "has a size limit with discard old"),
            (serde_json::json!({"discard": "old", "max_msgs": 1000}), "has a size limit with discard old"),
            (serde_json::json!({"retention": "workqueue"}), "has a retention other than limits"),
        ] {
            let error = check_stream("b", &stream(3, &changes), StorageType::File).unwrap_err();
            assert!(!error.is_retriable());
            let error = error.to_string();
            assert!(error.contains(setting) && error.ends_with("change the stream KV_b"), "{error}");
        }
    }

    #[test]
    fn other_settings_are_logged_by_name() {
        let (log, _guard) = CapturedLog::begin();
        for (changes, setting) in [
            (serde_json::json!({"subject_delete_marker_ttl": 1_000_000_000}), "subject_delete_marker_ttl"),
            (serde_json::json!({"storage": "memory"}), "storage memory"),
            (serde_json::json!({"allow_direct": false}), "allow_direct off"),
            (serde_json::json!({"max_msgs_per_subject": 5}), "max_msgs_per_subject other than 1"),
        ] {
            check_stream("b", &stream(1, &changes), StorageType::File).unwrap();
            let lines = log.take("bucket_setting_differs");
            assert!(lines.len() == 1 && lines[0].contains(setting), "{setting}: {lines:?}");
        }
        for storage in [StorageType::File, StorageType::Memory] {
            let usual = serde_json::json!({"subject_delete_marker_ttl": 0, "discard": "old"});
            check_stream("b", &stream(3, &usual), storage).unwrap();
        }
        assert!(log.take("bucket_setting_differs").is_empty());
    }

    #[test]
    fn what_stands_is_adopted_unless_it_is_short_of_copies() {
        let hour = Duration::from_secs(3600);
        let day = Duration::from_secs(86_400);
        let spec = BucketSpec { name: "b".into(), age: Some(hour), raise_age: false, replicas: 3 };
        for replicas in [3, 5, 1000] {
            for age in [None, Some(hour / 2), Some(day)] {
                assert_eq!(spec.check_existing(replicas, age), Ok(None), "{replicas} copies, {age:?}");
            }
        }
        let short = spec.check_existing(1, Some(hour)).unwrap_err();
        assert_eq!(short, OpenError::Replicas { bucket: "b".into(), have: 1, want: 3 });
        assert!(!short.is_retriable());
        let raised = BucketSpec { raise_age: true, ..spec };
        assert_eq!(raised.check_existing(3, Some(hour / 2)), Ok(Some(hour)));
        for never_lowered in [None, Some(hour), Some(day)] {
            assert_eq!(raised.check_existing(3, never_lowered), Ok(None), "{never_lowered:?}");
        }
    }
}
