//! The protocol gate: decides from the builds in the fleet whether a seat is claimed in two writes, in three, or not at
//! all.
//!
//! A seat must not be claimed in a way that an older build misreads. Every lease names its protocol, but listing all
//! leases before each claim would cost too much.
//!
//! So every build records its protocol as a key in `epochs` (`protocol.4`), and a check is one request. Only a key that
//! is too old makes the gate search for a live lease of that protocol. It remembers that lease, and deletes the key
//! when no such lease is left.
//!
//! Uses [`SharedCheck`]. Proof that no lease is missed: "The protocol gate" in `docs/internals/leases.md`. Tests:
//! `tests/src/cases/version_gate.rs`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{Class, Filter, Key, Resource};
use coordproto::lease::{PROTOCOL_CLASS, THREE_WRITES_PROTOCOL, gated_classes, oldest_beside};
use coordproto::listing::{Index, Version};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::LeasesInner;
use crate::env::Instant;
use crate::shared_check::SharedCheck;
use crate::store::listing::LIST_WITHIN;
use crate::store::{Bucket, Expect, Put, ReadConsistency, Write};
use crate::tasks;

/// How long a check that found no older protocol also serves later claims. A handle of an older protocol waits this
/// long after it has written its key, so that all such checks have expired.
const ALL_CLEAR_TTL: Duration = Duration::from_millis(250);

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
pub(super) enum ProtocolCheck {
    /// Every build in the fleet can find a seat's epoch in its counter.
    TwoWrites,
    /// A build may be running that finds an epoch only in the record.
    ThreeWrites,
    /// This lease forbids the claim.
    Closed(OlderLease),
}

/// What a handle knows about the protocols in use.
pub(super) struct ProtocolGate {
    /// This build's protocol.
    pub(super) protocol: u32,
    /// The keys of all protocols.
    keys: Filter,
    /// When the last request was sent that wrote this build's key, or showed it as the newest one.
    declared_at: Mutex<Option<Instant>>,
    /// Since when every handle sees this build's protocol key.
    visible_since: OnceLock<Instant>,
    /// The older lease that the last search found. Reading it again is cheaper than another search.
    cached_blocker: Mutex<Option<OlderLease>>,
    /// The key of [`THREE_WRITES_PROTOCOL`].
    three_writes_key: Key,
    /// Set while the last index named no older protocol.
    all_clear: Mutex<Option<AllClear>>,
    /// When to try to retire `three_writes_key`, while that key is known to exist.
    retire_at: Mutex<Option<Instant>>,
    check: SharedCheck<Result<ProtocolCheck, Unknown>>,
}

/// The last evidence that no older protocol is in use. Both times are those at which the request was sent.
#[derive(Clone, Copy)]
struct AllClear {
    /// The last index of all protocol keys.
    indexed_at: Instant,
    /// The last index, or probe of the key of [`THREE_WRITES_PROTOCOL`].
    checked_at: Instant,
}

/// A protocol's key, as a search found it before its listing.
struct ProtocolKey {
    protocol: u32,
    key: Key,
    version: Option<Version>,
}

impl ProtocolGate {
    pub(super) fn new(protocol: u32) -> ProtocolGate {
        let keys = Class::parse(PROTOCOL_CLASS).expect("a literal class").filter();
        ProtocolGate {
            protocol,
            keys,
            declared_at: Mutex::new(None),
            visible_since: OnceLock::new(),
            cached_blocker: Mutex::new(None),
            three_writes_key: protocol_key(THREE_WRITES_PROTOCOL),
            all_clear: Mutex::new(None),
            retire_at: Mutex::new(None),
            check: SharedCheck::default(),
        }
    }
}

fn protocol_key(protocol: u32) -> Key {
    let name = protocol.to_string();
    Key::from_segments("protocol", &name, [PROTOCOL_CLASS, &name].into_iter()).expect("a class and a number make a key")
}

/// The protocols that these keys record.
fn recorded_protocols(index: &Index) -> impl Iterator<Item = u32> {
    index.names().filter_map(|name| name.strip_prefix(PROTOCOL_CLASS)?.strip_prefix('.')?.parse().ok())
}

