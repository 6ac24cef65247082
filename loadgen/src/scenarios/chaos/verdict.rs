//! Gathers the evidence of a run, and answers every check.
//!
//! Uses [`super::checks`] and the accounts of [`crate::scenarios::company`]. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::sync::atomic::Ordering;
use std::{fs, io};

use coordproto::record::outcome::End;

use super::checks::{Evidence, probes, require_evidence};
use super::cluster::WATCHDOG;
use super::schedule::{Fault, Kind, MINUTE, Way};
use super::trial::{Failure, Stored, Trial};
use crate::nodes::account::{Check, Interruption, handle};
use crate::nodes::load::Clock;
use crate::nodes::logs::Logs;
use crate::support::units::plural;

impl Trial<'_> {
    /// The checks of a run whose nodes have ended. Without `stored`, the run ended early.
    pub(super) fn judge(&self, stored: Option<Stored>, failure: Option<&Failure>) -> io::Result<Vec<Check>> {
        let (chaos, clock, is_complete) = (self.chaos, Clock::of(&self.chaos.run), stored.is_some());
        let mut logs = Logs::read(self.dir, clock)?;
        let (mut account, mut calls, seen) = (chaos.load.account.lock(), chaos.load.calls.lock(), chaos.seen.lock());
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
        checks.extend(receipts.progress());
        checks.extend(self.progress(failure));
        match stored {
            Some(Stored { mut records, outcomes }) => {
                records.ended.extend(outcomes.iter().map(|(number, outcome)| (*number, clock.instant(outcome.at))));
                let done = outcomes.iter().filter(|(_, outcome)| outcome.end == End::Done);
                let done = done.map(|(number, _)| (*number, account.deliveries[*number].seat, records.ended[number]));
                checks.push(receipts.histories(done, &evidence.dropped_by_previous()));
                checks.push(receipts.charges(records.spent.as_mut()));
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
        checks.iter_mut().filter(|check| is_complete && self.has_cause(check.name)).for_each(require_evidence);
        if testbed::clock::library().is_none() && !chaos.args.faults.contains(&super::schedule::Kind::Clock) {
            checks.push(Check::of("clock", 0, Vec::new(), "libfaketime is not installed".to_owned()));
        }
        if chaos.args.previous.is_none() {
            checks.push(Check::of("upgrade", 0, Vec::new(), "no --previous program was given".to_owned()));
        }
        Ok(checks)
    }

    /// Whether the schedule must give a check some evidence.
    fn has_cause(&self, check: &str) -> bool {
        let has =
            |wanted: fn(&Fault) -> bool| self.chaos.schedule.iter().flat_map(|episode| &episode.faults).any(wanted);
        match check {
            "probes" => has(|fault| fault.length >= MINUTE),
            "company" => has(|fault| matches!(fault.kind, Kind::Activate | Kind::Upgrade)),
            "tokens" => has(|fault| fault.way == Way::Drained || fault.way == Way::Node && fault.kind != Kind::Freeze),
            _ => true,
        }
    }

    /// The checks that the fleet became whole, that each step succeeded, and that each process ended as it should.
    fn progress(&self, failure: Option<&Failure>) -> [Check; 3] {
        let (mut not_whole, mut failed) = (Vec::new(), Vec::new());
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
        let (clock, origin) = (Clock::of(&self.chaos.run), self.chaos.run.recorder.origin());
        let at = |ns: u64| clock.wall(origin + std::time::Duration::from_nanos(ns));
        let mut lines = Vec::new();
        for entry in &*self.chaos.timeline.lock() {
            lines.push(format!("{:.6} fault begins: {}\n", at(entry.start_ns), entry.describe()));
            lines.extend(entry.end_ns.map(|ns| format!("{:.6} fault ends: {}\n", at(ns), entry.describe())));
        }
        let account = self.chaos.load.account.lock();
        lines.extend(account.turns.iter().map(|turn| {
            let seat = turn.deliveries.first().map(|first| handle(account.deliveries[*first].seat)).unwrap_or_default();
            let (from, to) = (clock.wall(turn.from), clock.wall(turn.to));
            format!(
                "{from:.6} provider: process={} seat={seat} deliveries={:?} model={} calls_tools={} tokens={:?} until={to:.6}\n",
                turn.process, turn.deliveries, turn.model, turn.calls_tools, turn.tokens
            )
        }));
        lines.sort();
        fs::write(self.dir.join("history"), lines.concat())
    }
}
