//! A process's connection to the simulated brokers: requests with deadlines and resends, and broadcasts.
//!
//! Uses `net`. Tests: as for [`super`].

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use coordproto::jetstream::verdict::StreamWatermark;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::bucket::SimBucket;
use super::net::SimConnection;
use super::{MemberHealth, SimBrokers, SimNet};
use crate::broadcast::{Broadcast, BroadcastMessage, SimulatedCarrier};
use crate::bursts::Bursts;
use crate::clocks::MemberClocks;
use crate::env::{Env, Instant};
use crate::store::{BucketSpec, OpenError, Store};

/// The store of one process. Clones share the connection.
#[derive(Clone)]
pub struct SimLink {
    pub(super) brokers: SimBrokers,
    pub(super) wire: usize,
    pub(super) env: Env,
    bursts: Bursts,
    /// The highest known sequence of each bucket.
    pub(super) watermarks: Arc<Mutex<BTreeMap<usize, StreamWatermark>>>,
    pub(super) rollbacks: Arc<Mutex<NoticedRollbacks>>,
    /// Takes the readings of the members' clocks, once it is set.
    pub clocks: Arc<OnceLock<MemberClocks>>,
}

/// What a connection has noticed of lost writes.
#[derive(Default)]
pub(super) struct NoticedRollbacks {
    pub(super) count: u64,
    /// The revisions that each bucket may have lost.
    pub(super) lost: BTreeMap<usize, Range<u64>>,
}

/// Where the replies to a request go.
pub(super) struct ReplySender<T> {
    pub(super) wire: usize,
    number: u64,
    pub(super) sender: mpsc::UnboundedSender<T>,
}

impl<T> Clone for ReplySender<T> {
    fn clone(&self) -> ReplySender<T> {
        ReplySender { sender: self.sender.clone(), ..*self }
    }
}

impl<T: Send + 'static> ReplySender<T> {
    pub(super) fn send(&self, net: &mut SimNet, member: usize, what: impl Display, value: T) {
        let sender = self.sender.clone();
        if net.reaches(member, net.wires[self.wire].member) {
            net.deliver(self.wire, format!("#{} m{member} {what}", self.number), move || drop(sender.send(value)));
        }
    }
}

/// The replies to a request, until the connection is lost.
pub(super) struct PendingReplies<T> {
    replies: mpsc::UnboundedReceiver<T>,
    losses: watch::Receiver<u64>,
}

impl<T> PendingReplies<T> {
    pub(super) async fn next(&mut self, env: &Env, by: Instant) -> Result<T, Cause> {
        tokio::select! {
            biased;
            Some(reply) = self.replies.recv() => Ok(reply),
            _ = self.losses.changed() => Err(Cause::Disconnected),
            () = env.sleep_until(by) => Err(Cause::Timeout),
        }
    }
}

impl SimLink {
    /// Connects a process to its own member, or else to any that lives.
    pub fn new(brokers: &SimBrokers, name: &str, env: Env, own_member: Option<usize>) -> SimLink {
        let mut net = brokers.net();
        let wire = net.wires.len();
        let member = own_member.unwrap_or_else(|| net.below(net.health.len()));
        let is_down = net.health[member] == MemberHealth::Dead;
        net.wires.push(SimConnection {
            name: name.to_owned(),
            member,
            roams: own_member.is_none(),
            is_down,
            ..SimConnection::default()
        });
        let bursts = Bursts::on_wall_clock(env.clone());
        SimLink {
            brokers: brokers.clone(),
            wire,
            env,
            bursts,
            watermarks: Arc::default(),
            rollbacks: Arc::default(),
            clocks: Arc::default(),
        }
    }

    /// Cuts the link for good. What it has sent still arrives.
    pub fn end(&self) {
        let mut net = self.brokers.net();
        net.disconnect(self.wire);
        net.wires[self.wire].has_ended = true;
    }

    /// Whether it was cut for good, perhaps by a trap.
    pub fn has_ended(&self) -> bool {
        self.brokers.net().wires[self.wire].has_ended
    }

    /// Holds back what it sends and what it receives, each for its time.
    pub fn stall(&self, sends: Duration, receives: Duration) {
        let net = &mut *self.brokers.net();
        let wire = &mut net.wires[self.wire];
        wire.last_arrival_at_member = wire.last_arrival_at_member.max(net.now + sends);
        wire.last_arrival_at_process = wire.last_arrival_at_process.max(net.now + receives);
    }

