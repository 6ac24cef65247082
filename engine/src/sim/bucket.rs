//! A bucket of the simulated brokers, as one process sees it. It judges replies as the store on NATS does.
//!
//! Uses `link`. Tests: as for [`super`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::api::ages::Ages;
use coordproto::api::verdict::StreamWatermark;
use coordproto::key::{Filter, Key};
use coordproto::listing::{FullScan, Head, Index, Origin, StreamState, Tail, Version};
use coordproto::record::token_base::{Term, TermState};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, BoxStream, StreamExt};
use jiff::Timestamp;
use tokio::sync::{Notify, mpsc};

use super::group::Replica;
use super::link::Reply;
use super::scan::Scan;
use super::{Change, Health, Link, Net, Trap};
use crate::broadcast::Carrier;
use crate::clocks::Reading;
use crate::election;
use crate::env::{Env, Instant};
use crate::store::memory::REQUEST_WITHIN;
use crate::store::{
    Asked, Bucket, BucketSpec, Condition, Copy, Last, Notes, OpenError, Sent, VALUE_BYTES_MAX, Values, Write,
    check_value,
};

/// A bucket of a [`Link`].
#[derive(Clone)]
pub struct SimBucket {
    pub(super) link: Link,
    pub(super) group: usize,
    name: Arc<str>,
    age: Option<Duration>,
    replicas: u8,
    notes: Arc<Notes>,
}

/// Who answers a read.
#[derive(Clone, Copy, PartialEq)]
enum By {
    Leader,
    AnyReplica,
}

/// What a member has found, its number, and the state of its replica.
type Found<T> = (T, usize, StreamState);

