//! Counts, latencies and lateness of every operation.
//!
//! An operation has three states, and the types allow no other path: an [`Arrival`] was scheduled, a [`Started`] was sent, and
//! [`Started::finish`] records the outcome. A dropped `Arrival` counts as dropped; a dropped `Started` stays in flight. So these
//! sums always hold: `scheduled = started + dropped` and `started = ok + refused + unknown + errors + in flight`.
//!
//! Each operation has two latencies. The corrected latency counts from the intended start and so includes delays of the
//! generator. The service latency counts from the actual send, without the generator's stalls (see `crate::measure::stall`). Every
//! operation is recorded, without sampling.
//!
//! Operations with an intended start before [`Recorder::measure_from`] are warm-up. They are counted separately and have no
//! latency. So are those after an end of the measurement. Only the series has them too. A *step* is a second measurement, which
//! can be repeated.
//!
//! Each kind of operation has one mutex. An operation holds it for about 0.1 us in total. At 10,000 operations a second, that is
//! 0.1 % of the time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use engine::env::{Env, Instant};
use parking_lot::{Mutex, RwLock};

use crate::measure::due::DueTimeline;
use crate::measure::histogram::Samples;
pub use crate::measure::outcome::Outcome;
use crate::measure::stall::{StallWatch, Stalls};
use crate::measure::timeline::{Distribution, Interval, SeriesOp, TimeBlock, Timeline};

/// How many operations of one kind reached each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Their intended start has passed.
    pub scheduled: u64,
    /// They were sent.
    pub started: u64,
    /// They ended, by [`Outcome`].
    pub outcomes: [u64; 4],
}

impl Counts {
    /// How many ended in `outcome`.
    pub fn of(&self, outcome: Outcome) -> u64 {
        self.outcomes[outcome as usize]
    }

    /// How many ended.
    pub fn ended(&self) -> u64 {
        self.outcomes.iter().sum()
    }

    /// Scheduled operations that were not started. During a run, this includes operations that are about to start.
    pub fn dropped(&self) -> u64 {
        self.scheduled - self.started
    }

    fn add(&mut self, more: &Counts) {
        self.scheduled += more.scheduled;
        self.started += more.started;
        self.outcomes.iter_mut().zip(more.outcomes).for_each(|(sum, more)| *sum += more);
    }

    /// Started operations that have not ended.
    pub fn in_flight(&self) -> u64 {
        self.started - self.ended()
    }
}

/// Both latencies of operations with one kind and outcome.
#[derive(Clone, Debug, Default)]
pub struct Latency {
    /// From the intended start.
    pub corrected: Samples,
    /// From the actual send, without the generator's stalls.
    pub service: Samples,
}

/// All measurements of one kind of operation, without the warm-up.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// The counts.
    pub counts: Counts,
    /// Total broker requests of the ended operations.
    pub requests: u64,
    /// Actual minus intended start of every started operation.
    pub lateness: Samples,
    /// Ended operations that were in flight during a generator stall.
    pub spanned_stall: u64,
    /// When the first and the last unknown operation ended, since the origin.
    pub unknown_between: Option<(Duration, Duration)>,
    /// By outcome. Boxed and created on first use, because most operations have few outcomes.
    latency: [Option<Box<Latency>>; 4],
    /// The operation over time, from the first second on.
    pub(crate) series: Timeline<Interval, 3600>,
    /// The measured operations over time.
    pub(crate) blocks: Timeline<TimeBlock, 48>,
    /// The corrected latencies of ok answers, by the number of the phase in which the operation was due.
    pub(crate) phases: BTreeMap<usize, Distribution>,
}

impl Measured {
    /// The latencies of operations with one of these outcomes.
    pub fn latency(&self, outcomes: &[Outcome]) -> Latency {
        let mut sum = Latency::default();
        for outcome in outcomes {
            if let Some(latency) = &self.latency[*outcome as usize] {
                sum.corrected.add(&latency.corrected);
                sum.service.add(&latency.service);
            }
        }
        sum
    }

    /// Counts the end of an operation in a step.
    fn count(&mut self, outcome: Outcome, requests: u64, corrected: Duration, service: Duration) {
        self.counts.outcomes[outcome as usize] += 1;
        self.requests += requests;
        let latency = self.latency[outcome as usize].get_or_insert_default();
        latency.corrected.record(corrected);
        latency.service.record(service);
    }
}

