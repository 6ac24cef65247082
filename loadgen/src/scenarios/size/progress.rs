//! Decides when a step has measured enough, and how clear its verdict is.
//!
//! Uses one [`Tail`] for each level on a percentile. Tests: `tests.rs` and `tests/seeded.rs`.

use std::time::Duration;

use super::noise::Noise;
use super::result::{Step, StepVerdict};
use super::step;
use super::tail::Tail;
use super::uncertainty::Evidence;
use crate::measure::recorder::Recorder;
use crate::results::report::Measurements;
use crate::results::slo::Slo;

/// What ends a step before its time limit, apart from a clear verdict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A margin does, because a proof follows.
    Explore,
    /// The size can no longer clearly hold.
    Prove,
    /// Nothing was slow, and the remaining time has too few bursts for a clear verdict.
    Answer,
    /// The size holds after the shortest step. To stop at any later moment at which it holds would favour a yes.
    Check,
}

#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub(super) purpose: Purpose,
    /// The shortest step with a clear miss, and the shortest other one.
    pub(super) min_miss: Duration,
    pub(super) min_length: Duration,
    /// How many seats a node renews together.
    pub(super) burst: usize,
}

pub(super) struct Progress<'a> {
    slos: &'a [Slo],
    /// In the order of `slos`.
    tails: Vec<Option<Tail>>,
    plan: Plan,
    time_limit: Duration,
    /// Whether a level was missed after the shortest step.
    has_missed: bool,
}

impl<'a> Progress<'a> {
    pub(super) fn new(slos: &'a [Slo], plan: Plan, time_limit: Duration) -> Self {
        let tail = |slo: &Slo| {
            Some(Tail::new(slo.percentile()?, if slo.operation == "renew" { plan.burst as u64 } else { 1 }))
        };
        Progress { slos, tails: slos.iter().map(tail).collect(), plan, time_limit, has_missed: false }
    }

    fn tails(&self) -> impl Iterator<Item = &Tail> {
        self.tails.iter().flatten()
    }

    /// Counts the answers of another second. Returns whether some were slow.
    pub(super) fn update(&mut self, recorder: &Recorder) -> bool {
        let mut is_slow = false;
        for (slo, tail) in self.slos.iter().zip(&mut self.tails) {
            let Some(tail) = tail else { continue };
            let [counted, slow] = slo.counted_and_slow(recorder, 1.0);
            is_slow |= tail.update(counted, slow);
        }
        is_slow
    }

    pub(super) fn is_over(&mut self, recorder: &Recorder, elapsed: Duration) -> bool {
        self.has_missed |= elapsed >= self.plan.min_length && self.tails().any(Tail::misses);
        let done = elapsed.div_duration_f64(self.time_limit);
        let cannot_hold = |tail: &Tail| tail.times_needed() * done > 1.0;
        let is_enough = || match self.plan.purpose {
            _ if self.tails().all(Tail::clearly_holds) => true,
            Purpose::Explore => !self.slos.iter().any(|slo| slo.lacks_margin(recorder, done)),
            Purpose::Check => !self.has_missed,
            Purpose::Prove => self.tails().any(cannot_hold),
            Purpose::Answer => self.tails().any(cannot_hold) && !self.tails().any(Tail::is_close),
        };
        let misses = elapsed >= self.plan.min_miss && self.tails().any(Tail::clearly_misses);
        (misses || elapsed >= self.plan.min_length && is_enough())
            && (self.plan.purpose == Purpose::Check || self.has_all_figures(recorder))
    }

    /// A level on a rare operation needs more time for its percentile.
    fn has_all_figures(&self, recorder: &Recorder) -> bool {
        let recorded = recorder.step();
        let measurements = Measurements::of(&recorded);
        self.slos.iter().all(|slo| slo.judge_recorded(&measurements, &recorded).measured.is_some())
    }

    pub(super) fn evidence(&self, step: &Step, noise: Noise, renew_unanswered: u64) -> Evidence {
        let missed = || step.slos.iter().zip(&self.tails).filter(|(slo, _)| !slo.met).map(|(_, tail)| tail.as_ref());
        let is_clear = match step.verdict {
            StepVerdict::Holds => self.tails().all(Tail::clearly_holds),
            StepVerdict::TooSlow => {
                step::is_overloaded(step) || missed().any(|tail| tail.is_none_or(Tail::clearly_misses))
            }
            StepVerdict::Wrong => true,
            StepVerdict::Disturbed | StepVerdict::Unmeasured => false,
        };
        let misses_repeatedly = missed().any(|tail| tail.is_none_or(Tail::misses_repeatedly));
        let times =
            self.tails().map(Tail::times_needed).reduce(f64::max).filter(|_| step.verdict == StepVerdict::Holds);
        // A tenth more, because a short step shows the rate of bursts only roughly.
        let minutes_needed =
            times.map(|times| (times * 1.1 * (step.end_ns - step.start_ns) as f64 / 60e9).ceil() as u64);
        Evidence {
            is_clear,
            minutes_needed,
            is_close: self.tails().any(Tail::is_close),
            misses_repeatedly,
            noise,
            renew_unanswered,
        }
    }
}
