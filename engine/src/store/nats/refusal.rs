//! Turns a server's refusal of a bucket into an error. It names the setting to change, as the user knows it.
//!
//! Uses [`coordproto::jetstream::lasting`]. Tests: `engine/node/tests/node/external/limits.rs`.

use coordproto::answer::BadArgument;
use coordproto::jetstream::lasting::{BucketSetting, LastingRefusal};

use super::NatsStore;
use crate::store::OpenError;

/// What a user writes to change the settings of the buckets: a method, a key of a file, or a flag.
pub struct SettingNames {
    /// The number of replicas.
    pub replicas: &'static str,
    /// The first part of every bucket's name.
    pub prefix: &'static str,
    /// The limit of a bucket's size.
    pub size: &'static str,
}

impl SettingNames {
    pub(crate) const OF_LIBRARY: SettingNames =
        SettingNames { replicas: "Connect::replicas", prefix: "Connect::prefix", size: "Access::with_bucket_bytes" };
}

impl NatsStore {
    pub(super) fn refused_bucket(&self, bucket: &str, refusal: &LastingRefusal) -> OpenError {
        let name = refusal.setting.map(|setting| match setting {
            BucketSetting::Replicas => self.setting_names.replicas,
            BucketSetting::Prefix => self.setting_names.prefix,
            BucketSetting::Size => self.setting_names.size,
        });
        let rule = match name {
            Some(name) => format!("{refusal} (see {name})"),
            None => refusal.to_string(),
        };
        BadArgument::new("bucket", bucket, rule).into()
    }
}