/// One kind of operation at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Its name in reports.
    pub name: &'static str,
    /// The measured results.
    pub measured: Measured,
    /// The warm-up counts.
    pub warmup: Counts,
}

/// All operations of a run. Clones share them.
#[derive(Clone)]
pub struct Recorder {
    run: Arc<Run>,
    ops: BTreeMap<&'static str, Op>,
}

struct Run {
    origin: Instant,
    measured: RwLock<Window>,
    /// When each phase began.
    phases: RwLock<Vec<Instant>>,
    stalls: StallWatch,
}

/// The intended starts that are measured. Without `from`, none are yet. Without `until`, the measurement has no end.
#[derive(Clone, Copy, Default)]
struct Window {
    from: Option<Instant>,
    until: Option<Instant>,
}

/// A kind of operation. Cheap to clone and shared between tasks.
#[derive(Clone)]
pub struct Op(Arc<Kind>);

struct Kind {
    run: Arc<Run>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    measured: Measured,
    /// Apart from `measured`, so that a partial report does not copy it.
    by_due_time: DueTimeline,
    warmup: Counts,
    /// Operations due before this instant are warm-up, also if they began as measured.
    warmup_until: Option<Instant>,
    /// The total lateness and number of all started operations, including the warm-up.
    late: (Duration, u64),
    /// The intended starts that the current step measures, and its results.
    step: Option<(Range<Instant>, Box<Measured>)>,
}

impl State {
    /// The results of the step that began at `of`, if it is still the current one.
    fn step(&mut self, of: Option<Instant>) -> Option<&mut Measured> {
        self.step.as_mut().filter(|(due, _)| Some(due.start) == of).map(|(_, measured)| &mut **measured)
    }

    fn became_warmup(&self, intended: Instant) -> bool {
        self.warmup_until.is_some_and(|until| intended < until)
    }

    fn counts(&mut self, measured: bool) -> &mut Counts {
        if measured { &mut self.measured.counts } else { &mut self.warmup }
    }
}

impl Recorder {
    /// A recorder whose time axis begins at `origin`. Everything is warm-up until [`Recorder::measure_from`] is called.
    pub fn new(origin: Instant) -> Recorder {
        Recorder {
            run: Arc::new(Run {
                origin,
                measured: RwLock::default(),
                phases: RwLock::default(),
                stalls: StallWatch::new(origin),
            }),
            ops: BTreeMap::new(),
        }
    }

    /// Declares a kind of operation; the same name returns the same one. Names are in snake case. Variants of an operation have a
    /// second part after a slash, like `read/follower`. The report contains every declared kind, even if it never ran.
    pub fn declare(&mut self, name: &'static str) -> Op {
        let kind = || Op(Arc::new(Kind { run: self.run.clone(), state: Mutex::default() }));
        self.ops.entry(name).or_insert_with(kind).clone()
    }

    /// The operation with this name.
    ///
    /// # Panics
    /// When it was not declared.
    pub fn op(&self, name: &str) -> &Op {
        self.ops.get(name).unwrap_or_else(|| panic!("the operation {name} was not declared"))
    }

    /// The start of the time axis.
    pub fn origin(&self) -> Instant {
        self.run.origin
    }

    /// The start of the measurement; `None` before it is known.
    pub fn measured_from(&self) -> Option<Instant> {
        self.run.measured.read().from
    }

    /// Starts the measurement: operations intended for `at` or later are results. Only the first call has an effect.
    pub fn measure_from(&self, at: Instant) {
        self.run.measured.write().from.get_or_insert(at);
    }

    /// The end of the measurement, when it ends before the load.
    pub(crate) fn measured_until(&self) -> Option<Instant> {
        self.run.measured.read().until
    }

    /// Measures only the operations with these intended starts. Earlier results become warm-up.
    pub(crate) fn measure_only(&self, due: &Range<Instant>) {
        for op in self.ops.values() {
            let mut state = op.0.state.lock();
            let earlier = std::mem::take(&mut state.measured);
            state.warmup.add(&earlier.counts);
            state.warmup_until = Some(due.start);
            state.measured.series = earlier.series;
            state.by_due_time = DueTimeline::default();
        }
        // Last, so that no operation begins in the old results and ends in the new ones.
        *self.run.measured.write() = Window { from: Some(due.start), until: Some(due.end) };
    }

