//! What changed on this node and in its fleet. Each node writes a journal, which outlives it.
//!
//! Uses the slot `changes`, and [`nodeproto::record::change`] for the limits and the order. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use engine::backoff::Backoff;
use engine::env::Env;
use engine::lease::LeaseView;
use jiff::Timestamp;
use nodeproto::presence::Presence;
use nodeproto::record::change::{Change, FleetChange, Journal, Kind, merge};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::fleet_store::{FleetStore, is_node};

/// How long a change waits for others, to share their write.
const GATHER: Duration = Duration::from_secs(1);

/// How often a node reads the names of the others, on average. It lists them when a name is new or gone.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// How old those names may be. The sweep of a node that takes seats reads them more often.
const NAMES_WITHIN: Duration = Duration::from_secs(6);

/// The field of a node's presence that says when its process started.
pub const STARTED_AT: &str = "started_at";

/// The changes of a node and its fleet. Clones share them.
#[derive(Clone)]
pub struct Changes(Arc<Shared>);

struct Shared {
    env: Env,
    fleet_store: FleetStore,
    /// Changes that are not in the journal yet.
    noted: Mutex<Vec<Change>>,
    wake: Notify,
    /// This node's journal. `None` before it is read.
    journal: tokio::sync::Mutex<Option<Journal>>,
}

impl Changes {
    /// The changes of a node. [`Changes::run`] writes them.
    pub fn new(env: Env, fleet_store: FleetStore) -> Changes {
        let noted = Mutex::default();
        let wake = Notify::new();
        let journal = tokio::sync::Mutex::default();
        Changes(Arc::new(Shared { env, fleet_store, noted, wake, journal }))
    }

    /// Records a change.
    pub fn note<'a>(&self, kind: Kind, names: impl IntoIterator<Item = &'a str>, why: impl Into<String>) {
        let names = names.into_iter().map(str::to_owned).collect();
        self.0.noted.lock().push(Change { at: self.0.env.wall(), kind, names, more: 0, why: why.into() });
        self.0.wake.notify_one();
    }

    /// Records that this process is in the fleet's list of nodes, or has left it.
    pub fn note_process(&self, kind: Kind, why: &str) {
        self.note(kind, [self.0.fleet_store.owner()], why);
    }

    /// Writes the journal after each change. It never ends.
    pub async fn run(&self) {
        let env = &self.0.env;
        loop {
            self.0.wake.notified().await;
            env.sleep(GATHER).await;
            self.0.fleet_store.bursts().next().await;
            let failed = |error| tracing::debug!(%error, "changes_not_written");
            Backoff::default().retry(env, || self.write(), failed).await;
        }
    }

    /// Writes what is not in the journal yet.
    ///
    /// # Errors
    /// Unknown. The next call writes it.
    pub async fn write(&self) -> Result<(), Error> {
        let Shared { fleet_store, noted, journal, .. } = &*self.0;
        let mut journal = journal.lock().await;
        let journal = match &mut *journal {
            Some(journal) => journal,
            None => journal.insert(self.read().await?),
        };
        let new = noted.lock().clone();
        if new.is_empty() {
            return Ok(());
        }
        let mut next = journal.clone();
        new.iter().for_each(|change| next.add(change.clone()));
        fleet_store.changes().write(&next).await?;
        // A caller that goes away before this line leaves them for the next write.
        noted.lock().drain(..new.len());
        *journal = next;
        Ok(())
    }

    /// The journal that this node's earlier process left.
    async fn read(&self) -> Result<Journal, Error> {
        let Shared { env, fleet_store, noted, .. } = &*self.0;
        let (node, process) = (fleet_store.node(), fleet_store.owner());
        let journal = match fleet_store.changes().get(node).await {
            Ok(row) => row.map(|row| row.record),
            // What cannot be read is replaced.
            Err(Error::Unknown(Unknown { cause: Cause::Undecodable(_), .. })) => None,
            Err(error) => return Err(error),
        };
        let journal = journal.unwrap_or_else(|| Journal::new(node));
        if let Some(earlier) = journal.unfinished().filter(|earlier| *earlier != process) {
            let names = vec![earlier.to_owned()];
            let why = "the node found it at its next start".to_owned();
            let mut noted = noted.lock();
            let at = noted.first().map_or_else(|| env.wall(), |change| change.at);
            noted.insert(0, Change { at, kind: Kind::NodeLost, names, more: 0, why });
        }
        Ok(journal)
    }

    /// The changes of the whole fleet since a time, the oldest first.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn list(&self, since: Timestamp) -> Result<Vec<FleetChange>, Unknown> {
        let journals = self.0.fleet_store.changes().list().await?;
        Ok(merge(journals.into_iter().map(|row| row.record).collect(), since))
    }

    /// Records the processes that disappear from the fleet's list of nodes. It never ends.
    pub async fn watch_nodes(&self) {
        let Shared { env, fleet_store, noted, wake, .. } = &*self.0;
        let mut members = Members::default();
        let process = fleet_store.owner().to_owned();
        let mut listed = BTreeSet::new();
        loop {
            env.sleep(fleet_store.bursts().align(LOOK_EVERY / 2 + env.jitter(LOOK_EVERY))).await;
            let names = match fleet_store.recent_names("node", NAMES_WITHIN).await {
                Ok(names) => names,
                Err(error) => {
                    tracing::debug!(%error, "nodes_not_listed");
                    continue;
                }
            };
            // A process that replaced another one of its node has recorded that itself.
            if names == listed && members.missing.is_empty() {
                members.still_listed(env.wall());
                continue;
            }
            let mut leases = match fleet_store.list("node").await {
                Ok(leases) => leases,
                Err(error) => {
                    tracing::debug!(%error, "nodes_not_listed");
                    continue;
                }
            };
            listed = leases.iter().map(|lease| lease.resource.name().to_owned()).collect();
            leases.retain(is_node);
            for (lost, at) in members.see(&process, &leases) {
                let why = "its lease ended".to_owned();
                noted.lock().push(Change { at, kind: Kind::NodeLost, names: vec![lost], more: 0, why });
                wake.notify_one();
            }
        }
    }
}

