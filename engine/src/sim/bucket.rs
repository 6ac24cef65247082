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
use super::scan::SimScan;
use super::{LogChange, MemberHealth, SimLink, SimNet, WriteTrap};
use crate::broadcast::SimulatedCarrier;
use crate::clocks::ClockReading;
use crate::env::{Env, Instant};
use crate::failover;
use crate::store::memory::REQUEST_WITHIN;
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

/// Who answers a read.
#[derive(Clone, Copy, PartialEq)]
enum ReadSource {
    Leader,
    AnyReplica,
}

/// What a member has found, its number, and the state of its replica.
type MemberFinding<T> = (T, usize, StreamState);

impl SimBucket {
    pub(super) async fn open(link: SimLink, spec: &BucketSpec) -> Result<SimBucket, OpenError> {
        spec.check()?;
        let (group, age, replicas) = {
            let mut net = link.brokers.net();
            let group = net.open(spec);
            let replicas = &mut net.groups[group].replicas;
            replicas.iter_mut().try_for_each(|replica| replica.state.adopt(spec))?;
            (group, replicas[0].state.age, replicas[0].state.replicas)
        };
        let notes = Arc::new(BucketNotes::new(&link.env));
        let bucket = SimBucket { link, group, name: spec.name.as_str().into(), age, replicas, notes };
        bucket.stream_state(bucket.deadline()).await?;
        Ok(bucket)
    }

    /// Raises the connection's watermark.
    pub(super) fn saw(&self, revision: u64) {
        self.link.marks.lock().entry(self.group).or_default().raise(revision);
    }

    fn mark(&self) -> StreamWatermark {
        *self.link.marks.lock().entry(self.group).or_default()
    }

    /// Notes that a write got the sequence `stored`, although the bucket had reached `known` before.
    fn went_back(&self, known: u64, stored: u64) {
        if self.mark().seq() < known {
            // Another write has noted it.
            return;
        }
        self.link.marks.lock().remove(&self.group);
        let mut rollbacks = self.link.rollbacks.lock();
        rollbacks.count += 1;
        let lost = rollbacks.lost.entry(self.group).or_insert(stored..known);
        *lost = lost.start.min(stored)..lost.end.max(known + 1);
        self.link.brokers.net().reach("loss_noticed");
    }

    /// Writes a barrier after each `stale` reply, and completes when a write has shown that the bucket went back.
    ///
    /// It leaves that out in a bucket that has lost nothing, where a later reply is current.
    async fn until_gone_back(&self, stale: &Notify, by: Instant) -> Cause {
        let known = self.mark().seq();
        let rollbacks = self.link.rollbacks.lock().count;
        while self.link.rollbacks.lock().count == rollbacks {
            stale.notified().await;
            if self.link.brokers.net().groups[self.group].returns_at.is_some() {
                let _stored_or_not = self.send(&Key::barrier(), WriteContent::Value(Bytes::new()), None, by).await;
            }
        }
        Cause::Stale { answered: self.mark().seq(), known }
    }

    fn saw_all(&self, entries: &[(Key, KeyVersion)]) {
        self.saw(entries.iter().map(|(_, version)| version.revision).max().unwrap_or(0));
    }

