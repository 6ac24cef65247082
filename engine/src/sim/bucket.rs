//! A bucket of the simulated brokers, as one process sees it. It judges replies as the store on NATS does.
//!
//! Uses `link`. Tests: as for [`super`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::jetstream::ages::BucketAges;
use coordproto::jetstream::verdict::StreamWatermark;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::{FullScan, KeyIndex, KeyVersion, StreamHead, StreamOrigin, StreamState, StreamTail};
use coordproto::record::token_base::{LeaderTerm, TermState};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, BoxStream, StreamExt};
use jiff::Timestamp;
use tokio::sync::{Notify, mpsc};

use super::group::SimReplica;
use super::link::ReplySender;
use super::net::ServingProcess;
use super::scan::SimScan;
use super::{LogChange, MemberHealth, SimLink, SimNet, WriteTrap};
use crate::broadcast::SimulatedCarrier;
use crate::clocks::ClockReading;
use crate::env::{Env, Instant};
use crate::failover;
use crate::store::memory::REQUEST_TIMEOUT;
use crate::store::{
    BatchRead, Bucket, BucketNotes, BucketSpec, IncomingRequest, NewestVersion, OpenError, ScanValues, SendReply,
    VALUE_BYTES_MAX, WriteCondition, WriteContent, check_value,
};

/// A bucket of a [`SimLink`].
#[derive(Clone)]
pub struct SimBucket {
    pub(super) link: SimLink,
    pub(super) group: usize,
    name: Arc<str>,
    age: Option<Duration>,
    replicas: u8,
    notes: Arc<BucketNotes>,
}

/// Which members may answer a read.
#[derive(Clone, Copy, PartialEq)]
enum ReadSource {
    Leader,
    AnyReplica,
}

/// A member's reply to a read.
struct MemberReply<T> {
    found: T,
    member: usize,
    /// The state of the member's replica at that instant.
    stream: StreamState,
}

impl SimBucket {
    pub(super) async fn open(link: SimLink, spec: &BucketSpec) -> Result<SimBucket, OpenError> {
        spec.check()?;
        let group;
        let age;
        let replicas;
        {
            let mut net = link.brokers.net();
            group = net.open(spec);
            let group_replicas = &mut net.groups[group].replicas;
            for replica in group_replicas.iter_mut() {
                replica.state.adopt(spec)?;
            }
            age = group_replicas[0].state.age;
            replicas = group_replicas[0].state.replicas;
        }
        let notes = Arc::new(BucketNotes::new(&link.env));
        let bucket = SimBucket { link, group, name: spec.name.as_str().into(), age, replicas, notes };
        bucket.stream_state(bucket.deadline()).await?;
        Ok(bucket)
    }

    /// Raises the connection's watermark.
    pub(super) fn raise_watermark(&self, revision: u64) {
        self.link.watermarks.lock().entry(self.group).or_default().raise(revision);
    }

    fn watermark(&self) -> StreamWatermark {
        *self.link.watermarks.lock().entry(self.group).or_default()
    }

    /// Notes that a write got the sequence `stored`, although the bucket had reached `known` before.
    fn record_rollback(&self, known: u64, stored: u64) {
        if self.watermark().seq() < known {
            // Another write has noted it.
            return;
        }
        self.link.watermarks.lock().remove(&self.group);
        let mut rollbacks = self.link.rollbacks.lock();
        rollbacks.count += 1;
        let lost = rollbacks.lost.entry(self.group).or_insert(stored..known);
        *lost = lost.start.min(stored)..lost.end.max(known + 1);
        self.link.brokers.net().reach("loss_noticed");
    }

    /// Writes a barrier after each `stale` reply, and completes when a write has shown that the bucket went back.
    ///
    /// It writes none in a bucket that has lost nothing, because there a later reply is current.
    async fn wait_for_rollback(&self, stale: &Notify, by: Instant) -> Cause {
        let known = self.watermark().seq();
        let rollbacks = self.link.rollbacks.lock().count;
        while self.link.rollbacks.lock().count == rollbacks {
            stale.notified().await;
            if self.link.brokers.net().groups[self.group].returns_at.is_some() {
                let _stored_or_not = self.send(&Key::barrier(), WriteContent::Value(Bytes::new()), None, by).await;
            }
        }
        Cause::Stale { answered: self.watermark().seq(), known }
    }

