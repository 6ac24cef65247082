//! The shared state of all operations in a mix, and the requests that many of them make.

use std::collections::HashMap;
use std::fmt::Display;
use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use coordproto::answer::Error;
use coordproto::window::Windows;
use engine::coordination::{self, Coordination, CoordinationOptions};
use engine::env::Instant;
use engine::lease::Leases;
use engine::slots::buckets::Buckets;
use engine::slots::table;
use engine::store::Store;
use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::model::{Models, Monotonic, Verdict, Violation, single_winner};
use super::records::Numbered;
use crate::harness::run::Run;
use crate::measure::recorder::Outcome;
use crate::scenarios::fleet;

pub(super) type Table<S, R> = table::Table<Buckets<S>, R>;
pub(super) type Change<R> = table::ChangeAnswer<R>;

/// A node with every record family, over one connection.
pub(crate) struct Node<S: Store> {
    pub(super) id: String,
    /// The owner of the node's duties.
    pub(super) owner: String,
    pub(super) leases: Leases<S>,
    slots: Coordination<Buckets<S>>,
    /// The epoch of the configuration that it has applied.
    pub(super) applied: AtomicU64,
    /// The pauses that its watch has delivered, by handle; `None` before the first snapshot.
    pub(super) heard: Mutex<Option<HashMap<String, u64>>>,
}

impl<S: Store> Node<S> {
    pub(crate) async fn open(
        run: &Run,
        id: String,
        store: &S,
        leases: Leases<S>,
    ) -> Result<Node<S>, coordination::Error> {
        let node = Some(id.clone());
        let prefix = run.prefix.clone();
        let lease_ttl = leases.lease_ttl();
        let options = CoordinationOptions { node, prefix, replicas: run.replicas, lease_ttl };
        let slots = Box::pin(Coordination::open(run.env.clone(), store, options)).await?;
        let owner = format!("{id}:{:016x}", run.env.random());
        Ok(Node { id, owner, leases, slots, applied: AtomicU64::new(0), heard: Mutex::default() })
    }
}

impl<S: Store> Deref for Node<S> {
    type Target = Coordination<Buckets<S>>;

    fn deref(&self) -> &Self::Target {
        &self.slots
    }
}

pub(super) struct Context<S: Store> {
    pub(super) run: Arc<Run>,
    /// Shared by all groups of the company, as the records are.
    pub(super) models: Arc<Models>,
    /// The context of the nodes that hold seats, with the model of the leases.
    pub(super) fleet: fleet::Context,
    pub(super) nodes: Vec<Node<S>>,
    pub(super) seats: usize,
    /// The same moment on both clocks.
    pub(super) began: (Instant, Timestamp),
    /// The budget windows of the run's start, so that a run past midnight counts in one day.
    pub(super) windows: Windows,
    /// The records that one operation at a time may change; `None` while one does.
    pub(super) records: Arc<Mutex<HashMap<String, Option<Monotonic>>>>,
}

impl<S: Store> Context<S> {
    pub(super) fn now(&self) -> Instant {
        self.run.env.now()
    }

    /// The wall clock, derived from the monotonic clock, so that a clock change during the run moves no window.
    pub(super) fn wall(&self) -> Timestamp {
        let (mono, wall) = self.began;
        let since = SignedDuration::try_from(self.now().since(mono)).unwrap_or(SignedDuration::MAX);
        wall.saturating_add(since).unwrap_or(Timestamp::MAX)
    }

    /// The handle of one of the seats.
    pub(super) fn handle(&self, seat: usize) -> String {
        fleet::handle(self.fleet.first_seat() + seat)
    }

    /// The node for a number, in rotation.
    pub(super) fn node(&self, number: u64) -> &Node<S> {
        &self.nodes[(number % self.nodes.len() as u64) as usize]
    }

    /// Counts a violation as an anomaly, and logs its subject.
    pub(super) fn judge(&self, verdict: Verdict, about: impl Display) {
        if let Err(violation) = verdict {
            tracing::error!(?violation, %about, "mix_answer_wrong");
            *violation.counter(&mut self.run.found.lock()) += 1;
        }
    }

