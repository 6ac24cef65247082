//! The protocol gate: decides from the protocols in use whether a seat is claimed in two writes, in three, or not at all.
//!
//! Every build records its protocol as a key in the `epochs` bucket (`protocol.4`), so a check costs one request. A key that
//! is too old makes the gate look for a live lease of that protocol, and remember it. When no lease is left, the key is retired.
//!
//! Proof that no lease is missed: "The protocol gate" in `docs/internals/leases.md`. Tests: `tests/src/cases/version_gate.rs`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Class, Filter, Key, Resource};
use coordproto::lease::{PROTOCOL_CLASS, THREE_WRITES_PROTOCOL, gated_classes, oldest_beside};
use coordproto::listing::Index;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::{Inner, Leases};
use crate::env::Instant;
use crate::shared_check::SharedCheck;
use crate::store::listing::LIST_WITHIN;
use crate::store::{Bucket, Expect, Put, ReadConsistency, Store, Write};
use crate::tasks;

/// How long a check that found no older protocol also serves later claims. A handle of an older protocol waits as long
/// after it has recorded that protocol.
const CLEAR_FOR: Duration = Duration::from_millis(250);

/// A live lease of an older protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OlderLease {
    /// The lease.
    pub resource: Resource,
    /// The protocol of the build that wrote it.
    pub protocol: u32,
}

/// The gate's answer to the claim of a seat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Passage {
    /// No build is present that needs the epoch in the record.
    TwoWrites,
    /// Such a build may be present.
    ThreeWrites,
    /// This lease forbids the claim.
    Closed(OlderLease),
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
    /// The key of [`THREE_WRITES_PROTOCOL`].
    three_writes: Key,
    /// Set while the last index named no older protocol.
    clear: Mutex<Option<Clear>>,
    /// When to try to retire `three_writes`, while that key is known to exist.
    retire_at: Mutex<Option<Instant>>,
    check: SharedCheck<Result<Passage, Unknown>>,
}

/// When the requests were sent that found no older protocol.
#[derive(Clone, Copy)]
struct Clear {
    indexed: Instant,
    /// The last index or probe.
    checked: Instant,
}

impl Gate {
    pub(super) fn new(protocol: u32) -> Gate {
        let keys = Class::parse(PROTOCOL_CLASS).expect("a literal class").filter();
        Gate {
            protocol,
            keys,
            declared: Mutex::new(None),
            since: OnceLock::new(),
            cached_blocker: Mutex::new(None),
            three_writes: key_of(THREE_WRITES_PROTOCOL),
            clear: Mutex::new(None),
            retire_at: Mutex::new(None),
            check: SharedCheck::default(),
        }
    }
}