impl<B: Bucket> LeasesInner<B> {
    /// The gate's answer, from a check that began after this call or [shortly before](ALL_CLEAR_TTL). Concurrent calls
    /// share one check.
    pub(super) async fn check_protocol(self: &Arc<Self>) -> Result<ProtocolCheck, Unknown> {
        if self
            .gate
            .all_clear
            .lock()
            .is_some_and(|all_clear| self.env.now().since(all_clear.checked_at) < ALL_CLEAR_TTL)
        {
            return Ok(ProtocolCheck::TwoWrites);
        }
        self.gate.check.run(|_| false, || Box::pin(self.check_protocol_in_store())).await
    }

    /// Asks the store: with a probe of one key if a recent index was clear, and otherwise with a new index.
    async fn check_protocol_in_store(self: &Arc<Self>) -> Result<ProtocolCheck, Unknown> {
        let gate = &self.gate;
        let oldest = oldest_beside(self.gate.protocol);
        let asked = self.env.now();
        // An older build that started since the last index has written the probed key, so one probe is enough.
        let has_recent_index =
            gate.all_clear.lock().is_some_and(|all_clear| asked.since(all_clear.indexed_at) < self.lease_ttl / 2);
        if has_recent_index && self.epochs.revision(&gate.three_writes_key, self.epochs.deadline()).await? == 0 {
            if let Some(all_clear) = &mut *gate.all_clear.lock() {
                all_clear.checked_at = asked;
            }
            return Ok(ProtocolCheck::TwoWrites);
        }
        // Boxed, because most claims end above.
        Box::pin(async {
            let index = self.read_protocol_keys().await?;
            self.retire_three_writes();
            Ok(match self.find_lease_older_than(oldest, &index).await? {
                Some(older) => ProtocolCheck::Closed(older),
                None if gate.protocol <= THREE_WRITES_PROTOCOL => ProtocolCheck::ThreeWrites,
                None if recorded_protocols(&index).any(|protocol| protocol <= THREE_WRITES_PROTOCOL) => {
                    ProtocolCheck::ThreeWrites
                }
                None => ProtocolCheck::TwoWrites,
            })
        })
        .await
    }