    fn raise_watermark_to_newest(&self, entries: &[(Key, KeyVersion)]) {
        self.raise_watermark(entries.iter().map(|(_, version)| version.revision).max().unwrap_or(0));
    }

    /// Runs `read` on the replica of a drawn member, and resends the request until `admit` accepts a reply.
    fn read_from<T: Send + 'static>(
        &self,
        source: ReadSource,
        op: &'static str,
        resource: &str,
        by: Instant,
        read: impl Fn(&SimReplica, Timestamp) -> T + Send + Sync + 'static,
        admit: impl Fn(&MemberReply<T>) -> Result<(), Cause> + Send + 'static,
    ) -> BoxFuture<'_, Result<MemberReply<T>, Unknown>> {
        let group = self.group;
        let resource = format!("{} {resource}", self.name);
        let serve = move |net: &mut SimNet, own_member, reply: &ReplySender<MemberReply<T>>| {
            if net.is_away(group) {
                return;
            }
            let candidates = match source {
                ReadSource::Leader => net.leaders(group, own_member),
                ReadSource::AnyReplica => {
                    (0..net.health.len()).filter(|member| net.health[*member] != MemberHealth::Dead).collect()
                }
            };
            let Some(member) = net.pick(&candidates) else { return };
            if !net.reaches(own_member, member) {
                return;
            }
            let is_stale = net.is_stale(group, member);
            if is_stale {
                net.reach(if source == ReadSource::Leader { "stale_leader_read" } else { "stale_replica_read" });
            }
            let clock = net.clock(member);
            let replica = net.replica(group, member);
            let found = read(replica, clock);
            let stream = replica.state.stream_state(clock);
            let stale = if is_stale { ", stale" } else { "" };
            reply.send(
                net,
                member,
                format_args!("at {}{stale}", stream.last_seq),
                MemberReply { found, member, stream },
            );
        };
        Box::pin(async move {
            let what = format!("{op} {resource}");
            let stale = Arc::new(Notify::new());
            let on_stale = stale.clone();
            let admit = move |found: &MemberReply<T>| admit(found).inspect_err(|_| on_stale.notify_one());
            let found = tokio::select! {
                biased;
                found = self.link.resend_until_admitted(&what, by, serve, admit) => found,
                cause = self.wait_for_rollback(&stale, by) => Err(cause),
            };
            found.map_err(|cause| Unknown::settled(op, resource, cause))
        })
    }

    /// A leader's description of the stream, never older than what the connection knew before.
    async fn info<T: Send + 'static>(
        &self,
        resource: &str,
        by: Instant,
        read: impl Fn(&SimReplica, Timestamp) -> T + Send + Sync + 'static,
    ) -> Result<T, Unknown> {
        let watermark = self.watermark();
        let sent = self.env().now();
        let admit = move |reply: &MemberReply<T>| {
            // `admit` raises the watermark, so each reply gets a fresh copy of it.
            let mut watermark = watermark;
            watermark.admit(Timestamp::UNIX_EPOCH, reply.stream.last_seq)
        };
        let MemberReply { found, member, stream } =
            self.read_from(ReadSource::Leader, "info", resource, by, read, admit).await?;
        self.raise_watermark(stream.last_seq);
        self.notes.set_records(stream.records);
        self.notes.set_ages(self.link.brokers.net().groups[self.group].replicas[member].state.ages, stream.last_seq);
        if let Some(clocks) = self.link.clocks.get() {
            clocks.note(&format!("m{member}"), ClockReading::new(stream.clock, sent, self.env()));
        }
        Ok(found)
    }

    /// Sends a write once, and springs the trap that waits for it.
    fn send_change(
        &self,
        change: LogChange,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> BoxFuture<'_, Result<SendReply, Unknown>> {
        let SimBucket { link, name, .. } = self;
        let group = self.group;
        let (op, resource, detail) = match &change {
            LogChange::Put(key, WriteContent::Value(value)) => ("put", format!("{name} {key}"), value.len() as u64),
            LogChange::Put(key, WriteContent::Removal) => ("remove", format!("{name} {key}"), 0),
            LogChange::Purge(key, through) => ("purge", format!("{name} {key}"), *through),
            LogChange::PurgeAll(filter, through) => ("purge", format!("{name} {filter}"), *through),
        };
        Box::pin(async move {
            let what =
                format!("{op} {resource} {detail} over {:?}", condition.as_ref().map(|condition| condition.over));
            let (reply, mut pending) = link.request(&what).map_err(|cause| Unknown::settled(op, &*resource, cause))?;
            let trap = link.brokers.net().take_trap(&resource);
            if let Some(trap) = trap {
                link.brokers.net().note(format_args!("fault: {trap:?}"));
            }
            match trap {
                Some(WriteTrap::Delay(time)) => link.stall(time, Duration::ZERO),
                Some(WriteTrap::DelayReply(time)) => link.stall(Duration::ZERO, time),
                Some(WriteTrap::Depose) => link.brokers.net().depose(name, false),
                _ => {}
            }
            if trap != Some(WriteTrap::EndBefore) {
                link.brokers
                    .net()
                    .send(link.wire, move |net, from| net.propose(group, from, &change, condition.as_ref(), &reply));
            }
            match trap {
                Some(WriteTrap::EndBefore | WriteTrap::EndAfter) => link.end(),
                Some(WriteTrap::LoseReply) => link.brokers.net().disconnect(link.wire),
                _ => {}
            }
            match pending.next(&link.env, by).await {
                Ok(reply) => reply.map_err(|cause| Unknown::settled(op, resource, cause)),
                Err(cause) => Err(Unknown::in_flight(op, &*resource, link.count_failure(cause))),
            }
        })
    }

    async fn send_purge(&self, change: LogChange) -> Result<u64, Unknown> {
        match self.send_change(change, None, self.env().now() + REQUEST_TIMEOUT).await? {
            SendReply::Stored(count) => Ok(count),
            SendReply::Refused(_) => unreachable!("a purge has no condition"),
        }
    }
}

