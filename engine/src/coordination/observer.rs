//! Reports each leader of an election, and each change of its value.
//!
//! Uses [`LeaseEvents`], and reads by a quorum. Tests: `engine/tests/engine/campaigns.rs`.
//!
//! A replica delivers the stored writes in order, so the observer passes them on without a read. But an expiry is no write, and
//! a replica that is cut off delivers nothing. Reads find both.

use std::time::Duration;

use coordproto::answer::{Error as StoreError, Unknown};
use coordproto::key::Resource;
use coordproto::lease::split_bar;
use coordproto::listing::KeyVersion;
use coordproto::record::lease::{LeaseRecord, TenureValue, node_of};
use futures_util::stream::{self, BoxStream, StreamExt};
use serde_json::Value;

use super::Coordination;
use crate::env::{Env, Instant};
use crate::lease::{LeaseEvent, LeaseEvents};
use crate::store::Store;
use crate::tasks;

/// The longest time between two reads.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// The time until the next read after a failure, and how long a first read waits for the events to begin.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first pause between two reads of a lease that outlasts its deadline, as after an election of the brokers. It doubles.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(100);

/// How long a read that shows a change waits for its event. The events may have further changes before it.
const EVENT_GRACE: Duration = Duration::from_millis(200);

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The name of its node, or the label of an HTTP client.
    pub holder: String,
    /// The fencing token of its lease.
    pub token: u64,
    /// Its value. `None` for a holder that has not campaigned.
    pub value: Option<String>,
}

impl Leader {
    fn new(owner: &str, token: u64, meta: Option<&Value>) -> Leader {
        let (owner, _is_barred) = split_bar(owner);
        let value = meta.and_then(|meta| TenureValue::of(owner, meta));
        Leader { holder: node_of(owner).to_owned(), token, value: value.map(str::to_owned) }
    }
}

/// Follows one election. [`Coordination::observe`] returns it.
pub struct Observer {
    results: BoxStream<'static, Result<Option<Leader>, Unknown>>,
}

impl Observer {
    pub(super) fn new<S: Store>(coordination: Coordination<S>, resource: Resource) -> Observer {
        // Each result is found in a task, so a caller that often drops its future does not begin the same read again.
        let results = stream::unfold(ObservedElection::new(coordination, resource), |mut election| {
            tasks::spawn(Box::pin(async move { Some((election.next().await, election)) })).join()
        });
        Observer { results: results.boxed() }
    }

    /// Waits for the next leader, the leader's next value, or the end of a tenure without a successor, which is `None`. The first
    /// call returns the current state. Dropping the future loses nothing.
    ///
    /// The observer keeps 1,024 unread changes. After those, or after an outage, it skips to the current state. It can also skip a
    /// change that the next one replaces within a round trip.
    ///
    /// # Errors
    /// Unknown: the last result may be outdated. Call it again.
    pub async fn next(&mut self) -> Result<Option<Leader>, Unknown> {
        self.results.next().await.expect("each result has a next one")
    }
}

/// What an observer knows of its election.
struct ObservedElection<S: Store> {
    coordination: Coordination<S>,
    resource: Resource,
    /// The last result. `None` before the first.
    reported: Option<Option<Leader>>,
    /// The revision of that result, or 0. Events up to it are outdated.
    revision: u64,
    events: Option<LeaseEvents>,
    next_read: PlannedRead,
}

#[derive(Clone, Copy)]
struct PlannedRead {
    at: Instant,
    /// The pause after it.
    pause: Duration,
    /// Whether the events cover the time since the last result. Otherwise the read does not wait for them.
    follows_events: bool,
}

impl<S: Store> ObservedElection<S> {
    fn new(coordination: Coordination<S>, resource: Resource) -> ObservedElection<S> {
        let next_read = PlannedRead { at: coordination.env().now(), pause: CONFIRM_INTERVAL, follows_events: false };
        ObservedElection { coordination, resource, reported: None, revision: 0, events: None, next_read }
    }

    async fn next(&mut self) -> Result<Option<Leader>, Unknown> {
        let env = self.env();
        loop {
            if self.events.is_none() && !self.next_read.follows_events {
                self.events = Some(self.coordination.0.leases.events(&self.resource));
                self.next_read.at = env.now() + RETRY_INTERVAL;
            }
            let leader = match self.next_write(self.next_read.at).await {
                Some(version) => self.leader_in(&version)?,
                None => Box::pin(self.read()).await?,
            };
            if self.reported.as_ref() != Some(&leader) {
                self.reported = Some(leader.clone());
                return Ok(leader);
            }
        }
    }

    fn env(&self) -> Env {
        self.coordination.env().clone()
    }

    /// The next write that is newer than the last result. `None` at `by`, or when an event asks for a read.
    async fn next_write(&mut self, by: Instant) -> Option<KeyVersion> {
        let env = self.env();
        while let Some(events) = &mut self.events {
            match env.within(by, events.events.recv()).await {
                Ok(Some(LeaseEvent::Written(version))) if version.revision > self.revision => return Some(version),
                Ok(Some(LeaseEvent::Written(_))) => {}
                Ok(Some(LeaseEvent::Opened)) => {
                    self.next_read = PlannedRead { at: env.now(), pause: CONFIRM_INTERVAL, follows_events: false };
                    return None;
                }
                Ok(Some(LeaseEvent::Overdue)) => {
                    self.next_read = PlannedRead { at: env.now(), pause: OVERDUE_INTERVAL, ..self.next_read };
                    return None;
                }
                Ok(None) => self.events = None,
                Err(_) => return None,
            }
        }
        env.sleep_until(by.min(env.now() + RETRY_INTERVAL)).await;
        None
    }

    fn leader_in(&mut self, version: &KeyVersion) -> Result<Option<Leader>, Unknown> {
        self.revision = version.revision;
        let record = LeaseRecord::of(version);
        let record = record.map_err(|cause| Unknown::settled("observe", self.resource.name(), cause))?;
        Ok(record.and_then(|record| Some(Leader::new(record.owner.as_ref()?, record.epoch?, record.meta.as_ref()))))
    }

    async fn read(&mut self) -> Result<Option<Leader>, Unknown> {
        let env = self.env();
        let view = match self.coordination.delegated().get(&self.resource).await {
            Ok(view) => view,
            Err(StoreError::Unknown(unknown)) => {
                self.next_read.at = env.now() + RETRY_INTERVAL;
                if self.events.is_none() {
                    self.next_read.follows_events = false;
                }
                return Err(unknown);
            }
            Err(StoreError::BadArgument(error)) => unreachable!("`observe` has checked the name: {error}"),
        };
        let leader = view.as_ref().map(|view| Leader::new(&view.owner, view.epoch, view.meta.as_ref()));
        let PlannedRead { pause, follows_events, .. } = self.next_read;
        if follows_events && self.events.is_some() && self.reported.as_ref() != Some(&leader) {
            if let Some(version) = self.next_write(env.now() + EVENT_GRACE).await {
                self.next_read.at = env.now() + RETRY_INTERVAL;
                return self.leader_in(&version);
            }
            // A replica that lags would deliver tenures that are over, so the events begin again.
            self.events = None;
        }
        self.revision = view.map_or(0, |view| view.revision);
        self.next_read = PlannedRead {
            at: env.now() + pause,
            pause: CONFIRM_INTERVAL.min(pause * 2),
            follows_events: self.events.is_some(),
        };
        Ok(leader)
    }
}