    /// Deletes the key of release 0.1.0 in the background, once its last process is gone. It tries at most once in a
    /// TTL.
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
        let clock = self.read_protocol_keys().await?.clock;
        let key = self.epochs.get(&self.gate.three_writes_key).await?;
        // A running node keeps rewriting its key. So a recent key needs no listing to show that it must stay.
        if key.is_some_and(|key| key.written < self.retire_before(clock)) {
            self.search_and_retire(&[THREE_WRITES_PROTOCOL], clock).await?;
        }
        Ok(())
    }

    /// A key that was written before this instant is old enough to be retired.
    fn retire_before(&self, clock: Timestamp) -> Timestamp {
        let grace = SignedDuration::try_from(self.age().saturating_mul(2)).unwrap_or(SignedDuration::MAX);
        clock.saturating_sub(grace).unwrap_or(Timestamp::MIN)
    }

    /// Reads the index of the protocol keys, and updates what the gate knows from it.
    async fn read_protocol_keys(&self) -> Result<Index, Unknown> {
        let asked = self.env.now();
        let index = self.epochs.index(&self.gate.keys, self.epochs.deadline()).await?;
        if recorded_protocols(&index).max() == Some(self.gate.protocol) {
            let mut declared_at = self.gate.declared_at.lock();
            *declared_at = (*declared_at).max(Some(asked));
        }
        if oldest_beside(self.gate.protocol) < self.gate.protocol {
            let is_clear = recorded_protocols(&index).all(|protocol| protocol >= self.gate.protocol);
            *self.gate.all_clear.lock() = is_clear.then_some(AllClear { indexed_at: asked, checked_at: asked });
            let first_try = self.gate.visible_since.get().map(|since| *since + self.age().saturating_mul(2));
            let is_recorded = recorded_protocols(&index).any(|protocol| protocol == THREE_WRITES_PROTOCOL);
            let mut retire_at = self.gate.retire_at.lock();
            *retire_at = retire_at.or(first_try).filter(|_| is_recorded);
        }
        Ok(index)
    }

    /// Writes this build's protocol key, unless it was written, or seen as the newest key, within the age of `leases`.
    pub(super) async fn declare_protocol(&self) -> Result<(), Unknown> {
        let now = self.env.now();
        let is_due = self.gate.declared_at.lock().is_none_or(|last| now.since(last) >= self.age());
        if is_due { Box::pin(self.write_protocol_keys(now)).await } else { Ok(()) }
    }

    async fn write_protocol_keys(&self, now: Instant) -> Result<(), Unknown> {
        self.write_protocol_key(&protocol_key(self.gate.protocol)).await?;
        if self.gate.protocol < THREE_WRITES_PROTOCOL {
            // Newer builds probe only this key between two indexes, so a still older build must write it too.
            self.write_protocol_key(&self.gate.three_writes_key).await?;
        }
        if self.gate.protocol <= THREE_WRITES_PROTOCOL {
            self.env.sleep(ALL_CLEAR_TTL).await;
        }
        let mut declared_at = self.gate.declared_at.lock();
        *declared_at = (*declared_at).max(Some(now));
        self.gate.visible_since.get_or_init(|| self.env.now());
        Ok(())
    }

    async fn write_protocol_key(&self, key: &Key) -> Result<(), Unknown> {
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

    /// Finds a live lease of a protocol below `limit`.
    async fn find_lease_older_than(&self, limit: u32, index: &Index) -> Result<Option<OlderLease>, Unknown> {
        let mut below: Vec<u32> = recorded_protocols(index).filter(|protocol| *protocol < limit).collect();
        below.sort_unstable();
        if below.is_empty() {
            return Ok(None);
        }
        let known = self.gate.cached_blocker.lock().clone();
        if let Some(known) = known
            && known.protocol < limit
            && self.is_still_live(&known).await?
        {
            return Ok(Some(known));
        }
        Ok(self.search_and_retire(&below, index.clock).await?.filter(|older| older.protocol < limit))
    }

    async fn is_still_live(&self, blocker: &OlderLease) -> Result<bool, Unknown> {
        let found = self.read_record(&blocker.resource).await?;
        Ok(found
            .is_some_and(|found| found.live && found.record.is_some_and(|record| record.protocol == blocker.protocol)))
    }

    /// Lists all seats and presences, and returns one of the lowest protocol below this build's. It also deletes those
    /// keys of `below` that are old enough and have no lease.
    async fn search_and_retire(&self, below: &[u32], clock: Timestamp) -> Result<Option<OlderLease>, Unknown> {
        let two_ttls = self.age().saturating_mul(2);
        let may_retire = self.gate.visible_since.get().is_some_and(|since| self.env.now().since(*since) >= two_ttls);
        // The keys are read before the listing, so that the purge spares one that is written during it.
        let mut keys = Vec::with_capacity(below.len());
        for protocol in below {
            let key = protocol_key(*protocol);
            let version = self.epochs.get(&key).await?;
            keys.push(ProtocolKey { protocol: *protocol, key, version });
        }
        let mut lowest: Option<OlderLease> = None;
        let mut in_use = Vec::new();
        for class in gated_classes() {
            for listed in self.list(&class, &ReadConsistency::Leader, self.env.now() + LIST_WITHIN).await? {
                let Some(record) = listed.found.record else { continue };
                in_use.push(record.protocol);
                if record.protocol < lowest.as_ref().map_or(self.gate.protocol, |older| older.protocol) {
                    lowest = Some(OlderLease { resource: listed.resource, protocol: record.protocol });
                }
            }
        }
        self.gate.cached_blocker.lock().clone_from(&lowest);
        let retire_before = self.retire_before(clock);
        for ProtocolKey { protocol, key, version } in keys {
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