impl SimBucket {
    pub(super) async fn open(link: Link, spec: &BucketSpec) -> Result<SimBucket, OpenError> {
        spec.check()?;
        let (group, age, replicas) = {
            let mut net = link.brokers.net();
            let group = net.open(spec);
            let replicas = &mut net.groups[group].replicas;
            replicas.iter_mut().try_for_each(|replica| replica.state.adopt(spec))?;
            (group, replicas[0].state.age, replicas[0].state.replicas)
        };
        let notes = Arc::new(Notes::new(&link.env));
        let bucket = SimBucket { link, group, name: spec.name.as_str().into(), age, replicas, notes };
        bucket.standing(bucket.deadline()).await?;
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
                let _stored_or_not = self.send(&Key::barrier(), Write::Value(Bytes::new()), None, by).await;
            }
        }
        Cause::Stale { answered: self.mark().seq(), known }
    }

    fn saw_all(&self, entries: &[(Key, Version)]) {
        self.saw(entries.iter().map(|(_, version)| version.revision).max().unwrap_or(0));
    }

    fn look<T: Send + 'static>(
        &self,
        (op, about): (&'static str, &str),
        (from, by): (By, Instant),
        look: impl Fn(&Replica, Timestamp) -> T + Send + Sync + 'static,
        admit: impl Fn(&Found<T>) -> Result<(), Cause> + Send + 'static,
    ) -> BoxFuture<'_, Result<Found<T>, Unknown>> {
        let (group, about) = (self.group, format!("{} {about}", self.name));
        let serve = move |net: &mut Net, own, reply: &Reply<Found<T>>| {
            if net.is_away(group) {
                return;
            }
            let asked = match from {
                By::Leader => net.leaders(group, own),
                By::AnyReplica => (0..net.health.len()).filter(|member| net.health[*member] != Health::Dead).collect(),
            };
            let Some(member) = net.pick(&asked).filter(|member| net.reaches(own, *member)) else { return };
            let stale = if net.is_behind(group, member) { ", stale" } else { "" };
            if !stale.is_empty() {
                net.reach(if from == By::Leader { "stale_leader_read" } else { "stale_replica_read" });
            }
            let (clock, replica) = (net.clock(member), net.replica(group, member));
            let (found, stream) = (look(replica, clock), replica.state.standing(clock));
            reply.send(net, member, format_args!("at {}{stale}", stream.last_seq), (found, member, stream));
        };
        Box::pin(async move {
            let what = format!("{op} {about}");
            let stale = Arc::new(Notify::new());
            let on_stale = stale.clone();
            let admit = move |found: &Found<T>| admit(found).inspect_err(|_| on_stale.notify_one());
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
        look: impl Fn(&Replica, Timestamp) -> T + Send + Sync + 'static,
    ) -> Result<T, Unknown> {
        let (mark, asked) = (self.mark(), self.env().now());
        let admit = move |(.., stream): &Found<T>| { mark }.admit(Timestamp::UNIX_EPOCH, stream.last_seq);
        let (found, member, stream) = self.look(("info", about), (By::Leader, by), look, admit).await?;
        self.saw(stream.last_seq);
        self.notes.set_records(stream.records);
        self.notes.set_ages(self.link.brokers.net().groups[self.group].replicas[member].state.ages, stream.last_seq);
        if let Some(clocks) = self.link.clocks.get() {
            clocks.note(&format!("m{member}"), Reading::new(stream.clock, asked, self.env()));
        }
        Ok(found)
    }

    /// Sends a write once, and springs the trap that waits for it.
    fn change(
        &self,
        change: Change,
        condition: Option<Condition>,
        by: Instant,
    ) -> BoxFuture<'_, Result<Sent, Unknown>> {
        let (SimBucket { link, name, .. }, group) = (self, self.group);
        let (op, about, detail) = match &change {
            Change::Put(key, Write::Value(value)) => ("put", format!("{name} {key}"), value.len() as u64),
            Change::Put(key, Write::Removal) => ("remove", format!("{name} {key}"), 0),
            Change::Purge(key, through) => ("purge", format!("{name} {key}"), *through),
            Change::PurgeAll(filter, through) => ("purge", format!("{name} {filter}"), *through),
        };
        Box::pin(async move {
            let what = format!("{op} {about} {detail} over {:?}", condition.as_ref().map(|condition| condition.over));
            let (reply, mut pending) = link.request(&what).map_err(|cause| Unknown::settled(op, &*about, cause))?;
            let trap =
                link.brokers.net().traps.extract_if(.., |(at, _)| about.starts_with(&**at)).next().map(|it| it.1);
            trap.inspect(|trap| link.brokers.net().note(format_args!("fault: {trap:?}")));
            match trap {
                Some(Trap::Delay(time)) => link.stall(time, Duration::ZERO),
                Some(Trap::DelayReply(time)) => link.stall(Duration::ZERO, time),
                Some(Trap::Depose) => link.brokers.net().depose(name, false),
                _ => {}
            }
            if trap != Some(Trap::EndBefore) {
                link.brokers
                    .net()
                    .send(link.wire, move |net, from| net.propose(group, from, &change, condition.as_ref(), &reply));
            }
            match trap {
                Some(Trap::EndBefore | Trap::EndAfter) => link.end(),
                Some(Trap::LoseReply) => link.brokers.net().disconnect(link.wire),
                _ => {}
            }
            let replied =
                pending.next(&link.env, by).await.map_err(|cause| Unknown::in_flight(op, &*about, link.failed(cause)));
            replied?.map_err(|cause| Unknown::settled(op, about, cause))
        })
    }

    async fn erase(&self, change: Change) -> Result<u64, Unknown> {
        match self.change(change, None, self.env().now() + REQUEST_WITHIN).await? {
            Sent::Stored(count) => Ok(count),
            Sent::Refused(_) => unreachable!("a purge has no condition"),
        }
    }
}

impl Bucket for SimBucket {
    type KeyScan = Scan;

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

    fn notes(&self) -> &Notes {
        self.notes.set_restarts(self.link.rollbacks.lock().count);
        &self.notes
    }

    fn deadline(&self) -> Instant {
        election::deadline(self.env().now() + REQUEST_WITHIN)
    }

    async fn last(&self, key: &Key, known: u64, by: Instant) -> Result<Option<Last>, Unknown> {
        let admit = move |(last, ..): &Found<Option<Last>>| match last.as_ref().map(|last| last.version.revision) {
            Some(answered) if answered < known => Err(Cause::Stale { answered, known }),
            Some(_) | None => Ok(()),
        };
        let own = key.clone();
        let read = self.look(("read", key.as_str()), (By::Leader, by), move |it, _| it.state.find(&own), admit);
        Ok(read.await?.0.inspect(|last| self.saw(last.version.revision)))
    }

