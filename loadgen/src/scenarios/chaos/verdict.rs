//! Gathers the evidence of a run, and answers every check.
//!
//! Uses [`super::checks`] and the accounts of [`crate::scenarios::company`]. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};

use nodeproto::record::outcome;

use super::alarms::{self, AFTERMATH, Cause};
use super::busy;
use super::checks::{Evidence, Seen, probes, require_evidence};
use super::cluster::{End, WATCHDOG};
use super::schedule::{Fault, Kind, MINUTE};
use super::trial::{Failure, Stored, Trial};
use crate::harness::run::Run;
use crate::nodes::account::{Check, Interruption, handle};
use crate::nodes::load::Clock;
use crate::nodes::logs::{Alarm, Logs};
use crate::support::units::plural;

impl Trial<'_> {
    /// The checks of a run whose nodes have ended. Without `stored`, the run ended early.
    pub(super) fn judge(&self, stored: Option<Stored>, failure: Option<&Failure>) -> io::Result<Vec<Check>> {
        let chaos = self.chaos;
        let clock = Clock::of(&self.chaos.run);
        let is_complete = stored.is_some();
        let mut logs = Logs::read(self.dir, clock)?;
        let mut account = chaos.load.account.lock();
        let mut calls = chaos.load.calls.lock();
        let seen = chaos.seen.lock();
        calls.read()?;
        account.interruptions.append(&mut logs.interruptions);
        account.interruptions.extend(self.cluster.ends.lock().iter().map(|end| Interruption {
            process: Some(end.process.clone()),
            seat: None,
            from: end.between.0,
            to: end.between.1,
        }));
        let evidence = Evidence { account: &account, calls: calls.runs(), logs: &logs, seen: &seen, clock };
        let mut checks = vec![evidence.holder(), evidence.tokens(), evidence.company(), probes(&chaos.timeline.lock())];
        let receipts = self.receipts.lock();
        checks.push(receipts.leases());
        checks.push(receipts.shards());
        checks.extend(receipts.progress());
        checks.extend(self.progress(failure));
        let causes = self.causes(&logs.alarms);
        checks.push(alarms::check(&logs.alarms, &causes, self.cluster.ends.lock().len(), clock));
        let healthy_for = (is_complete && chaos.args.healthy).then_some(chaos.run.duration);
        checks.push(busy::check(&receipts.activities, healthy_for));
        checks.extend(chaos.args.patrol_rounds.map(|rounds| self.patrols(&logs, rounds)));
        match stored {
            Some(Stored { mut records, outcomes, program_spent }) => {
                records.ended.extend(outcomes.iter().map(|(number, outcome)| (*number, clock.instant(outcome.at))));
                let done = outcomes.iter().filter(|(_, outcome)| outcome.end == outcome::End::Done);
                let done = done.map(|(number, _)| (*number, account.deliveries[*number].seat, records.ended[number]));
                checks.push(receipts.histories(done));
                checks.push(receipts.charges(records.spent.as_mut()));
                checks.extend(program_spent.map(|spent| receipts.program_budget(spent)));
                checks.extend(account.judge(&records));
                checks.extend(calls.judge(&account, &outcomes));
            }
            None => {
                let detail = "the run ended early, so messages, tool calls and spend were not checked";
                checks.push(Check::of("records", 0, Vec::new(), detail.to_owned()));
            }
        }
        // Whether a fault meets a tool call is chance.
        checks.iter_mut().filter(|check| check.name == "hit").for_each(|check| check.wrong = 0);
        checks.iter_mut().filter(|check| is_complete && self.has_cause(check.name, &seen)).for_each(require_evidence);
        if testbed::clock::library().is_none() && !chaos.args.faults.contains(&super::schedule::Kind::Clock) {
            checks.push(Check::of("clock", 0, Vec::new(), "libfaketime is not installed".to_owned()));
        }
        if chaos.args.previous.is_none() {
            checks.push(Check::of("upgrade", 0, Vec::new(), "no --previous program was given".to_owned()));
        }
        Ok(checks)
    }

    /// All that can explain these alarms.
    fn causes(&self, alarms: &[Alarm]) -> Vec<Cause> {
        let Run { env, recorder, sampler, .. } = &*self.chaos.run;
        let now = env.now();
        let at = |ns: u64| recorder.origin() + Duration::from_nanos(ns);
        let timeline = self.chaos.timeline.lock();
        let mut causes = Vec::new();
        for entry in timeline.iter() {
            let episode = timeline.iter().filter(|other| other.episode == entry.episode);
            let ended = episode.filter_map(|other| other.end_ns).max();
            let whole = ended.zip(entry.recovery_ns).map_or(now, |(ended, recovery)| at(ended + recovery));
            let during = at(entry.start_ns)..whole + AFTERMATH;
            causes.push(Cause { kind: Some(entry.kind), nodes: entry.nodes.clone(), during });
        }
        // A warm-up excuses no alarm.
        let until_measured = recorder.measured_from().unwrap_or(now).since(recorder.origin());
        let bring_up = recorder.origin()..recorder.origin() + until_measured.saturating_sub(self.chaos.warmup);
        let mut other_times = vec![bring_up];
        other_times.extend(self.stopped_at.lock().map(|stopped| stopped..now));
        let unplanned = |end: &&End| end.wrong.is_some() || end.status.code() == Some(WATCHDOG);
        other_times
            .extend(self.cluster.ends.lock().iter().filter(unplanned).map(|end| end.between.0..end.between.1 + MINUTE));
        // Other programs that take half of the machine make a fleet slow.
        let half = 50.0 * std::thread::available_parallelism().map_or(1, usize::from) as f64;
        for alarm in alarms {
            let from = recorder.origin() + alarm.at.since(recorder.origin()).saturating_sub(AFTERMATH);
            if sampler.other_cpu_percent(from, alarm.at).is_some_and(|percent| percent >= half) {
                other_times.push(from..alarm.at + AFTERMATH);
            }
        }
        causes.extend(other_times.into_iter().map(|during| Cause { kind: None, nodes: Vec::new(), during }));
        causes
    }

    /// Each member has verified its store this often.
    fn patrols(&self, logs: &Logs, rounds: usize) -> Check {
        let done = |place| logs.patrols.get(&self.cluster.process(place)).copied().unwrap_or_default();
        let fewest = (0..self.cluster.member_count()).map(done).min().unwrap_or_default();
        let cases = Vec::from_iter((fewest < rounds).then(|| format!("a member made {fewest} of {rounds} rounds")));
        Check::of("patrol", fewest, cases, format!("each member verified its store at least {fewest} times"))
    }

    /// Whether the schedule must give a check some evidence.
    fn has_cause(&self, check: &str, seen: &Seen) -> bool {
        let faults = || self.chaos.schedule.iter().flat_map(|episode| &episode.faults);
        let has = |wanted: fn(&Fault) -> bool| faults().any(wanted);
        match check {
            "probes" => has(|fault| fault.length >= MINUTE),
            "shards" => self.has_program(),
            "busy" => self.chaos.args.healthy,
            "company" => has(|fault| matches!(fault.kind, Kind::Activate | Kind::Upgrade)),
            "tokens" => faults().any(|fault| {
                let names: Vec<String> = fault.members.iter().map(|place| self.cluster.name(*place)).collect();
                seen.must_move_a_seat(fault, &names)
            }),
            _ => true,
        }
    }

    /// The checks that the fleet became whole, that each step succeeded, and that each process ended as it should.
    fn progress(&self, failure: Option<&Failure>) -> [Check; 3] {
        let mut not_whole = Vec::new();
        let mut failed = Vec::new();
        match failure {
            Some(Failure::NotWhole(why)) => not_whole.push(why.clone()),
            Some(failure) => failed.push(failure.to_string()),
            None => {}
        }
        let [wholes, steps] = [&self.wholes, &self.steps].map(|count| count.load(Ordering::Relaxed));
        let whole =
            format!("the fleet became whole {}, and {} times not", plural(wholes, "time", "times"), not_whole.len());
        let done =
            format!("{} of an operator succeeded, {} did not", plural(steps - wholes, "step", "steps"), failed.len());
        let ends = self.cluster.ends.lock();
        let wrong: Vec<String> = ends.iter().filter_map(|end| end.wrong.clone()).collect();
        let stalled = ends.iter().filter(|end| end.status.code() == Some(WATCHDOG)).count();
        let processes = plural(ends.len() as u64, "process", "processes");
        let ended = format!("{processes} ended, {stalled} by their watchdog, {} with a wrong status", wrong.len());
        [
            Check::of("whole", wholes as usize, not_whole, whole),
            Check::of("steps", (steps - wholes) as usize, failed, done),
            Check::of("ends", ends.len(), wrong, ended),
        ]
    }

    /// Writes the faults and the provider's calls beside the nodes' logs, with the same clock.
    pub(super) fn write_evidence(&self) -> io::Result<()> {
        let clock = Clock::of(&self.chaos.run);
        let origin = self.chaos.run.recorder.origin();
        let at = |ns: u64| clock.wall(origin + Duration::from_nanos(ns));
        let mut lines = Vec::new();
        for entry in &*self.chaos.timeline.lock() {
            lines.push(format!("{:.6} fault begins: {}\n", at(entry.start_ns), entry.describe()));
            lines.extend(entry.end_ns.map(|ns| format!("{:.6} fault ends: {}\n", at(ns), entry.describe())));
        }
        let account = self.chaos.load.account.lock();
        lines.extend(account.turns.iter().map(|turn| {
            let seat = turn.deliveries.first().map(|first| handle(account.deliveries[*first].seat)).unwrap_or_default();
            let from = clock.wall(turn.from);
            let to = clock.wall(turn.to);
            format!(
                "{from:.6} provider: process={} seat={seat} deliveries={:?} model={} calls_tools={} tokens={:?} until={to:.6}\n",
                turn.process, turn.deliveries, turn.model, turn.calls_tools, turn.tokens
            )
        }));
        lines.sort();
        fs::write(self.dir.join("history"), lines.concat())
    }
}