/// The processes in the fleet's list of nodes.
#[derive(Default)]
struct Members {
    /// Each with the end of its lease.
    known: BTreeMap<String, Timestamp>,
    /// Those that the last list did not have.
    missing: BTreeSet<String>,
}

impl Members {
    /// Every process is listed at this time. Its renewals have moved the end that the last list gave.
    fn still_listed(&mut self, now: Timestamp) {
        self.known.values_mut().for_each(|end| *end = now.max(*end));
    }

    /// Compares two lists. Returns the processes that are gone, and the ends of their leases, if this process has to record them.
    fn see(&mut self, own: &str, leases: &[LeaseView]) -> Vec<(String, Timestamp)> {
        let listed: BTreeMap<&str, Timestamp> = leases.iter().map(|lease| (&*lease.owner, lease.deadline)).collect();
        let missing: BTreeSet<String> =
            self.known.keys().filter(|process| !listed.contains_key(process.as_str())).cloned().collect();
        // After an outage of the store, nodes return one after another.
        let is_lost = |process: &String| missing.contains(process) && self.missing.contains(process);
        let lost: Vec<(String, Timestamp)> = self.known.extract_if(.., |process, _| is_lost(process)).collect();
        self.known.extend(listed.into_iter().map(|(process, deadline)| (process.to_owned(), deadline)));
        self.missing = missing;
        // The process that has run for the longest time has seen every other one.
        let started_at = |lease: &LeaseView| Presence::read(lease.meta.as_ref()).started_at;
        let eldest = leases.iter().min_by_key(|lease| (started_at(lease).is_none(), started_at(lease), &lease.owner));
        if eldest.is_some_and(|lease| lease.owner == own) { lost } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::key::Resource;
    use engine::store::memory::MemoryStore;
    use engine::{coordination, tasks};
    use serde_json::json;

    use super::*;

    async fn node(store: &MemoryStore, name: &str, seed: u64) -> Changes {
        let env = Env::seeded(seed);
        let options = coordination::CoordinationOptions {
            node: Some(name.to_owned()),
            prefix: "t".to_owned(),
            replicas: 1,
            lease_ttl: Duration::from_secs(45),
        };
        let store = store.clone();
        Changes::new(env.clone(), FleetStore::open(env, &store, options).await.unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn crashed_node_leaves_its_changes_and_finds_its_own_end() {
        let store = MemoryStore::new(Env::seeded(1));
        let (n1, n2) = (node(&store, "n1", 1).await, node(&store, "n2", 2).await);
        let began = n1.0.env.wall();
        let own = n1.clone();
        let running = tasks::spawn(async move { own.run().await });
        n1.note_process(Kind::NodeJoined, "");
        n1.note(Kind::SeatsTaken, ["ada", "bob"], "");
        n1.0.env.sleep(2 * GATHER).await;
        drop(running);
        let listed = async |since| {
            let listed = n2.list(since).await.unwrap();
            listed.into_iter().map(|one| (one.node, one.change.kind)).collect::<Vec<_>>()
        };
        let at = |kind| ("n1".to_owned(), kind);
        assert_eq!(listed(began).await, [at(Kind::NodeJoined), at(Kind::SeatsTaken)]);

        let again = node(&store, "n1", 3).await;
        again.note_process(Kind::NodeJoined, "");
        again.write().await.unwrap();
        let expected = [Kind::NodeJoined, Kind::SeatsTaken, Kind::NodeLost, Kind::NodeJoined].map(at);
        assert_eq!(listed(began).await, expected);
        assert_eq!(listed(Timestamp::MAX).await, []);
    }

    #[tokio::test(start_paused = true)]
    async fn node_lost_after_a_quiet_hour_has_the_time_of_its_end() {
        for is_bound in [false, true] {
            Box::pin(node_is_lost(is_bound)).await;
        }
    }

    async fn node_is_lost(is_bound: bool) {
        let store = MemoryStore::new(Env::seeded(1));
        let (n1, n2) = (node(&store, "n1", 1).await, node(&store, "n2", 2).await);
        if is_bound {
            n1.0.fleet_store.bind_seats(Duration::from_secs(900)).await.unwrap();
        }
        let join = async |changes: &Changes, resource: &str| match changes
            .0
            .fleet_store
            .acquire(resource, Duration::from_secs(45))
            .await
            .unwrap()
        {
            engine::Acquire::Held(lease) => Box::new(lease) as Box<dyn Send>,
            engine::Acquire::Refused(by) => panic!("{by}"),
        };
        let (_own, other) = (join(&n1, "node:n1").await, join(&n2, "node:n2").await);
        // The watcher has a clock of its own, because a step of the wall clock puts leases in doubt.
        let env = Env::seeded(3);
        let changes = Changes::new(env.clone(), n1.0.fleet_store.clone());
        let watcher = changes.clone();
        let _watching = tasks::spawn(async move { watcher.watch_nodes().await });
        env.sleep(2 * LOOK_EVERY).await;
        env.set_forward(Duration::from_secs(3600));

        let ended = env.wall();
        drop(other);
        env.sleep(10 * LOOK_EVERY).await;
        let noted = changes.0.noted.lock().clone();
        assert_eq!(noted.iter().map(|change| change.kind).collect::<Vec<_>>(), [Kind::NodeLost]);
        let off = noted[0].at.duration_since(ended).unsigned_abs();
        assert!(off < Duration::from_secs(600), "the time is off by {off:?}");
    }

    #[test]
    fn eldest_process_records_those_that_are_missing_twice() {
        let lease = |owner: &str, started_at: i64| LeaseView {
            resource: Resource::parse("node:x").unwrap(),
            owner: owner.to_owned(),
            epoch: 1,
            deadline: Timestamp::UNIX_EPOCH,
            protocol: 3,
            meta: Some(json!({STARTED_AT: Timestamp::from_second(started_at).unwrap()})),
            acquired_at: None,
            revision: 1,
        };
        let all = [lease("n1:a", 5), lease("n2:b", 3), lease("n3:c", 4)];
        let (mut n2, mut n3) = (Members::default(), Members::default());
        let lost = |members: &mut Members, own: &str, listed: &[LeaseView]| {
            members.see(own, listed).into_iter().map(|(process, _)| process).collect::<Vec<_>>()
        };
        for (listed, by_n2, by_n3) in [
            (&all[..], &[][..], &[][..]),
            (&all[1..], &[], &[]),
            (&all[..], &[], &[]),
            (&all[1..], &[], &[]),
            (&all[1..], &["n1:a"], &[]),
            (&all[1..], &[], &[]),
            (&all[2..], &[], &[]),
            (&all[2..], &[], &["n2:b"]),
        ] {
            assert_eq!(lost(&mut n2, "n2:b", listed), by_n2);
            assert_eq!(lost(&mut n3, "n3:c", listed), by_n3);
        }
    }
}