    fn look<T: Send + 'static>(
        &self,
        (op, about): (&'static str, &str),
        (from, by): (ReadSource, Instant),
        look: impl Fn(&SimReplica, Timestamp) -> T + Send + Sync + 'static,
        admit: impl Fn(&MemberFinding<T>) -> Result<(), Cause> + Send + 'static,
    ) -> BoxFuture<'_, Result<MemberFinding<T>, Unknown>> {
        let (group, about) = (self.group, format!("{} {about}", self.name));
        let serve = move |net: &mut SimNet, own, reply: &ReplySender<MemberFinding<T>>| {
            if net.is_away(group) {
                return;
            }
            let asked = match from {
                ReadSource::Leader => net.leaders(group, own),
                ReadSource::AnyReplica => {
                    (0..net.health.len()).filter(|member| net.health[*member] != MemberHealth::Dead).collect()
                }
            };
            let Some(member) = net.pick(&asked).filter(|member| net.reaches(own, *member)) else { return };
            let stale = if net.is_behind(group, member) { ", stale" } else { "" };
            if !stale.is_empty() {
                net.reach(if from == ReadSource::Leader { "stale_leader_read" } else { "stale_replica_read" });
            }
            let (clock, replica) = (net.clock(member), net.replica(group, member));
            let (found, stream) = (look(replica, clock), replica.state.standing(clock));
            reply.send(net, member, format_args!("at {}{stale}", stream.last_seq), (found, member, stream));
        };
        Box::pin(async move {
            let what = format!("{op} {about}");
            let stale = Arc::new(Notify::new());
            let on_stale = stale.clone();
            let admit = move |found: &MemberFinding<T>| admit(found).inspect_err(|_| on_stale.notify_one());
            let found = tokio::select! {
                biased;
                found = self.link.repeat(&what, by, serve, admit) => found,
                cause = self.until_gone_back(&stale, by) => Err(cause),
            };
            found.map_err(|cause| Unknown::settled(op, about, cause))
        })
    }

    /// A leader's description of the stream, never older than what the connection knew before.
    async fn info<T: Send + 'static>(
        &self,
        about: &str,
        by: Instant,
        look: impl Fn(&SimReplica, Timestamp) -> T + Send + Sync + 'static,
    ) -> Result<T, Unknown> {
        let (mark, asked) = (self.mark(), self.env().now());
        let admit = move |(.., stream): &MemberFinding<T>| { mark }.admit(Timestamp::UNIX_EPOCH, stream.last_seq);
        let (found, member, stream) = self.look(("info", about), (ReadSource::Leader, by), look, admit).await?;
        self.saw(stream.last_seq);
        self.notes.set_records(stream.records);
        self.notes.set_ages(self.link.brokers.net().groups[self.group].replicas[member].state.ages, stream.last_seq);
        if let Some(clocks) = self.link.clocks.get() {
            clocks.note(&format!("m{member}"), ClockReading::new(stream.clock, asked, self.env()));
        }
        Ok(found)
    }

    /// Sends a write once, and springs the trap that waits for it.
    fn change(
        &self,
        change: LogChange,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> BoxFuture<'_, Result<SendReply, Unknown>> {
        let (SimBucket { link, name, .. }, group) = (self, self.group);
        let (op, about, detail) = match &change {
            LogChange::Put(key, WriteContent::Value(value)) => ("put", format!("{name} {key}"), value.len() as u64),
            LogChange::Put(key, WriteContent::Removal) => ("remove", format!("{name} {key}"), 0),
            LogChange::Purge(key, through) => ("purge", format!("{name} {key}"), *through),
            LogChange::PurgeAll(filter, through) => ("purge", format!("{name} {filter}"), *through),
        };
        Box::pin(async move {
            let what = format!("{op} {about} {detail} over {:?}", condition.as_ref().map(|condition| condition.over));
            let (reply, mut pending) = link.request(&what).map_err(|cause| Unknown::settled(op, &*about, cause))?;
            let trap =
                link.brokers.net().traps.extract_if(.., |(at, _)| about.starts_with(&**at)).next().map(|it| it.1);
            trap.inspect(|trap| link.brokers.net().note(format_args!("fault: {trap:?}")));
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
            let replied =
                pending.next(&link.env, by).await.map_err(|cause| Unknown::in_flight(op, &*about, link.failed(cause)));
            replied?.map_err(|cause| Unknown::settled(op, about, cause))
        })
    }

    async fn erase(&self, change: LogChange) -> Result<u64, Unknown> {
        match self.change(change, None, self.env().now() + REQUEST_WITHIN).await? {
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
        failover::deadline(self.env().now() + REQUEST_WITHIN)
    }

    async fn last(&self, key: &Key, known: u64, by: Instant) -> Result<Option<NewestVersion>, Unknown> {
        let admit = move |(last, ..): &MemberFinding<Option<NewestVersion>>| match last
            .as_ref()
            .map(|last| last.version.revision)
        {
            Some(answered) if answered < known => Err(Cause::Stale { answered, known }),
            Some(_) | None => Ok(()),
        };
        let own = key.clone();
        let read = self.look(("read", key.as_str()), (ReadSource::Leader, by), move |it, _| it.state.find(&own), admit);
        Ok(read.await?.0.inspect(|last| self.saw(last.version.revision)))
    }

    async fn send(
        &self,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        check_value(self, key, &write)?;
        let known = self.mark().seq();
        let sent = self.change(LogChange::Put(key.clone(), write), condition, by).await?;
        if let SendReply::Stored(revision) = sent {
            if revision <= known {
                self.went_back(known, revision);
            }
            self.saw(revision);
        }
        Ok(sent)
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        self.erase(LogChange::Purge(key.clone(), through)).await
    }

    async fn purge_all(&self, filter: &KeyFilter, through: u64) -> Result<(), Unknown> {
        self.erase(LogChange::PurgeAll(filter.clone(), through)).await.map(drop)
    }

    async fn raise_age(&self, ages: BucketAges) -> Result<(), Unknown> {
        let mut net = self.link.brokers.net();
        (0..net.health.len()).for_each(|member| net.replica(self.group, member).state.raise_age(ages));
        Ok(())
    }

    async fn index(&self, filter: &KeyFilter, by: Instant) -> Result<KeyIndex, Unknown> {
        let own = filter.clone();
        let index = self.info(filter.as_str(), by, move |it, clock| it.state.index(&own, clock)).await?;
        index.map_err(|cause| Unknown::settled("index", self.name(), cause))
    }

    async fn scan_keys(&self, filter: &KeyFilter, values: ScanValues, by: Instant) -> Result<SimScan, Unknown> {
        SimScan::open(self.clone(), filter.clone(), values, 0, by).boxed().await
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<SimScan, Unknown> {
        SimScan::open(self.clone(), KeyFilter::every(), ScanValues::With, after, by).boxed().await
    }

    async fn read_batch(&self, names: &[&str], by: Instant) -> Result<BatchRead, Unknown> {
        let (about, names) = (names.join(","), Vec::from_iter(names.iter().map(ToString::to_string)));
        let (copy, ..) = self
            .look(("copy", &about), (ReadSource::AnyReplica, by), move |it, _| it.state.copy(&names), |_| Ok(()))
            .await?;
        if let BatchRead::Whole(whole) = &copy {
            self.saw_all(&whole.entries);
        }
        Ok(copy)
    }

    async fn scan_all(&self, by: Instant) -> Result<FullScan, Unknown> {
        let all = |SimReplica { state, .. }: &SimReplica, _| -> Vec<_> {
            state.by_revision.values().map(|key| (key.clone(), state.records[key].clone())).collect()
        };
        let (entries, ..) = self.look(("drain", ""), (ReadSource::AnyReplica, by), all, |_| Ok(())).await?;
        let last = entries.last().map_or(0, |(_, version)| version.revision);
        self.saw(last);
        Ok(FullScan { entries, others: 0, last, after: self.stream_state(by).await? })
    }

    async fn stream_state(&self, by: Instant) -> Result<StreamState, Unknown> {
        self.info("", by, |it, clock| it.state.standing(clock)).await
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        let describe = |it: &SimReplica, clock| {
            let term = LeaderTerm { created: it.created, since: Some(it.term.to_string()), ..LeaderTerm::default() };
            TermState { term, stream: it.state.standing(clock) }
        };
        self.info("", by, describe).await
    }

    fn reads_by_sequence(&self) -> bool {
        true
    }

    async fn head(&self, by: Instant) -> Result<Option<StreamHead>, Unknown> {
        let resets = self.link.losses() + self.link.rollbacks.lock().count;
        let head =
            move |it: &SimReplica, clock| it.state.head(clock, StreamOrigin::new(it.created, it.leads_since, resets));
        self.info("", by, head).await.map(Some)
    }

    async fn tail(&self, filter: &KeyFilter, after: u64, most: usize, by: Instant) -> Result<StreamTail, Unknown> {
        let own = filter.clone();
        let tail = move |it: &SimReplica, _| it.state.tail(&own, after, most);
        let (tail, ..) = self.look(("tail", filter.as_str()), (ReadSource::AnyReplica, by), tail, |_| Ok(())).await?;
        self.saw_all(&tail.entries);
        Ok(tail)
    }

    async fn ask(&self, name: &str, message: Bytes, by: Instant) -> Result<Bytes, Unknown> {
        let (link, brokers, served) = (&self.link, self.link.brokers.clone(), (self.group, name.to_owned()));
        let (reply, mut pending) = link.request("ask").map_err(|cause| Unknown::settled("ask", name, cause))?;
        link.brokers.net().send(link.wire, move |net, from| {
            let process = net.served.get(&served).filter(|(wire, it)| !net.wires[*wire].is_down && !it.is_closed());
            let Some((wire, process)) = process.cloned() else {
                return reply.send(net, from, "no responders", Err(Cause::NoResponders));
            };
            let asked = IncomingRequest::new(message, move |answer| {
                let mut net = brokers.net();
                if !net.wires[wire].is_down {
                    net.send(wire, move |net, member| reply.send(net, member, "answer", Ok(answer)));
                }
            });
            if net.reaches(from, net.wires[wire].member) {
                net.deliver(wire, "asked".to_owned(), move || drop(process.send(asked)));
            }
        });
        let replied =
            pending.next(&link.env, by).await.map_err(|cause| Unknown::in_flight("ask", name, link.failed(cause)));
        replied?.map_err(|cause| Unknown::settled("ask", name, cause))
    }

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, IncomingRequest>, Unknown> {
        let (process, mut messages) = mpsc::unbounded_channel();
        self.link.brokers.net().served.insert((self.group, name.to_owned()), (self.link.wire, process));
        Ok(stream::poll_fn(move |context| messages.poll_recv(context)).boxed())
    }
}
