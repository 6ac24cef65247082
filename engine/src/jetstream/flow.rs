//! Limits the requests and bytes that a connection has in flight, and sends the urgent ones first.
//!
//! Each stream has its own lanes, so one without a leader blocks no other. The limits of all lanes fall while requests are slow
//! or time out. `docs/internals/architecture.md` has the reasons. Uses `pressure`. Tests: `flow/tests.rs`, `engine/tests/engine/jetstream.rs`.

mod pressure;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;
use coordproto::jetstream::verdict::{PublishVerdict, WriteRefusal};
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use self::pressure::{ConnectionPressure, FailureSeries, LeaderPressure, STARVED_AFTER};
use super::counters::{KINDS, RequestKind};
use super::roaming::STALLED_AFTER;
use super::traffic::{BucketTraffic, TrafficCounters};
use crate::distance::BrokerDistance;
use crate::env::{Env, Instant};
use crate::priority::Priority;

/// The most API requests for one stream at the same time. All connections of a server share an API queue of 10,000 entries.
/// The server silently empties the queue when it overflows.
pub(super) const API_REQUESTS_MAX: usize = 64;
/// The most writes to one stream at the same time.
pub(super) const PUBLISHES_MAX: usize = 1024;
/// The most bytes of a lane's requests and their expected replies. A server drops a client with 64 MiB of unread replies.
const LANE_BYTES_MAX: usize = 16 << 20;

/// Renewals can always have one in this many places of a lane, also beyond its limits.
const RESERVED_PART: usize = 8;

const PRIORITIES: [Priority; 4] = [Priority::Renewal, Priority::Work, Priority::Claim, Priority::Listing];

/// The flow control of one connection.
pub(super) struct FlowControl {
    env: Env,
    streams: Mutex<HashMap<Box<str>, Arc<StreamFlow>>>,
    pressure: Mutex<ConnectionPressure>,
    pub(super) distance: BrokerDistance,
    /// Signals that all writes to a stream, or all reads, have failed for [`STALLED_AFTER`].
    pub(super) stalled: Arc<Notify>,
}

struct StreamFlow {
    tally: Arc<TrafficCounters>,
    requests: Mutex<PriorityLane>,
    publishes: Mutex<PriorityLane>,
    leader: Mutex<LeaderPressure>,
}

impl StreamFlow {
    fn lane(&self, kind: RequestKind) -> &Mutex<PriorityLane> {
        if matches!(kind, RequestKind::Publish | RequestKind::Message) { &self.publishes } else { &self.requests }
    }
}

/// A place in a lane's queue. Tickets sort by priority, and then by arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueueTicket {
    priority: Priority,
    number: u64,
}

struct QueuedRequest {
    bytes: usize,
    /// Dropping it wakes the request.
    _wake: oneshot::Sender<()>,
}

/// The API requests, or the writes, of one stream: those in flight, and those that wait.
#[derive(Default)]
struct PriorityLane {
    /// The limit of requests in flight while the brokers are fast.
    concurrency: usize,
    /// The requests in flight, by priority.
    requests: [usize; PRIORITIES.len()],
    /// The bytes of those requests and of their expected replies.
    bytes: usize,
    /// The mean size of the last replies of each kind.
    reply_bytes: [usize; KINDS.len()],
    last_ticket: u64,
    queue: BTreeMap<QueueTicket, QueuedRequest>,
}

impl PriorityLane {
    /// Counts a request as in flight if it fits. An empty lane takes any request.
    fn admit(&mut self, priority: Priority, bytes: usize, level: u32) -> bool {
        let halvings = match priority {
            // Each priority keeps one request going, so that none starves.
            _ if self.requests[priority as usize] == 0 => 0,
            Priority::Renewal => 0,
            Priority::Work => level,
            Priority::Claim => level + level.div_ceil(2),
            Priority::Listing => level * 3,
        };
        let requests: usize = self.requests.iter().sum();
        let has_room = requests < (self.concurrency >> halvings) && self.bytes + bytes <= (LANE_BYTES_MAX >> halvings);
        // A blocked program keeps the places of its requests, although they have their replies.
        let is_reserved =
            priority == Priority::Renewal && self.requests[priority as usize] < self.concurrency / RESERVED_PART;
        let fits = requests == 0 || has_room || is_reserved;
        if fits {
            self.requests[priority as usize] += 1;
            self.bytes += bytes;
        }
        fits
    }

