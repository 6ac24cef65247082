//! The protocol gate: a node claims no seat while a live seat or presence lease was written by an older protocol.
//!
//! Every build records its protocol as a key in the `epochs` bucket (`protocol.3`), so a check costs one index read. An older
//! key makes the gate look for a live lease of that protocol, and remember it. When no such lease is left, the key is retired.
//!
//! Proof that no lease is missed: "The protocol gate" in `docs/internals/architecture.md`. Tests: `tests/src/cases/version_gate.rs`.

use std::sync::OnceLock;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Class, Filter, Key, Resource};
use coordproto::lease::{PROTOCOL_CLASS, gated_classes};
use coordproto::listing::Index;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::{Inner, Leases};
use crate::env::Instant;
use crate::store::{Bucket, Expect, Put, ReadConsistency, Store, Write};

/// A live lease of an older protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OlderLease {
    /// The lease.
    pub resource: Resource,
    /// The protocol of the build that wrote it.
    pub protocol: u32,
}

/// What a handle knows about the protocols in use.
pub(super) struct Gate {
    /// This build's protocol.
    pub(super) protocol: u32,
    /// The keys of all protocols.
    keys: Filter,
    /// When this build's protocol key was last written, or last seen as the newest one. The time is when the request was sent.
    declared: Mutex<Option<Instant>>,
    /// Since when every handle sees this build's protocol key.
    since: OnceLock<Instant>,
    cached_blocker: Mutex<Option<OlderLease>>,
}

impl Gate {
    pub(super) fn new(protocol: u32) -> Gate {
        let keys = Class::parse(PROTOCOL_CLASS).expect("a literal class").filter();
        Gate { protocol, keys, declared: Mutex::new(None), since: OnceLock::new(), cached_blocker: Mutex::new(None) }
    }
}

impl<S: Store> Leases<S> {
    /// The lowest older protocol among live seat and presence leases, with one such lease. It covers every lease written before
    /// the call.
    ///
    /// # Errors
    /// Unknown.
    pub async fn older_protocol(&self) -> Result<Option<OlderLease>, Unknown> {
        let told = |unknown: Unknown| unknown.during("ask for an older protocol", PROTOCOL_CLASS);
        let names = self.inner.protocols().await.map_err(told)?;
        self.inner.older_than_mine(&names, true).await.map_err(told)
    }
}

fn key_of(protocol: u32) -> Key {
    let name = protocol.to_string();
    Key::from_segments("protocol", &name, [PROTOCOL_CLASS, &name].into_iter()).expect("a class and a number make a key")
}

/// The protocols that these keys record.
fn recorded(names: &Index) -> impl Iterator<Item = u32> {
    names.names().filter_map(|name| name.strip_prefix(PROTOCOL_CLASS)?.strip_prefix('.')?.parse().ok())
}

impl<B: Bucket> Inner<B> {
    /// The recorded protocols, and the broker's clock.
    pub(super) async fn protocols(&self) -> Result<Index, Unknown> {
        let asked = self.env.now();
        let names = self.epochs.index(&self.gate.keys, self.epochs.deadline()).await?;
        if recorded(&names).max() == Some(self.gate.protocol) {
            let mut declared = self.gate.declared.lock();
            *declared = (*declared).max(Some(asked));
        }
        Ok(names)
    }

    /// Records that this build's protocol is in use, unless that was done or found unnecessary within the last lease TTL.
    pub(super) async fn declare_protocol(&self) -> Result<(), Unknown> {
        let now = self.env.now();
        let due = self.gate.declared.lock().is_none_or(|last| now.since(last) >= self.lease_ttl);
        if !due {
            return Ok(());
        }
        let key = key_of(self.gate.protocol);
        match self.epochs.put(&key, Write::Value(Bytes::from_static(b"{}")), Expect::Any).await {
            Ok(Put::Stored(_)) => {
                let mut declared = self.gate.declared.lock();
                *declared = (*declared).max(Some(now));
                self.gate.since.get_or_init(|| self.env.now());
                Ok(())
            }
            Ok(Put::Conflict(_)) => unreachable!("it has no condition"),
            Err(Error::Unknown(unknown)) => Err(unknown.during("declare protocol", key.as_str())),
            // A broker with such a low limit accepts no lease either.
            Err(Error::BadArgument(error)) => {
                let cause = Cause::TooLarge(error.to_string().into());
                Err(Unknown::settled("declare protocol", key.as_str(), cause))
            }
        }
    }

    /// A live lease of a protocol below this build's, given the recorded protocols. With `lowest` it is of the lowest one,
    /// which may cost a listing.
    pub(super) async fn older_than_mine(&self, names: &Index, lowest: bool) -> Result<Option<OlderLease>, Unknown> {
        let mut below: Vec<u32> = recorded(names).filter(|protocol| *protocol < self.gate.protocol).collect();
        below.sort_unstable();
        let Some(first) = below.first() else { return Ok(None) };
        let known = self.gate.cached_blocker.lock().clone();
        if let Some(known) = known
            && (!lowest || known.protocol == *first)
            && self.still_stands(&known).await?
        {
            return Ok(Some(known));
        }
        self.search(&below, names.clock).await
    }

    async fn still_stands(&self, blocker: &OlderLease) -> Result<bool, Unknown> {
        let found = self.look(&blocker.resource).await?;
        Ok(found.is_some_and(|found| found.live && found.record.is_some_and(|r| r.protocol == blocker.protocol)))
    }

    /// Lists the leases for the lowest protocol below this build's, and retires the keys of protocols without a lease.
    async fn search(&self, below: &[u32], clock: Timestamp) -> Result<Option<OlderLease>, Unknown> {
        let two_ttls = self.lease_ttl.saturating_mul(2);
        let may_retire = self.gate.since.get().is_some_and(|since| self.env.now().since(*since) >= two_ttls);
        let mut keys = Vec::with_capacity(below.len());
        for protocol in below {
            let key = key_of(*protocol);
            let version = self.epochs.get(&key).await?;
            keys.push((*protocol, key, version));
        }
        let mut lowest: Option<OlderLease> = None;
        let mut in_use = Vec::new();
        for class in gated_classes() {
            for listed in self.list(&class, &ReadConsistency::Leader).await? {
                let Some(record) = listed.found.record else { continue };
                in_use.push(record.protocol);
                if record.protocol < lowest.as_ref().map_or(self.gate.protocol, |l| l.protocol) {
                    lowest = Some(OlderLease { resource: listed.resource, protocol: record.protocol });
                }
            }
        }
        self.gate.cached_blocker.lock().clone_from(&lowest);
        let grace = SignedDuration::try_from(two_ttls).unwrap_or(SignedDuration::MAX);
        let retire_before = clock.saturating_sub(grace).unwrap_or(Timestamp::MIN);
        for (protocol, key, version) in keys {
            if may_retire
                && let Some(version) = version
                && version.written < retire_before
                && !in_use.contains(&protocol)
            {
                // A failed purge does not change the result. The next check tries again.
                match self.epochs.purge(&key, version.revision).await {
                    Ok(gone) => tracing::info!(protocol, gone, "lease_protocol_retired"),
                    Err(unknown) => tracing::debug!(protocol, %unknown, "lease_protocol_not_retired"),
                }
            }
        }
        Ok(lowest)
    }
}