impl Bucket for SimBucket {
    type KeyScan = SimScan;

    fn name(&self) -> &str {
        &self.name
    }

    fn age(&self) -> Option<Duration> {
        self.age
    }

    fn replicas(&self) -> u8 {
        self.replicas
    }

    fn value_bytes_max(&self) -> usize {
        VALUE_BYTES_MAX
    }

    fn env(&self) -> &Env {
        &self.link.env
    }

    fn may_be_lost(&self, revision: u64) -> bool {
        self.link.rollbacks.lock().lost.get(&self.group).is_some_and(|lost| lost.contains(&revision))
    }

    fn notes(&self) -> &BucketNotes {
        self.notes.set_restarts(self.link.rollbacks.lock().count);
        &self.notes
    }

    fn deadline(&self) -> Instant {
        failover::deadline(self.env().now() + REQUEST_TIMEOUT)
    }

    async fn last(&self, key: &Key, known: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        let admit = move |reply: &MemberReply<Option<NewestVersion>>| match &reply.found {
            Some(last) if last.version.revision < known => Err(Cause::Stale { answered: last.version.revision, known }),
            Some(_) | None => Ok(()),
        };
        let owned_key = key.clone();
        let find = move |replica: &SimReplica, _| replica.state.find(&owned_key);
        let reply = self.read_from(ReadSource::Leader, "read", key.as_str(), by, find, admit).await?;
        if let Some(last) = &reply.found {
            self.raise_watermark(last.version.revision);
        }
        Ok(reply.found)
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        check_value(self, key, &write)?;
        let known = self.watermark().seq();
        let sent = self.send_change(LogChange::Put(key.clone(), write), condition, by).await?;
        if let SendReply::Stored(revision) = sent {
            if revision <= known {
                self.record_rollback(known, revision);
            }
            self.raise_watermark(revision);
        }
        Ok(sent)
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        self.send_purge(LogChange::Purge(key.clone(), through)).await
    }

    async fn purge_all(&self, filter: &KeyFilter, through: u64) -> Result<(), Unknown> {
        self.send_purge(LogChange::PurgeAll(filter.clone(), through)).await.map(drop)
    }

    async fn raise_age(&self, ages: BucketAges) -> Result<(), Unknown> {
        let mut net = self.link.brokers.net();
        for member in 0..net.health.len() {
            net.replica(self.group, member).state.raise_age(ages);
        }
        Ok(())
    }

