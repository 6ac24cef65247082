//! Keeps a node's keyring and the fleet's record of keys in step, and names the keys that the node lacks.
//!
//! It also decides when a fleet begins to seal its conversations. `docs/internals/cluster.md` has the rules. Uses
//! [`super::fleet`]. Tests: `keeper/tests.rs`, `engine/node/tests/node/sealed.rs`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::slot::OBJECTS;
use engine::backoff::Backoff;
use engine::env::{Env, Instant};
use engine::slots::config::RevisionBody;
use engine::store::Bucket;
use engine::{Error, failover};
use jiff::Timestamp;
use nodeproto::fault::Kind;
use nodeproto::record::keys::{FleetKeys, Opens};

use super::source::Shape;
use super::wraps::{register, wrap};
use super::{Keyring, SealError, fleet, generate, material, sealed_with, stopped};
use crate::database::Database;
use crate::fleet_store::FleetStore;
use crate::fleet_store::ask::{Topic, TopicEvent};
use crate::observe::faults::{ACCEPT_LOSS, Faults};
use crate::support::race::unless;

/// The subject on which a node says that the record has changed.
const CHANGED: &str = "keys";
/// The subject of the fault `records_lost`.
const LOST: &str = "keys";

/// The time between two looks of a node at rest, and the least time between any two.
const AT_REST: Duration = Duration::from_secs(45);
const SOONEST: Duration = Duration::from_secs(1);

/// What the other live nodes can open, by id.
type Others = BTreeMap<String, Opens>;

/// What the keeper works with.
pub struct Options {
    pub env: Env,
    pub fleet_store: FleetStore,
    pub local: Database,
    pub keyring: Keyring,
    pub faults: Faults,
    /// The nodes whose brokers keep the fleet's records. Empty: other brokers keep them.
    pub members: Vec<String>,
}

/// When the next look is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Nothing is left to do.
    AtRest,
    /// Other nodes have to change first.
    Later,
    /// The live nodes agree, and have to agree for a while.
    Soon,
}

/// The service. Its handle is the [`Keyring`].
pub struct Keeper {
    with: Options,
    /// Since when every look has found that all live nodes have this node's key.
    agreed_since: Option<Instant>,
    /// The record at the last look.
    seen: Option<FleetKeys>,
    /// When the bucket with that record was created.
    seen_in: Option<Timestamp>,
    /// Why nothing is sealed, as it was logged last.
    told: Option<String>,
}

impl Keeper {
    /// Makes the keyring seal and open the conversations of the plane.
    pub fn new(with: Options) -> Keeper {
        with.keyring.install(&with.fleet_store);
        Keeper { with, agreed_since: None, seen: None, seen_in: None, told: None }
    }

    /// Looks until the store has answered. A node writes no document and no message before.
    pub async fn start(&mut self, by: Instant) -> Result<(), Error> {
        let mut retry = Backoff::default();
        loop {
            match Box::pin(self.look()).await {
                Ok(Next::Later) if self.with.keyring.is_of_client_node() => {
                    if self.with.env.now() >= by {
                        return Err(Unknown::settled("unwrap", "keys", Cause::undecodable(SealError::NoKey)).into());
                    }
                }
                Ok(_) => return Ok(()),
                // The part that needs a damaged record of another family names it.
                Err(Error::Unknown(error))
                    if matches!(error.cause, Cause::Undecodable(_)) && &*error.resource != "keys" =>
                {
                    tracing::warn!(%error, "keys_unknown");
                    return Ok(());
                }
                Err(error @ Error::Unknown(Unknown { cause: Cause::Undecodable(_), .. })) => return Err(error),
                Err(error) if !error.is_retriable() || self.with.env.now() >= by => return Err(error),
                Err(error) => tracing::warn!(%error, "keys_unknown"),
            }
            retry.wait(&self.with.env).await;
        }
    }