    /// Begins a step, which measures the operations with these intended starts. The results of the last step are dropped.
    pub(crate) fn begin_step(&self, due: &Range<Instant>) {
        self.ops.values().for_each(|op| op.0.state.lock().step = Some((due.clone(), Box::default())));
    }

    /// Ends the current step early. If the run measures only this step, the run's measurement ends too.
    pub(crate) fn end_step(&self, at: Instant) {
        for op in self.ops.values() {
            if let Some((due, _)) = &mut op.0.state.lock().step {
                due.end = due.end.min(at);
            }
        }
        let mut measured = self.run.measured.write();
        measured.until = measured.until.map(|until| until.min(at));
    }

    /// The results of the current step, by name. They have no warm-up.
    pub(crate) fn step(&self) -> Vec<Snapshot> {
        let of = |(name, op): (&&'static str, &Op)| {
            let measured = op.0.state.lock().step.as_ref().map(|(_, measured)| (**measured).clone());
            Snapshot { name, measured: measured.unwrap_or_default(), warmup: Counts::default() }
        };
        self.ops.iter().map(of).collect()
    }

    /// Begins the next phase.
    pub(crate) fn enter_phase(&self, at: Instant) {
        self.run.phases.write().push(at);
    }

    /// Watches for stalls of the generator until dropped. Run it beside the workload; without it, stalls stay undetected.
    pub fn watch_for_stalls(&self, env: Env) -> impl Future<Output = ()> + Send + use<> {
        let run = self.run.clone();
        async move { run.stalls.watch(&env).await }
    }

    /// The detected stalls.
    pub fn stalls(&self) -> Stalls {
        self.run.stalls.totals()
    }

    /// The measured counts of all kinds together. Cheap enough for a progress line.
    pub fn totals(&self) -> Counts {
        let mut sum = Counts::default();
        for op in self.ops.values() {
            sum.add(&op.counts());
        }
        sum
    }

    /// The counts of all kinds together, with the warm-up.
    pub(crate) fn all(&self) -> Counts {
        let mut sum = Counts::default();
        for op in self.ops.values() {
            let state = op.0.state.lock();
            sum.add(&state.measured.counts);
            sum.add(&state.warmup);
        }
        sum
    }

    /// The operations that ended in the second at `at`, by name.
    pub(crate) fn second(&self, at: Duration) -> Vec<(&'static str, SeriesOp)> {
        let of = |(name, op): (&&'static str, &Op)| Some((*name, op.0.state.lock().measured.series.get(at)?.op));
        self.ops.iter().filter_map(of).collect()
    }

    /// The total lateness and number of all operations since the origin.
    pub fn late(&self) -> (Duration, u64) {
        let each = self.ops.values().map(|op| op.0.state.lock().late);
        each.fold((Duration::ZERO, 0), |(late, count), (more, others)| (late + more, count + others))
    }

    /// A copy of the measured operations by their due time, by name. It is large, so take it after the run.
    pub(crate) fn by_due_time(&self) -> Vec<(&'static str, DueTimeline)> {
        self.ops.iter().map(|(name, op)| (*name, op.0.state.lock().by_due_time.clone())).collect()
    }

    /// A copy of all results, by name. It copies histograms, so use it for reports only.
    pub fn snapshot(&self) -> Vec<Snapshot> {
        let of = |(name, op): (&&'static str, &Op)| {
            let state = op.0.state.lock();
            Snapshot { name, measured: state.measured.clone(), warmup: state.warmup }
        };
        self.ops.iter().map(of).collect()
    }
}

impl Op {
    /// The measured counts.
    pub fn counts(&self) -> Counts {
        self.0.state.lock().measured.counts
    }

    /// The counts of the current step.
    pub(crate) fn step_counts(&self) -> Counts {
        self.0.state.lock().step.as_ref().map_or_else(Counts::default, |(_, measured)| measured.counts)
    }

