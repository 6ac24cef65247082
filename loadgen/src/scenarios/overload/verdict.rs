//! Judges what a run has seen, and chooses its exit status. No I/O.
//!
//! Uses the account of [`crate::scenarios::company`] for the turns. Tests: `overload/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use engine::env::Instant;
use nodeproto::fault::Kind;

use super::figures::{Figures, Messages, OVERLOAD, RECOVERED};
use crate::harness::run::DRAIN;
use crate::nodes::account::{Account, Check, Records, handle};
use crate::nodes::logs::Logs;
use crate::results::report::Fault;
use crate::support::exit::Exit;
use crate::support::units::count;

/// The highest request rate after the overload, as a multiple of the one before.
const RATE_MAX: f64 = 1.2;

/// How many of 100 scheduled messages the generator must send. With fewer, the run has not tried the overload.
const SENT_MIN: u64 = 90;

/// The owner and the fencing token of each lease.
pub(super) type Leases = BTreeMap<String, (String, u64)>;

/// Follows the fencing tokens of leases, in the order of time.
#[derive(Default)]
pub(super) struct Tokens {
    last: Leases,
    moves: usize,
    wrong: Vec<String>,
}

impl Tokens {
    pub(super) fn see(&mut self, lease: &str, owner: &str, token: u64) {
        let last = self.last.insert(lease.to_owned(), (owner.to_owned(), token));
        let Some((earlier, was)) = last.filter(|(earlier, was)| earlier != owner || *was != token) else { return };
        self.moves += 1;
        if token <= was {
            self.wrong.push(format!("{lease} has token {token} on {owner}, after {was} on {earlier}"));
        }
    }
}

/// What a run has seen so far.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) figures: Figures,
    /// What the current wait still misses.
    pub(super) waiting: Option<String>,
    pub(super) waits: usize,
    /// What was missing when a wait timed out.
    pub(super) overdue: Vec<String>,
    pub(super) killed: Option<Fault>,
    /// How many processes ended.
    pub(super) ends: usize,
    pub(super) wrong_ends: Vec<String>,
    /// The tokens in the generator's listings.
    pub(super) listed: Tokens,
    /// The tokens in the nodes' logs.
    pub(super) claimed: Tokens,
    /// At the start of the overload, and at the end. `None` if a listing is unknown.
    pub(super) leases: Option<(Leases, Leases)>,
    /// The dead letters.
    pub(super) dead: BTreeSet<usize>,
    /// Whether the inbox was empty at the end.
    pub(super) is_worked: bool,
    /// Whether all phases ran.
    pub(super) is_whole: bool,
}

/// The exit status for which a check asks. `None` if it is right.
pub(super) fn exit_of(check: &Check) -> Option<Exit> {
    (check.wrong > 0).then_some(match check.name {
        "request_rate" | "accepts" => Exit::Missed,
        "offered" => Exit::Unavailable,
        _ => Exit::Failed,
    })
}

/// The most serious status of the checks. `None` if all are right.
pub(super) fn exit(checks: &[Check]) -> Option<Exit> {
    checks.iter().filter_map(exit_of).min_by_key(|exit| *exit as u8)
}

impl Seen {
    pub(super) fn add_logs(&mut self, mut logs: Logs, phases: &[(&str, Instant, Instant)]) {
        logs.claims.sort_by_key(|claim| claim.at);
        logs.claims.iter().for_each(|claim| self.claimed.see(&handle(claim.seat), &claim.process, claim.token));
        let mut has_begun = false;
        for (phase, from, to) in phases.iter().filter(|(phase, ..)| *phase != DRAIN) {
            has_begun |= *phase == OVERLOAD;
            for (kind, _) in logs.faults.iter().filter(|(_, at)| (from..to).contains(&at)) {
                let raised = self.figures.faults_raised.entry((*phase).to_owned()).or_default();
                *raised.entry(kind.clone()).or_default() += 1;
                self.figures.fault_kinds.extend(has_begun.then(|| kind.clone()));
            }
        }
    }

    /// A run that ended early leaves out the checks that need its end.
    pub(super) fn judge(&self, account: &Account) -> Vec<Check> {
        let mut checks = account.judge(&Records { dead: self.dead.clone(), ..Records::default() });
        // While the inbox has messages, one without a turn may still wait. The check `waits` then fails.
        checks.retain(|check| matches!(check.name, "repeated" | "beside") || check.name == "lost" && self.is_worked);
        checks.extend([self.tokens(), self.retry_after(), self.no_quorum()]);
        if self.is_whole {
            checks.extend([self.offered(), self.leases(), self.request_rate(), self.accepts()]);
        }
        let waits = format!("{} waits for the fleet, {} timed out", self.waits, self.overdue.len());
        let ends = format!("{} processes ended, {} not as they should", self.ends, self.wrong_ends.len());
        checks.push(Check::of("waits", self.waits, self.overdue.clone(), waits));
        checks.push(Check::of("ends", self.ends, self.wrong_ends.clone(), ends));
        checks
    }