    /// Looks again when a record did not open, when another node says so, and from time to time. It never ends.
    pub async fn run(mut self) {
        let env = self.with.env.clone();
        let fleet_store = self.with.fleet_store.clone();
        let keyring = self.with.keyring.clone();
        let heard = |event| match event {
            // The first look follows anyway.
            TopicEvent::Subscribed => {}
            TopicEvent::Reconnected | TopicEvent::Message(..) => keyring.look_again(),
        };
        let listen = Topic(&env, fleet_store.broadcast(), CHANGED).hear(heard, drop);
        let look = async {
            let mut retry = Backoff::default();
            let mut was_at_rest = false;
            loop {
                env.sleep(SOONEST).await;
                let next = Box::pin(self.look()).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "keys_unknown");
                    Next::Later
                });
                let due = async {
                    match next {
                        Next::AtRest => {
                            retry = Backoff::default();
                            // A start or a change wakes all nodes together. They must not keep listing together.
                            let wait = if was_at_rest { AT_REST } else { env.jitter(AT_REST) };
                            env.sleep(fleet_store.bursts().align(wait)).await;
                        }
                        Next::Later => retry.wait(&env).await,
                        Next::Soon => {}
                    }
                };
                was_at_rest = unless(keyring.0.look.notified(), due).await.is_some() && next == Next::AtRest;
            }
        };
        unless(listen, look).await;
    }

    pub(super) async fn look(&mut self) -> Result<Next, Error> {
        // A look without an answer ends the agreement.
        let agreed_since = self.agreed_since.take();
        let fleet_store = self.with.fleet_store.clone();
        let keyring = self.with.keyring.clone();
        let known = fleet::refresh(fleet_store.keys(), &keyring).await?;
        if keyring.is_of_client_node() {
            return Ok(self.follow(&known.unwrap_or_default()).await);
        }
        if keyring.0.source.shape == Shape::Cluster && Box::pin(self.awaits_lost_record(known.is_some())).await? {
            return Ok(Next::Later);
        }
        let others = self.others().await?;
        if known.is_none()
            && let Some(next) = Box::pin(self.waits_to_begin(&others, agreed_since)).await?
        {
            return Ok(next);
        }
        let is_whole = known.as_ref().is_none_or(|record| keyring.missing(record, []).is_empty());
        if is_whole && keyring.0.source.shape == Shape::Alone && keyring.preferred().is_none() {
            let unusable = |error| Unknown::settled("make", "keys", Cause::undecodable(error));
            stopped::make_key(&keyring).map_err(unusable)?;
        }
        let next = |known: Option<&FleetKeys>| next_record(&keyring, known, &others).map(Some);
        let record = match &known {
            Some(record) if next(Some(record)).is_ok_and(|next| next == known) => known.clone(),
            Some(_) | None => fleet::change(fleet_store.keys(), &keyring, next).await?,
        };
        let Some(record) = record else { return Ok(Next::Later) };
        if self.seen.as_ref() != Some(&record) {
            self.note(&record, known.as_ref() != Some(&record) || self.seen.is_some()).await;
        }
        let missed = std::mem::take(&mut keyring.0.state.write().missed);
        self.name_faults(&record, keyring.missing(&record, missed));
        let is_own_choice = keyring.preferred().is_none_or(|id| keyring.active_id() == Some(id));
        Ok(if is_own_choice && keyring.active_id().is_some() { Next::AtRest } else { Next::Later })
    }

    /// Whether the record is absent because the cluster has lost records. A new key would then replace the real ones.
    async fn awaits_lost_record(&mut self, is_present: bool) -> Result<bool, Error> {
        let Options { fleet_store, faults, .. } = &self.with;
        let source = &self.with.keyring.0.source;
        if !is_present {
            let created = fleet_store.created().await?;
            let unreadable = |error| Unknown::settled("read", "keys", Cause::undecodable(error));
            let is_noted = source.has_noted_loss(created).map_err(unreadable)?;
            if is_noted || self.seen.is_some() && created == self.seen_in {
                if failover::by_quorum(fleet_store.keys().get(())).await?.is_none() {
                    faults.raise(Kind::RecordsLost, LOST, format!("the fleet's record of keys is gone. {ACCEPT_LOSS}"));
                    if !is_noted && let Err(error) = source.note_loss(created) {
                        tracing::warn!(%error, "keys_not_copied");
                    }
                }
                return Ok(true);
            }
        }
        faults.clear(Kind::RecordsLost, LOST);
        self.seen_in = fleet_store.bucket(&OBJECTS).notes().created();
        if self.seen_in.is_none() && self.seen.is_none() {
            self.seen_in = fleet_store.created().await?;
        }
        if !is_present {
            self.seen = None;
        }
        Ok(!is_present && faults.all().iter().any(|fault| fault.kind == Kind::RecordsLost))
    }

    /// A client node only reads the record. While no member is present, it would take their wraps for unused ones.
    async fn follow(&mut self, record: &FleetKeys) -> Next {
        if self.seen.as_ref() != Some(record) {
            self.note(record, false).await;
        }
        let keyring = &self.with.keyring;
        let missed = std::mem::take(&mut keyring.0.state.write().missed);
        self.name_faults(record, keyring.missing(record, missed));
        if keyring.active_id().is_some() { Next::AtRest } else { Next::Later }
    }

    async fn others(&self) -> Result<Others, Error> {
        let Options { fleet_store, keyring, .. } = &self.with;
        if keyring.0.source.shape == Shape::Alone {
            return Ok(Others::new());
        }
        let mut present = fleet_store.nodes().await?;
        // A record in this node's name may be that of its earlier process.
        present.remove(fleet_store.node());
        // A presence that cannot be read announces nothing.
        Ok(present.into_iter().map(|(id, about)| (id, about.opens())).collect())
    }

    /// When to look again, if a fleet without a record may not begin to seal now.
    async fn waits_to_begin(&mut self, others: &Others, agreed_since: Option<Instant>) -> Result<Option<Next>, Error> {
        let env = self.with.env.clone();
        let fleet_store = self.with.fleet_store.clone();
        let keyring = self.with.keyring.clone();
        let source = &keyring.0.source;
        let is_listed = keyring.0.listed.active().is_some();
        if !is_listed && source.shape == Shape::External {
            let why =
                "nodes of an external NATS share no secret. Add the key of `crewlet secrets keygen` to every node file";
            self.tell(why.to_owned());
            return Ok(Some(Next::AtRest));
        }
        let lacking = others.iter().filter(|(_, node)| !shares_key(&keyring, node));
        let lacking: Vec<&str> = lacking.map(|(id, _)| id.as_str()).collect();
        if !lacking.is_empty() {
            self.tell(format!("these nodes lack this node's key: {}", lacking.join(", ")));
            return Ok(Some(Next::Later));
        }
        let (is_new, sealed) = self.keys_in_use().await?;
        let missing = keyring.missing(&FleetKeys::default(), sealed);
        if keyring.preferred().is_none() && !missing.is_empty() {
            return Box::pin(self.waits_for_keys(missing)).await.map(Some);
        }
        let is_here = |member: &String| others.contains_key(member) || member == fleet_store.node();
        if is_new || (!self.with.members.is_empty() && self.with.members.iter().all(is_here)) {
            return Ok(None);
        }
        // After an outage of the store, a node without the key needs some seconds to announce itself again.
        let since = *self.agreed_since.insert(agreed_since.unwrap_or_else(|| env.now()));
        Ok((env.now().since(since) < fleet_store.lease_ttl() / 3).then_some(Next::Soon))
    }

    /// Names the keys that stored data needs, in a fleet without a record.
    async fn waits_for_keys(&mut self, missing: BTreeSet<String>) -> Result<Next, Error> {
        let fleet_store = self.with.fleet_store.clone();
        let keyring = self.with.keyring.clone();
        // A copy that cannot be read names no wraps.
        let mut lost = keyring.0.source.read_copy().unwrap_or_default().unwrap_or_default();
        lost.keys.retain(|id, _| missing.contains(id));
        lost.current = None;
        self.name_faults(&lost, missing);
        if keyring.0.source.shape == Shape::Alone && !lost.keys.is_empty() {
            // The node sealed before it lost its store. With a record it stores no plain text, and the keys can be given up.
            let first = |known: Option<&FleetKeys>| Ok(Some(known.unwrap_or(&lost).clone()));
            fleet::change(fleet_store.keys(), &keyring, first).await?;
        } else {
            self.tell("stored data needs a key that this node lacks. The fault key_missing names it".to_owned());
        }
        Ok(Next::Later)
    }

    /// Whether the fleet never had a company, and the keys of its document, its secrets and this node's database.
    async fn keys_in_use(&self) -> Result<(bool, BTreeSet<String>), Error> {
        let fleet_store = &self.with.fleet_store;
        let unreadable = |error| Unknown::settled("read", "database", Cause::undecodable(error));
        let mut ids = stopped::keys_in(&self.with.local).await.map_err(unreadable)?;
        for row in fleet_store.secrets().list().await? {
            ids.extend(sealed_with(row.record.sealed.bytes()).map(str::to_owned));
        }
        let Some(target) = fleet_store.config().target().await? else { return Ok((true, ids)) };
        if let RevisionBody::Body(body) = fleet_store.config().payload(&target.revision).await? {
            ids.extend(sealed_with(&body).map(str::to_owned));
        }
        Ok((false, ids))
    }

    /// Logs a record that is new to this node, and keeps a copy of it.
    async fn note(&mut self, record: &FleetKeys, tells_others: bool) {
        let Options { fleet_store, keyring, .. } = &self.with;
        if let Some(key) = keyring.active_id() {
            tracing::info!(key, note = keyring.needed_for_restore(), "records_sealed");
        }
        // The database may have revisions under keys that this record lacks, if the store is another one now.
        let source = &keyring.0.source;
        let mut copy = record.clone();
        if let Ok(Some(earlier)) = source.read_copy() {
            let lacked = |id: &String| !record.keys.contains_key(id) || !keyring.can_use(record, id);
            let mut kept = earlier;
            kept.keys.retain(|id, _| lacked(id));
            copy.merge(&kept);
        }
        match source.write_copy(&copy) {
            Ok(()) => self.seen = Some(record.clone()),
            Err(error) => return tracing::warn!(%error, "keys_not_copied"),
        }
        if tells_others && let Err(error) = fleet_store.broadcast().send(CHANGED, bytes::Bytes::new()).await {
            tracing::debug!(%error, "keys_unknown");
        }
    }

    fn name_faults(&self, record: &FleetKeys, missing: BTreeSet<String>) {
        let Options { keyring, faults, .. } = &self.with;
        let key = |id: String| {
            let remedy = keyring.remedy(record, &id);
            let page = "docs/operating/secrets.md";
            (
                id,
                format!(
                    "records are sealed with this key, and wait for it. {remedy}. Then reload or restart the node. See {page}"
                ),
            )
        };
        faults.set(Kind::KeyMissing, missing.into_iter().map(key));
    }

    fn tell(&mut self, why: String) {
        if self.told.as_ref() != Some(&why) {
            tracing::warn!(why, "records_not_sealed");
            self.told = Some(why);
        }
    }
}