    /// Admits queued requests in their order. A priority with nothing in flight may overtake, so that it does not starve.
    fn admit_waiting(&mut self, level: u32) {
        for priority in PRIORITIES {
            let first = QueueTicket { priority, number: 0 };
            let last = QueueTicket { priority, number: u64::MAX };
            while let Some((&ticket, &QueuedRequest { bytes, .. })) = self.queue.range(first..=last).next()
                && (self.is_first(ticket) || self.requests[priority as usize] == 0)
                && self.admit(priority, bytes, level)
            {
                self.queue.remove(&ticket);
            }
        }
    }

    fn is_first(&self, ticket: QueueTicket) -> bool {
        self.queue.first_key_value().is_none_or(|(first, _)| ticket <= *first)
    }
}

impl FlowControl {
    pub(super) fn new(env: Env) -> FlowControl {
        let distance = BrokerDistance::default();
        FlowControl {
            env,
            streams: Mutex::default(),
            pressure: ConnectionPressure::new(distance.clone()).into(),
            distance,
            stalled: Arc::default(),
        }
    }

    fn stream(&self, name: &str) -> Arc<StreamFlow> {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.get(name) {
            return stream.clone();
        }
        let lane = |concurrency| Mutex::new(PriorityLane { concurrency, ..PriorityLane::default() });
        let requests = lane(API_REQUESTS_MAX);
        let publishes = lane(PUBLISHES_MAX);
        let stream = Arc::new(StreamFlow { tally: Arc::default(), requests, publishes, leader: Mutex::default() });
        streams.insert(name.into(), stream.clone());
        stream
    }

    /// Waits until a request with a payload of `bytes` may be sent, at the calling task's priority.
    pub(super) async fn permit(
        &self,
        stream: &str,
        kind: RequestKind,
        bytes: usize,
        by: Instant,
    ) -> Result<FlowPermit<'_>, Cause> {
        let stream = self.stream(stream);
        let priority = Priority::current();
        let requested_at = self.env.now();
        let level = self.pressure.lock().level(requested_at);
        let (bytes, ticket, admission) = {
            let mut lane = stream.lane(kind).lock();
            lane.last_ticket += 1;
            let bytes = bytes + lane.reply_bytes[kind as usize];
            let ticket = QueueTicket { priority, number: lane.last_ticket };
            let admission = if lane.is_first(ticket) && lane.admit(priority, bytes, level) {
                None
            } else {
                let (wake, admission) = oneshot::channel();
                lane.queue.insert(ticket, QueuedRequest { bytes, _wake: wake });
                // The limits may have risen since the last reply.
                lane.admit_waiting(level);
                Some(admission)
            };
            (bytes, ticket, admission)
        };
        // The permit exists before the wait, so that its drop leaves the queue after a timeout or a cancellation.
        let mut permit =
            FlowPermit { flow: self, stream, kind, ticket, bytes, received: 0, requested_at, granted_at: requested_at };
        if let Some(admission) = admission {
            let waited = Box::pin(self.env.within(by, admission)).await;
            permit.granted_at = self.env.now();
            // A write that is sent at its deadline would only be in doubt.
            if waited.is_err() || permit.granted_at >= by {
                return Err(Cause::Timeout);
            }
        }
        if kind == RequestKind::Publish {
            // A renewal may wait for its reply until its lease ends. The next failure would then come too late.
            let mut leader = permit.stream.leader.lock();
            let failures = &mut leader.failed_writes;
            if let Some(lasted) = failures.note_retry(permit.granted_at) {
                self.signal_if_stalled(failures, lasted);
            }
        }
        Ok(permit)
    }

    /// Notes the answer to a write that was `sent` to a stream.
    pub(super) fn note_put(&self, stream: &str, put: &PublishVerdict, sent: Instant) {
        let now = self.env.now();
        let stream = self.stream(stream);
        let mut leader = stream.leader.lock();
        let failures = &mut leader.failed_writes;
        match put {
            PublishVerdict::Stored { .. } => failures.end(now),
            // A leader without a quorum refuses each repeat of a write that it cannot commit.
            PublishVerdict::Refused(WriteRefusal::Doubtful) if failures.is_recent(sent) => {
                self.note_failure(failures, sent, None)
            }
            PublishVerdict::Refused(_) => {}
        }
    }

    fn note_failure(&self, failures: &mut FailureSeries, sent: Instant, any_reply_at: Option<Instant>) {
        let lasted = failures.add(sent, any_reply_at, self.env.now());
        self.signal_if_stalled(failures, lasted);
    }

    fn signal_if_stalled(&self, failures: &mut FailureSeries, lasted: Duration) {
        if lasted >= STALLED_AFTER {
            failures.end(self.env.now());
            self.stalled.notify_waiters();
        }
    }

    /// Stretches the wait before a request is repeated, while replies come but are slow.
    pub(super) fn patience(&self, usual: Duration) -> Duration {
        self.distance.allow(usual, 1) * (1 << self.pressure.lock().patience(self.env.now()))
    }

    /// How many times the limits of [`Priority::Work`] are halved now.
    pub(super) fn level(&self) -> u32 {
        self.pressure.lock().level(self.env.now())
    }

    pub(super) fn is_overloaded(&self) -> bool {
        let now = self.env.now();
        let of_connection = self.pressure.lock().is_overloaded(now);
        of_connection || self.streams.lock().values().any(|stream| stream.leader.lock().is_overloaded(now))
    }

    pub(super) fn tally(&self, stream: &str) -> Arc<TrafficCounters> {
        self.stream(stream).tally.clone()
    }

    pub(super) fn traffic(&self) -> Vec<BucketTraffic> {
        self.streams.lock().iter().flat_map(|(name, stream)| stream.tally.rows(name)).collect()
    }
}