    async fn send(&self, key: &Key, write: Write, condition: Option<Condition>, by: Instant) -> Result<Sent, Error> {
        check_value(self, key, &write)?;
        let known = self.mark().seq();
        let sent = self.change(Change::Put(key.clone(), write), condition, by).await?;
        if let Sent::Stored(revision) = sent {
            if revision <= known {
                self.went_back(known, revision);
            }
            self.saw(revision);
        }
        Ok(sent)
    }

    async fn purge(&self, key: &Key, through: u64) -> Result<u64, Unknown> {
        self.erase(Change::Purge(key.clone(), through)).await
    }

    async fn purge_all(&self, filter: &Filter, through: u64) -> Result<(), Unknown> {
        self.erase(Change::PurgeAll(filter.clone(), through)).await.map(drop)
    }

    async fn raise_age(&self, ages: Ages) -> Result<(), Unknown> {
        let mut net = self.link.brokers.net();
        (0..net.health.len()).for_each(|member| net.replica(self.group, member).state.raise_age(ages));
        Ok(())
    }

    async fn index(&self, filter: &Filter, by: Instant) -> Result<Index, Unknown> {
        let own = filter.clone();
        let index = self.info(filter.as_str(), by, move |it, clock| it.state.index(&own, clock)).await?;
        index.map_err(|cause| Unknown::settled("index", self.name(), cause))
    }

    async fn pass(&self, filter: &Filter, values: Values, by: Instant) -> Result<Scan, Unknown> {
        Scan::open(self.clone(), filter.clone(), values, 0, by).boxed().await
    }

    async fn scan_after(&self, after: u64, by: Instant) -> Result<Scan, Unknown> {
        Scan::open(self.clone(), Filter::every(), Values::With, after, by).boxed().await
    }

    async fn copy(&self, names: &[&str], by: Instant) -> Result<Copy, Unknown> {
        let (about, names) = (names.join(","), Vec::from_iter(names.iter().map(ToString::to_string)));
        let (copy, ..) =
            self.look(("copy", &about), (By::AnyReplica, by), move |it, _| it.state.copy(&names), |_| Ok(())).await?;
        if let Copy::Whole(whole) = &copy {
            self.saw_all(&whole.entries);
        }
        Ok(copy)
    }

    async fn drain(&self, by: Instant) -> Result<FullScan, Unknown> {
        let all = |Replica { state, .. }: &Replica, _| -> Vec<_> {
            state.by_revision.values().map(|key| (key.clone(), state.records[key].clone())).collect()
        };
        let (entries, ..) = self.look(("drain", ""), (By::AnyReplica, by), all, |_| Ok(())).await?;
        let last = entries.last().map_or(0, |(_, version)| version.revision);
        self.saw(last);
        Ok(FullScan { entries, others: 0, last, after: self.standing(by).await? })
    }

    async fn standing(&self, by: Instant) -> Result<StreamState, Unknown> {
        self.info("", by, |it, clock| it.state.standing(clock)).await
    }

    async fn term(&self, by: Instant) -> Result<TermState, Unknown> {
        let describe = |it: &Replica, clock| {
            let term = Term { created: it.created, since: Some(it.term.to_string()), ..Term::default() };
            TermState { term, stream: it.state.standing(clock) }
        };
        self.info("", by, describe).await
    }

    fn reads_by_sequence(&self) -> bool {
        true
    }

    async fn head(&self, by: Instant) -> Result<Option<Head>, Unknown> {
        let resets = self.link.losses() + self.link.rollbacks.lock().count;
        let head = move |it: &Replica, clock| it.state.head(clock, Origin::new(it.created, it.leads_since, resets));
        self.info("", by, head).await.map(Some)
    }

    async fn tail(&self, filter: &Filter, after: u64, most: usize, by: Instant) -> Result<Tail, Unknown> {
        let own = filter.clone();
        let tail = move |it: &Replica, _| it.state.tail(&own, after, most);
        let (tail, ..) = self.look(("tail", filter.as_str()), (By::AnyReplica, by), tail, |_| Ok(())).await?;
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
            let asked = Asked::new(message, move |answer| {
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

    async fn serve(&self, name: &str) -> Result<BoxStream<'static, Asked>, Unknown> {
        let (process, mut messages) = mpsc::unbounded_channel();
        self.link.brokers.net().served.insert((self.group, name.to_owned()), (self.link.wire, process));
        Ok(stream::poll_fn(move |context| messages.poll_recv(context)).boxed())
    }
}