/// Whether another node has the key that this one would bring into use.
fn shares_key(keyring: &Keyring, node: &Opens) -> bool {
    match keyring.preferred() {
        _ if keyring.wraps_for(node) => true,
        Some(id) => node.key_ids.contains(&id),
        None => keyring.0.source.secrets.iter().any(|(id, _)| node.secret_ids.contains(id)),
    }
}

/// The record as this node wants it.
fn next_record(keyring: &Keyring, known: Option<&FleetKeys>, others: &Others) -> Result<FleetKeys, SealError> {
    let mut record = known.cloned().unwrap_or_default();
    let is_shared = others.values().all(|node| shares_key(keyring, node));
    match keyring.preferred().and_then(|id| Some((keyring.material(&id)?, id))) {
        Some((material, id)) if is_shared && (!record.keys.contains_key(&id) || record.current.is_none()) => {
            register(&mut record, &id, &material)?;
            record.current = Some(id);
        }
        None if is_shared
            && keyring.0.source.shape == Shape::Cluster
            && record.current.is_none()
            && keyring.missing(&record, []).is_empty() =>
        {
            // The keyring learns the key from the record that stands, so the key of a lost race is never used.
            let key = generate()?;
            let made = material(secrecy::ExposeSecret::expose_secret(&key.material)).ok_or(SealError::Format)?;
            wrap(&mut record, (&key.id, &made), &[keyring.roots(), keyring.0.state.read().admitted.clone()].concat())?;
            record.current = Some(key.id);
        }
        Some(_) | None => {}
    }
    keyring.wrap_learnt(&mut record)?;
    keyring.wrap_for_clients(&mut record)?;
    keyring.drop_old_wraps(&mut record, others);
    Ok(record)
}