/// A request's place in its lane, until this is dropped.
pub(super) struct FlowPermit<'a> {
    flow: &'a FlowControl,
    stream: Arc<StreamFlow>,
    kind: RequestKind,
    ticket: QueueTicket,
    bytes: usize,
    received: usize,
    requested_at: Instant,
    granted_at: Instant,
}

impl FlowPermit<'_> {
    pub(super) fn sent(&self, bytes: usize) {
        self.stream.tally.sent(self.kind, bytes);
    }

    pub(super) fn received(&mut self, bytes: usize) {
        self.received += bytes;
        self.stream.tally.received(self.kind, bytes);
    }

    /// Whether idle brokers answer this kind at once.
    fn is_quick(&self) -> bool {
        matches!(
            self.kind,
            RequestKind::Publish
                | RequestKind::LeaderRead
                | RequestKind::Info
                | RequestKind::Index
                | RequestKind::Purge
        )
    }

    fn is_info(&self) -> bool {
        matches!(self.kind, RequestKind::Info | RequestKind::Index)
    }

    /// Notes a usable reply.
    pub(super) fn answered(&self) {
        if self.is_quick() {
            // The other priorities queue behind their own bursts.
            let queued = if self.ticket.priority == Priority::Work {
                self.granted_at.since(self.requested_at)
            } else {
                Duration::ZERO
            };
            let now = self.flow.env.now();
            let mut leader = self.stream.leader.lock();
            leader.note_reply(now);
            if self.ticket.priority == Priority::Work {
                leader.note_reply_to_work(now.since(self.requested_at), now);
            }
            drop(leader);
            let took = now.since(self.granted_at);
            let mut pressure = self.flow.pressure.lock();
            pressure.note_reply(queued, took, now);
            if self.is_info() {
                pressure.note_info(took, now);
            }
        }
    }

    /// Notes that the request got no usable reply.
    pub(super) fn failed(&self, cause: &Cause) {
        // Another member would pass on the same refusal.
        let is_unreached = matches!(cause, Cause::Timeout | Cause::NoResponders | Cause::Leaderless);
        if !is_unreached || !self.is_quick() {
            return;
        }
        let any_reply_at = self.flow.pressure.lock().replied_at;
        let is_write = self.kind == RequestKind::Publish;
        // Busy brokers let reads of one stream starve, while they answer other requests.
        if !is_write && any_reply_at > Some(self.granted_at) {
            return;
        }
        let mut leader = self.stream.leader.lock();
        let failures = if is_write { &mut leader.failed_writes } else { &mut leader.failed_reads };
        self.flow.note_failure(failures, self.granted_at, any_reply_at);
    }

    /// Notes that the request reached its deadline without any reply.
    pub(super) fn timed_out(&self) {
        if self.is_quick() {
            let now = self.flow.env.now();
            let has_leader = self.stream.leader.lock().answered_at > Some(self.granted_at);
            let took = now.since(self.granted_at);
            let mut pressure = self.flow.pressure.lock();
            pressure.note_timeout(took, now);
            if self.is_info() && has_leader && took >= STARVED_AFTER {
                pressure.note_info(took, now);
            }
        }
    }
}

impl Drop for FlowPermit<'_> {
    fn drop(&mut self) {
        let mut lane = self.stream.lane(self.kind).lock();
        let was_in_flight = lane.queue.remove(&self.ticket).is_none();
        if was_in_flight {
            lane.requests[self.ticket.priority as usize] -= 1;
            lane.bytes -= self.bytes;
        }
        if self.received > 0 {
            let mean = &mut lane.reply_bytes[self.kind as usize];
            *mean = mean.midpoint(self.received);
        }
        if !lane.queue.is_empty() {
            lane.admit_waiting(self.flow.level());
        }
    }
}