    fn tokens(&self) -> Check {
        let moves = self.claimed.moves;
        let mut cases = [&*self.claimed.wrong, &*self.listed.wrong].concat();
        let detail = format!("{} moves of seats, {} with a token that did not grow", count(moves as u64), cases.len());
        // The restart moves every seat. Logs without a move would also hide the faults.
        cases.extend((self.is_whole && moves == 0).then(|| "the nodes' logs show no move".to_owned()));
        Check::of("tokens", moves, cases, detail)
    }

    fn retry_after(&self) -> Check {
        let sum = |of: fn(&Messages) -> u64| self.figures.messages.values().map(of).sum::<u64>();
        let without = sum(|messages| messages.without_retry_after);
        let all = sum(|messages| messages.with_retry_after) + without;
        let detail = format!("{} replies 429 or 503, {} without Retry-After", count(all), count(without));
        Check { evidence: Some(all), ..Check::new("retry_after", without as usize, detail) }
    }

    fn no_quorum(&self) -> Check {
        let kinds: Vec<&str> = self.figures.fault_kinds.iter().map(String::as_str).collect();
        let named = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
        let is_wrong = kinds.contains(&Kind::NoQuorum.name());
        Check::new("no_quorum", is_wrong.into(), format!("faults from the overload on: {named}"))
    }

    fn offered(&self) -> Check {
        let Figures { scheduled, sustainable_per_second, probe_worked, .. } = self.figures;
        let Some(rate) = sustainable_per_second.filter(|_| probe_worked != Some(0)) else {
            return Check::new("offered", 1, "the sustainable rate is unknown: no message was worked".to_owned());
        };
        let of = self.figures.messages_of(OVERLOAD);
        let [sent, due, accepted, refused, unknown] =
            [of.sent(), scheduled, of.accepted, of.refused, of.unknown].map(count);
        let detail = format!(
            "{rate:.0}/s sustainable; the overload sent {sent} of {due}: {accepted} accepted, {refused} refused, {unknown} unknown"
        );
        Check::new("offered", (of.sent() * 100 < scheduled * SENT_MIN).into(), detail)
    }

    fn leases(&self) -> Check {
        let Some((before, after)) = &self.leases else {
            return Check::new("leases", 1, "the leases are unknown: a listing had no answer".to_owned());
        };
        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        let shown = |lease: Option<&(String, u64)>| {
            lease.map_or_else(|| "no holder".to_owned(), |(owner, token)| format!("token {token} on {owner}"))
        };
        let changed = |name: &&String| {
            let was = before.get(*name);
            let is = after.get(*name);
            (was != is).then(|| format!("{name} had {}, and has {}", shown(was), shown(is)))
        };
        let cases: Vec<String> = names.iter().filter_map(changed).collect();
        let [all, changed] = [names.len(), cases.len()].map(|number| count(number as u64));
        let detail = format!("{all} leases of seats and nodes, {changed} changed from the overload on");
        Check::of("leases", names.len(), cases, detail)
    }

    fn request_rate(&self) -> Check {
        let before = self.figures.requests_per_second_before.filter(|rate| *rate > 0.0);
        let Some((before, after)) = before.zip(self.figures.requests_per_second_after) else {
            return Check::new("request_rate", 1, "the brokers' request rate is unknown".to_owned());
        };
        let ratio = after / before;
        let detail = format!(
            "{before:.0} requests/s before the overload, {after:.0} after: {ratio:.2} times, and {RATE_MAX} is the limit"
        );
        Check::new("request_rate", (ratio > RATE_MAX).into(), detail)
    }

    /// A fleet that still refuses messages has a low request rate, too.
    fn accepts(&self) -> Check {
        let messages = self.figures.messages_of(RECOVERED);
        let accepted = messages.accepted;
        let all = messages.sent() + messages.unreachable;
        let detail = format!("{} of {} messages accepted after the recovery", count(accepted), count(all));
        Check { evidence: Some(all), ..Check::new("accepts", (all - accepted) as usize, detail) }
    }
}