    /// How many requests it has sent, without resends.
    pub fn requests(&self) -> u64 {
        self.brokers.net().wires[self.wire].requests
    }

    /// Begins a request. After an error, nothing was sent.
    pub(super) fn request<T>(&self, what: &str) -> Result<(ReplySender<T>, PendingReplies<T>), Cause> {
        let mut net = self.brokers.net();
        let wire = &mut net.wires[self.wire];
        if wire.is_down {
            return Err(Cause::Disconnected);
        }
        wire.requests += 1;
        let name = wire.name.clone();
        let number = wire.requests;
        let losses = wire.losses.subscribe();
        net.note(format_args!("{name} > #{number} {what}"));
        let (sender, replies) = mpsc::unbounded_channel();
        Ok((ReplySender { wire: self.wire, number, sender }, PendingReplies { replies, losses }))
    }

    /// Counts a request that has timed out, and passes its cause on.
    pub(super) fn count_failure(&self, cause: Cause) -> Cause {
        self.brokers.net().wires[self.wire].timeouts += u64::from(cause == Cause::Timeout);
        cause
    }

    /// Resends a request every 100 to 300 ms, until `admit` accepts a reply. At `by`, it returns the cause of the last rejection.
    pub(super) async fn resend_until_admitted<T: Send + 'static>(
        &self,
        what: &str,
        by: Instant,
        serve: impl Fn(&mut SimNet, usize, &ReplySender<T>) + Send + Sync + 'static,
        admit: impl Fn(&T) -> Result<(), Cause>,
    ) -> Result<T, Cause> {
        let (reply, mut pending) = self.request(what)?;
        let serve = Arc::new(serve);
        let mut last_cause = Cause::Timeout;
        loop {
            let reply = reply.clone();
            let serve = serve.clone();
            self.brokers.net().send(self.wire, move |net, member| serve(net, member, &reply));
            let resend_at = by.min(self.env.now() + Duration::from_millis(100 + self.env.below(200)));
            loop {
                match pending.next(&self.env, resend_at).await {
                    Ok(found) => match admit(&found) {
                        Ok(()) => return Ok(found),
                        Err(stale) => last_cause = stale,
                    },
                    Err(Cause::Timeout) if resend_at < by => break,
                    Err(Cause::Timeout) => return Err(self.count_failure(last_cause)),
                    Err(cause) => return Err(cause),
                }
            }
        }
    }
}

impl Store for SimLink {
    type Bucket = SimBucket;

    async fn open(&self, spec: &BucketSpec) -> Result<SimBucket, OpenError> {
        Box::pin(SimBucket::open(self.clone(), spec)).await
    }

    fn broadcast(&self) -> Broadcast {
        Broadcast::simulated(self.brokers.net().wires[self.wire].listeners.clone(), Arc::new(self.clone()))
    }

    fn bursts(&self) -> Bursts {
        self.bursts.clone()
    }
}

impl SimulatedCarrier for SimLink {
    fn is_connected(&self) -> bool {
        !self.brokers.net().wires[self.wire].is_down
    }

    fn losses(&self) -> u64 {
        *self.brokers.net().wires[self.wire].losses.borrow()
    }

    fn link(&self) -> watch::Receiver<crate::jetstream::LinkState> {
        self.brokers.net().wires[self.wire].reconnected.subscribe()
    }

    fn timeouts(&self) -> u64 {
        self.brokers.net().wires[self.wire].timeouts
    }

    fn carry(&self, subject: String, message: BroadcastMessage) -> Result<(), Unknown> {
        if !self.is_connected() {
            return Err(Unknown::settled("send", subject, Cause::Disconnected));
        }
        self.brokers.net().send(self.wire, move |net, from| {
            for wire in 0..net.wires.len() {
                if net.reaches(from, net.wires[wire].member) && !net.is_noisy() {
                    let listeners = net.wires[wire].listeners.clone();
                    let subject = subject.clone();
                    let message = message.clone();
                    net.deliver(wire, subject.clone(), move || listeners.deliver(&subject, &message));
                }
            }
        });
        Ok(())
    }
}
