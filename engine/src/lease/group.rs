//! The leases of a group of shards: seats and presences below a prefix of the bucket `duties`.
//!
//! Each record there has its own TTL and its own binding, so a group stores no settings, and its records expire with it.
//!
//! Uses [`KeyPrefix`]. See `docs/internals/shards.md`. Tests: `engine/tests/engine/shards.rs`.

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{Key, KeyFilter, KeyPrefix, Resource};

use super::{LeaseBuckets, Leases, LeasesInner};
use crate::broadcast::Broadcast;
use crate::store::{Bucket, Store};

/// How one process takes part in a group.
pub(crate) struct GroupTerms {
    pub(crate) prefix: KeyPrefix,
    /// The TTL of its presence, and of its unbound shards.
    pub(crate) ttl: Duration,
    /// Set if it binds its shards.
    pub(crate) ages: Option<BucketAges>,
}

impl<S: Store> Leases<S> {
    /// The leases of a group. They share this handle's base and its counts, and nothing is sent.
    pub(crate) fn group(&self, terms: GroupTerms) -> Leases<S> {
        let fleet = &self.inner;
        let buckets =
            LeaseBuckets { leases: fleet.duties.clone(), duties: fleet.duties.clone(), epochs: fleet.epochs.clone() };
        let inner = LeasesInner::new(buckets, terms.ttl, Broadcast::memory());
        let inner = LeasesInner {
            env: fleet.env.clone(),
            base_of_leases: fleet.base_of_duties.clone(),
            base_of_duties: fleet.base_of_duties.clone(),
            counters: fleet.counters.clone(),
            group: Some(terms),
            ..inner
        };
        Leases { inner: Arc::new(inner) }
    }

    /// The resource of this name, in the fleet or in this handle's group.
    pub(crate) fn resource(&self, name: &str) -> Result<Resource, BadArgument> {
        self.inner.resource(name)
    }
}

impl<B: Bucket> LeasesInner<B> {
    pub(super) fn resource(&self, name: &str) -> Result<Resource, BadArgument> {
        let resource = Resource::parse(name)?;
        Ok(match &self.group {
            Some(group) => group.prefix.resource(resource),
            None => resource,
        })
    }

    /// The resource of a listed record. `None` for the record of another writer.
    pub(super) fn resource_at(&self, key: &Key) -> Option<Resource> {
        match &self.group {
            Some(group) => group.prefix.resource_at(key).ok(),
            None => Resource::from_key(key).ok(),
        }
    }

    pub(super) fn filter(&self, filter: KeyFilter) -> KeyFilter {
        self.group.as_ref().map(|group| group.prefix.filter(&filter)).unwrap_or(filter)
    }
}