    async fn index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        let owned_filter = filter.clone();
        let index =
            self.info(filter.as_str(), by, move |replica, clock| replica.state.index(&owned_filter, clock)).await?;
        index.map_err(|cause| Unknown::settled("index", self.name(), cause))
    }

    async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, by: Instant) -> Result<SimScan, Unknown> {
        SimScan::open(self.clone(), filter.clone(), values, 0, by).boxed().await
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<SimScan, Unknown> {
        SimScan::open(self.clone(), KeyFilter::every(), ScanValues::With, after, by).boxed().await
    }

    async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
        let resource = names.join(",");
        let names = Vec::from_iter(names.iter().map(ToString::to_string));
        let read = move |replica: &SimReplica, _| replica.state.read_batch(&names);
        let batch = self.read_from(ReadSource::AnyReplica, "copy", &resource, by, read, |_| Ok(())).await?.found;
        if let BatchRead::Whole(snapshot) = &batch {
            self.raise_watermark_to_newest(&snapshot.entries);
        }
        Ok(batch)
    }

    async fn scan_all(&self, by: Instant) -> Result<FullScan, Unknown> {
        let all = |SimReplica { state, .. }: &SimReplica, _| -> Vec<_> {
            state.by_revision.values().map(|key| (key.clone(), state.records[key].clone())).collect()
        };
        let entries = self.read_from(ReadSource::AnyReplica, "drain", "", by, all, |_| Ok(())).await?.found;
        let last = entries.last().map_or(0, |(_, version)| version.revision);
        self.raise_watermark(last);
        Ok(FullScan { entries, others: 0, last, after: self.stream_state(by).await? })
    }

    async fn stream_state(&self, by: Instant) -> Result<StreamState, Unknown> {
        self.info("", by, |replica, clock| replica.state.stream_state(clock)).await
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        let describe = |replica: &SimReplica, clock| {
            let term =
                LeaderTerm { created: replica.created, since: Some(replica.term.to_string()), ..LeaderTerm::default() };
            TermState { term, stream: replica.state.stream_state(clock) }
        };
        self.info("", by, describe).await
    }

    fn reads_by_sequence(&self) -> bool {
        true
    }

    async fn head(&self, by: Instant) -> Result<Option<StreamHead>, Unknown> {
        let resets = self.link.losses() + self.link.rollbacks.lock().count;
        let head = move |replica: &SimReplica, clock| {
            replica.state.head(clock, StreamOrigin::new(replica.created, replica.leads_since, resets))
        };
        self.info("", by, head).await.map(Some)
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        let owned_filter = filter.clone();
        let tail = move |replica: &SimReplica, _| replica.state.tail(&owned_filter, after, most);
        let tail = self.read_from(ReadSource::AnyReplica, "tail", filter.as_str(), by, tail, |_| Ok(())).await?.found;
        self.raise_watermark_to_newest(&tail.entries);
        Ok(tail)
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        let link = &self.link;
        let brokers = link.brokers.clone();
        let address = (self.group, name.to_owned());
        let (reply, mut pending) = link.request("ask").map_err(|cause| Unknown::settled("ask", name, cause))?;
        link.brokers.net().send(link.wire, move |net, from| {
            let serving = net
                .served
                .get(&address)
                .filter(|process| !net.wires[process.wire].is_down && !process.requests.is_closed());
            let Some(ServingProcess { wire, requests }) = serving.cloned() else {
                reply.send(net, from, "no responders", Err(Cause::NoResponders));
                return;
            };
            let request = IncomingRequest::new(message, move |answer| {
                let mut net = brokers.net();
                if !net.wires[wire].is_down {
                    net.send(wire, move |net, member| reply.send(net, member, "answer", Ok(answer)));
                }
            });
            if net.reaches(from, net.wires[wire].member) {
                net.deliver(wire, "asked".to_owned(), move || drop(requests.send(request)));
            }
        });
        match pending.next(&link.env, by).await {
            Ok(reply) => reply.map_err(|cause| Unknown::settled("ask", name, cause)),
            Err(cause) => Err(Unknown::in_flight("ask", name, link.count_failure(cause))),
        }
    }

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        let (requests, mut messages) = mpsc::unbounded_channel();
        let process = ServingProcess { wire: self.link.wire, requests };
        self.link.brokers.net().served.insert((self.group, name.to_owned()), process);
        Ok(stream::poll_fn(move |context| messages.poll_recv(context)).boxed())
    }
}