impl<S: Store> Leases<S> {
    /// The lowest older protocol among live seat and presence leases, with one such lease. It covers every lease written before
    /// the call. A lease of release 0.1.0 is reported too, although it does not close the gate.
    ///
    /// # Errors
    /// Unknown.
    pub async fn older_protocol(&self) -> Result<Option<OlderLease>, Unknown> {
        let told = |unknown: Unknown| unknown.during("ask for an older protocol", PROTOCOL_CLASS);
        let names = self.inner.protocols().await.map_err(told)?;
        self.inner.older_than(self.inner.gate.protocol, &names, true).await.map_err(told)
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
    /// The gate's answer, from a check that began after this call or [shortly before](CLEAR_FOR). Concurrent calls share one check.
    pub(super) async fn passage(self: &Arc<Self>) -> Result<Passage, Unknown> {
        if self.gate.clear.lock().is_some_and(|clear| self.env.now().since(clear.checked) < CLEAR_FOR) {
            return Ok(Passage::TwoWrites);
        }
        self.gate.check.run(|_| false, || self.check()).await
    }

    async fn check(self: &Arc<Self>) -> Result<Passage, Unknown> {
        let gate = &self.gate;
        let oldest = oldest_beside(self.gate.protocol);
        let asked = self.env.now();
        // Every older build that came since the last index has written the probed key.
        let is_clear = gate.clear.lock().is_some_and(|clear| asked.since(clear.indexed) < self.lease_ttl / 2);
        if is_clear && self.epochs.revision(&gate.three_writes, self.epochs.deadline()).await? == 0 {
            if let Some(clear) = &mut *gate.clear.lock() {
                clear.checked = asked;
            }
            return Ok(Passage::TwoWrites);
        }
        // Boxed, because most claims end above.
        Box::pin(async {
            let names = self.protocols().await?;
            self.retire_three_writes();
            Ok(match self.older_than(oldest, &names, false).await? {
                Some(older) => Passage::Closed(older),
                None if gate.protocol <= THREE_WRITES_PROTOCOL => Passage::ThreeWrites,
                None if recorded(&names).any(|protocol| protocol <= THREE_WRITES_PROTOCOL) => Passage::ThreeWrites,
                None => Passage::TwoWrites,
            })
        })
        .await
    }

    /// Retires the key of release 0.1.0 in the background, when its last process is gone. It tries at most once in a TTL.
    pub(super) fn retire_three_writes(self: &Arc<Self>) {
        let now = self.env.now();
        match &mut *self.gate.retire_at.lock() {
            Some(at) if *at <= now => *at = now + self.lease_ttl,
            _ => return,
        }
        let inner = self.clone();
        tasks::detach(async move {
            if let Err(unknown) = inner.try_to_retire().await {
                tracing::debug!(protocol = THREE_WRITES_PROTOCOL, %unknown, "lease_protocol_not_retired");
            }
        });
    }

    async fn try_to_retire(&self) -> Result<(), Unknown> {
        let clock = self.protocols().await?.clock;
        let key = self.epochs.get(&self.gate.three_writes).await?;
        // A running node writes its key again, which saves the listing.
        if key.is_some_and(|key| key.written < self.retire_before(clock)) {
            self.search(&[THREE_WRITES_PROTOCOL], clock).await?;
        }
        Ok(())
    }

    /// A key that was written before this instant is old enough to be retired.
    fn retire_before(&self, clock: Timestamp) -> Timestamp {
        let grace = SignedDuration::try_from(self.age().saturating_mul(2)).unwrap_or(SignedDuration::MAX);
        clock.saturating_sub(grace).unwrap_or(Timestamp::MIN)
    }

    /// The recorded protocols, and the broker's clock.
    async fn protocols(&self) -> Result<Index, Unknown> {
        let asked = self.env.now();
        let names = self.epochs.index(&self.gate.keys, self.epochs.deadline()).await?;
        if recorded(&names).max() == Some(self.gate.protocol) {
            let mut declared = self.gate.declared.lock();
            *declared = (*declared).max(Some(asked));
        }
        if oldest_beside(self.gate.protocol) < self.gate.protocol {
            let is_clear = recorded(&names).all(|protocol| protocol >= self.gate.protocol);
            *self.gate.clear.lock() = is_clear.then_some(Clear { indexed: asked, checked: asked });
            let first_try = self.gate.since.get().map(|since| *since + self.age().saturating_mul(2));
            let is_recorded = recorded(&names).any(|protocol| protocol == THREE_WRITES_PROTOCOL);
            let mut retire_at = self.gate.retire_at.lock();
            *retire_at = retire_at.or(first_try).filter(|_| is_recorded);
        }
        Ok(names)
    }

    /// Records that this build's protocol is in use, unless that was done or found unnecessary within the age of `leases`.
    pub(super) async fn declare_protocol(&self) -> Result<(), Unknown> {
        let now = self.env.now();
        let due = self.gate.declared.lock().is_none_or(|last| now.since(last) >= self.age());
        if !due {
            return Ok(());
        }
        self.declare(&key_of(self.gate.protocol)).await?;
        if self.gate.protocol < THREE_WRITES_PROTOCOL {
            // Between two indexes, the gate probes only this key.
            self.declare(&self.gate.three_writes).await?;
        }
        if self.gate.protocol <= THREE_WRITES_PROTOCOL {
            self.env.sleep(CLEAR_FOR).await;
        }
        let mut declared = self.gate.declared.lock();
        *declared = (*declared).max(Some(now));
        self.gate.since.get_or_init(|| self.env.now());
        Ok(())
    }

    async fn declare(&self, key: &Key) -> Result<(), Unknown> {
        match self.epochs.put(key, Write::Value(Bytes::from_static(b"{}")), Expect::Any).await {
            Ok(Put::Stored(_)) => Ok(()),
            Ok(Put::Conflict(_)) => unreachable!("it has no condition"),
            Err(Error::Unknown(unknown)) => Err(unknown.during("declare protocol", key.as_str())),
            // A broker with such a low limit accepts no lease either.
            Err(Error::BadArgument(error)) => {
                let cause = Cause::TooLarge(error.to_string().into());
                Err(Unknown::settled("declare protocol", key.as_str(), cause))
            }
        }
    }

    /// A live lease of a protocol below `limit`, given the recorded protocols. With `lowest` it is of the lowest one, which may
    /// cost a listing.
    async fn older_than(&self, limit: u32, names: &Index, lowest: bool) -> Result<Option<OlderLease>, Unknown> {
        let mut below: Vec<u32> = recorded(names).filter(|protocol| *protocol < limit).collect();
        below.sort_unstable();
        let Some(first) = below.first() else { return Ok(None) };
        let known = self.gate.cached_blocker.lock().clone();
        if let Some(known) = known
            && known.protocol < limit
            && (!lowest || known.protocol == *first)
            && self.still_stands(&known).await?
        {
            return Ok(Some(known));
        }
        Ok(self.search(&below, names.clock).await?.filter(|older| older.protocol < limit))
    }

    async fn still_stands(&self, blocker: &OlderLease) -> Result<bool, Unknown> {
        let found = self.look(&blocker.resource).await?;
        Ok(found.is_some_and(|found| found.live && found.record.is_some_and(|r| r.protocol == blocker.protocol)))
    }

    /// Lists the leases for the lowest protocol below this build's, and retires the keys of protocols without a lease.
    async fn search(&self, below: &[u32], clock: Timestamp) -> Result<Option<OlderLease>, Unknown> {
        let two_ttls = self.age().saturating_mul(2);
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
            for listed in self.list(&class, &ReadConsistency::Leader, self.env.now() + LIST_WITHIN).await? {
                let Some(record) = listed.found.record else { continue };
                in_use.push(record.protocol);
                if record.protocol < lowest.as_ref().map_or(self.gate.protocol, |l| l.protocol) {
                    lowest = Some(OlderLease { resource: listed.resource, protocol: record.protocol });
                }
            }
        }
        self.gate.cached_blocker.lock().clone_from(&lowest);
        let retire_before = self.retire_before(clock);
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