    /// Makes competing requests at once. At most one may win, and one must win if all have an answer.
    pub(super) async fn compete<T, E: Clone + Into<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        (op, about): (&str, &str),
        due: Instant,
        won: impl Fn(&T) -> bool + Copy,
        requests: impl IntoIterator<Item = F>,
    ) -> Vec<Result<T, E>> {
        let answers = join_all(requests.into_iter().map(|request| self.run.ask(op, due, won, request))).await;
        let observed: Vec<_> = answers.iter().map(|answer| Outcome::of(answer, won)).collect();
        self.judge(single_winner(&observed, false), format_args!("{op} of {about}"));
        answers
    }

    /// Takes a record's model, unless another operation has it. So each record has one writer at a time.
    pub(super) fn take(&self, name: &str) -> Option<Monotonic> {
        self.records.lock().entry(name.to_owned()).or_insert_with(|| Some(Monotonic::new(name))).take()
    }

    /// Returns a record's model. An operation keeps the model when the record's state can no longer be known: an unknown create
    /// may still be applied at any time.
    pub(super) fn give_back(&self, record: Monotonic) {
        self.records.lock().insert(record.name.clone(), Some(record));
    }

    /// The number of the next write of a record, which a listing may contain from now on.
    pub(super) fn next<R: Numbered>(&self, record: &mut Monotonic) -> R {
        let number = record.next();
        self.models.members.lock().sending(R::FAMILY, &record.name, number);
        R::with(&record.name, number)
    }

    /// Creates a record, or changes it at this revision, and checks the answer. Returns `false` when it is unknown.
    pub(super) async fn write<R: Numbered>(
        &self,
        op: &str,
        table: &Table<S, R>,
        (record, over): (&mut Monotonic, u64),
        due: Instant,
    ) -> bool {
        let next: R = self.next(record);
        let Ok(change) = self.run.ask(op, due, applied, table.upsert(&next, over)).await else { return false };
        let verdict = match change {
            Change::Applied(revision) if record.stands.1 == over => self.stored::<R>(record, next.number(), revision),
            Change::Applied(_) => Err(Violation::WinnersDoubled),
            Change::Conflict(row) => record.refused(next.number(), over, R::stands(&row)),
            Change::Absent => Err(Violation::Record),
        };
        self.judge(verdict, &record.name);
        true
    }

    /// Records an acknowledged write. Listings must contain the record from now on.
    pub(super) fn stored<R: Numbered>(&self, record: &mut Monotonic, number: u64, revision: u64) -> Verdict {
        self.models.members.lock().stands(R::FAMILY, &record.name, self.now());
        record.stored(number, revision)
    }

    /// Writes the next number of a record that one operation at a time may change.
    pub(super) async fn raise<R: Numbered>(&self, op: &str, table: &Table<S, R>, name: &str, due: Instant) {
        let Some(mut record) = self.take(name) else { return self.skip(op, due) };
        let over = record.stands.1;
        self.write(op, table, (&mut record, over), due).await;
        self.give_back(record);
    }

    /// Records an operation that another one prevents.
    pub(super) fn skip(&self, op: &str, due: Instant) {
        drop(self.run.recorder.op(op).arrival(due));
    }

    /// Writes the next number of a record without a condition. Returns `false` when the answer is unknown.
    pub(super) async fn put<R: Numbered>(
        &self,
        op: &str,
        table: &Table<S, R>,
        record: &mut Monotonic,
        due: Instant,
    ) -> bool {
        let next: R = self.next(record);
        if self.run.ask(op, due, |()| true, table.put(&next)).await.is_err() {
            return false;
        }
        // The answer has no revision, so the number takes its place.
        self.judge(self.stored::<R>(record, next.number(), next.number()), &record.name);
        true
    }

    pub(super) async fn read<R: Numbered>(&self, op: &str, table: &Table<S, R>, record: &mut Monotonic, due: Instant) {
        let wanted = R::with(&record.name, 1);
        if let Ok(row) = self.run.ask(op, due, Option::is_some, table.get(wanted.name())).await {
            self.judge(record.told(row.as_ref().map_or((0, 0), R::stands)), &record.name);
        }
    }

    /// Lists a family and checks which records it has.
    pub(super) async fn list<R: Numbered>(&self, op: &str, table: &Table<S, R>, due: Instant) {
        let began = self.now();
        if let Ok(rows) = self.run.ask(op, due, |_| true, table.list()).await {
            self.listed(op, began, rows.iter().map(|row| &row.record));
        }
    }

    /// Checks a listing that began at `began`.
    pub(super) fn listed<'a, R: Numbered>(&self, op: &str, began: Instant, rows: impl Iterator<Item = &'a R>) {
        let rows: Vec<_> = rows.map(|record| (record.short_name(), record.number())).collect();
        self.judge(self.models.members.lock().listed(R::FAMILY, (began, self.now()), &rows), op);
    }
}

pub(super) fn applied<R>(change: &Change<R>) -> bool {
    matches!(change, Change::Applied(_))
}