    /// How many operations of the current step ended in `outcome`, with a corrected latency up to `limit` and above it.
    pub(crate) fn step_fast_and_slow(&self, outcome: Outcome, limit: Duration) -> [u64; 2] {
        let state = self.0.state.lock();
        let latency = state.step.as_ref().and_then(|(_, measured)| measured.latency[outcome as usize].as_ref());
        latency.map_or([0, 0], |latency| {
            let fast = latency.corrected.count_within(limit);
            [fast, latency.corrected.count() - fast]
        })
    }

    /// Records an operation whose `intended` start has passed.
    pub fn arrival(&self, intended: Instant) -> Arrival {
        let Window { from, until } = *self.0.run.measured.read();
        let measured = from.is_some_and(|from| intended >= from) && until.is_none_or(|until| intended < until);
        let mut state = self.0.state.lock();
        let measured = measured && !state.became_warmup(intended);
        state.counts(measured).scheduled += 1;
        if measured {
            state.by_due_time.at(intended.since(self.0.run.origin)).schedule();
        }
        let due = state.step.as_ref().map(|(due, _)| due).filter(|due| due.contains(&intended));
        let step = due.map(|due| due.start);
        if let Some(step) = state.step(step) {
            step.counts.scheduled += 1;
        }
        drop(state);
        Arrival { op: self.clone(), intended, measured, step }
    }
}

/// A scheduled operation. Dropping it counts it as dropped.
#[must_use = "an arrival that is not started counts as dropped"]
pub struct Arrival {
    op: Op,
    intended: Instant,
    measured: bool,
    /// The beginning of the step that measures it.
    step: Option<Instant>,
}

impl Arrival {
    /// Records that the operation is sent at `sent`.
    pub fn start(self, sent: Instant) -> Started {
        let Arrival { op, intended, measured, step } = self;
        let mut state = op.0.state.lock();
        let measured = measured && !state.became_warmup(intended);
        state.counts(measured).started += 1;
        state.late.0 += sent.since(intended);
        state.late.1 += 1;
        if measured {
            state.measured.lateness.record(sent.since(intended));
        }
        if let Some(step) = state.step(step) {
            step.counts.started += 1;
            step.lateness.record(sent.since(intended));
        }
        drop(state);
        Started { op, intended, sent, measured, step }
    }
}

/// A sent operation. Dropping it leaves it in flight.
#[must_use = "an operation that is not finished stays in flight"]
pub struct Started {
    op: Op,
    intended: Instant,
    sent: Instant,
    measured: bool,
    step: Option<Instant>,
}

impl Started {
    /// Records the end of the operation: its outcome, its time and its broker requests.
    pub fn finish(self, outcome: Outcome, done: Instant, requests: u64) {
        let run = &self.op.0.run;
        let at = done.since(run.origin);
        let corrected = done.since(self.intended);
        let stalled = run.stalls.within(self.sent, done);
        let phases_begun = run.phases.read().partition_point(|began| *began <= self.intended);
        let mut state = self.op.0.state.lock();
        let is_measured = self.measured && !state.became_warmup(self.intended);
        state.counts(is_measured).outcomes[outcome as usize] += 1;
        state.measured.series.at(at).record(outcome, corrected);
        if let Some(step) = state.step(self.step) {
            step.count(outcome, requests, corrected, done.since(self.sent).saturating_sub(stalled));
        }
        if !is_measured {
            return;
        }
        if outcome.is_definite() {
            state.by_due_time.at(self.intended.since(run.origin)).answer(corrected);
        }
        let measured = &mut state.measured;
        measured.requests += requests;
        measured.spanned_stall += u64::from(!stalled.is_zero());
        let latency = measured.latency[outcome as usize].get_or_insert_default();
        latency.corrected.record(corrected);
        latency.service.record(done.since(self.sent).saturating_sub(stalled));
        measured.blocks.at(at).record(requests, outcome, corrected);
        if let Some(phase) = phases_begun.checked_sub(1).filter(|_| outcome == Outcome::Ok) {
            measured.phases.entry(phase).or_default().record(corrected);
        }
        if outcome == Outcome::Unknown {
            let (first, last) = measured.unknown_between.unwrap_or((at, at));
            measured.unknown_between = Some((first.min(at), last.max(at)));
        }
    }
}

#[cfg(test)]
mod tests;
