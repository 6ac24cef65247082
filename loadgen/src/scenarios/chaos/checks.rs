//! The checks of holders, tokens, companies and probes. Each is a function of what the run has observed.
//!
//! [`crate::nodes::account`] and [`crate::nodes::calls`] have the checks of messages, tool calls and spend. Tests: `tests/checks.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::env::Instant;
use nodeproto::fault::Kind as Named;

use super::schedule::{Fault, Kind, MINUTE, Way};
use super::timeline::Entry;
use crate::measure::histogram::nanos;
use crate::nodes::account::{Account, Check, handle, seat_number};
use crate::nodes::load::Clock;
use crate::nodes::logs::{Claim, Logs};
use crate::nodes::tool::Entry as ToolCall;
use crate::support::units::{count, plural, time};

/// How much later than its cause a log line or a request may arrive.
const LAG: Duration = Duration::from_secs(2);

/// An epoch that the fleet has acknowledged.
pub(super) struct Activation {
    pub(super) epoch: u64,
    /// The number of its company. `None` for a reload or a restore, which change no company.
    pub(super) company: Option<u64>,
}

/// A fault in a reply of `/health`.
pub(super) struct Sighting {
    pub(super) at: Instant,
    pub(super) by: String,
    pub(super) kind: Named,
    pub(super) subject: String,
}

/// What the run saw through the API.
#[derive(Default)]
pub(super) struct Seen {
    /// In their order: one begins when the one before it has its reply.
    pub(super) activations: Vec<Activation>,
    pub(super) sightings: Vec<Sighting>,
    /// Each seat, token and node of a listing.
    pub(super) listed: BTreeSet<(usize, u64, String)>,
    /// The process of each client node that chose its own id.
    pub(super) process_of_id: BTreeMap<String, String>,
}

impl Seen {
    /// Whether a fault on these nodes ends a holder of one of the checked seats. A node may hold only busy seats, which the
    /// checks leave out.
    pub(super) fn must_move_a_seat(&self, fault: &Fault, nodes: &[String]) -> bool {
        let ends_a_process = fault.way == Way::Drained || fault.way == Way::Node && fault.kind != Kind::Freeze;
        ends_a_process && self.listed.iter().any(|(.., holder)| nodes.contains(holder))
    }
}

/// The model in the company with this number. So each call of the provider says which company it serves.
pub(super) fn model(company: u64) -> String {
    format!("company-{company}")
}

pub(super) struct Evidence<'a> {
    pub(super) account: &'a Account,
    pub(super) calls: &'a [ToolCall],
    pub(super) logs: &'a Logs,
    pub(super) seen: &'a Seen,
    pub(super) clock: Clock,
}

impl Evidence<'_> {
    fn claims(&self) -> BTreeMap<usize, Vec<&Claim>> {
        let mut seats = BTreeMap::<_, Vec<_>>::new();
        self.logs.claims.iter().for_each(|claim| seats.entry(claim.seat).or_default().push(claim));
        seats
    }

    /// Each tool call as the claim that it shows.
    fn fences(&self) -> impl Iterator<Item = Claim> {
        self.calls.iter().filter_map(|call| {
            let fence = call.fence.as_ref()?;
            let process = call.process.clone();
            let at = self.clock.instant(fence.at);
            Some(Claim { process, seat: seat_number(&fence.seat)?, token: fence.token, at })
        })
    }

    fn describe(&self, Claim { process, seat, token, at }: &Claim) -> String {
        format!("{process} claimed {} with token {token} at {:.3}", handle(*seat), self.clock.wall(*at))
    }

    /// No process calls the provider or a tool for a seat that another process has claimed since.
    pub(super) fn holder(&self) -> Check {
        let seats = self.claims();
        let of = |seat: usize| seats.get(&seat).into_iter().flatten().copied();
        let turns = self.account.turns.iter().filter_map(|turn| {
            let seat = self.account.deliveries[*turn.deliveries.first()?].seat;
            let own = of(seat).filter(|claim| claim.process == turn.process && claim.at < turn.from + LAG);
            let token = own.map(|claim| claim.token).max().unwrap_or_default();
            Some(("the provider", Claim { process: turn.process.clone(), seat, token, at: turn.from }))
        });
        let calls: Vec<(&str, Claim)> = turns.chain(self.fences().map(|fence| ("a tool", fence))).collect();
        let case = |(called, Claim { process, seat, token, at }): &(&str, Claim)| {
            let is_later = |claim: &&Claim| claim.process != *process && claim.token >= *token && claim.at + LAG < *at;
            let later = of(*seat).find(is_later).filter(|_| !self.account.was_frozen(process, *at))?;
            let at = self.clock.wall(*at);
            Some(format!("{process} called {called} with token {token} at {at:.3}, after {}", self.describe(later)))
        };
        let cases: Vec<String> = calls.iter().filter_map(case).collect();
        let evidence = if seats.is_empty() { 0 } else { calls.len() };
        let detail = format!(
            "{} calls of the provider and of tools, {} by an earlier holder",
            count(evidence as u64),
            cases.len()
        );
        Check::of("holder", evidence, cases, detail)
    }

    /// A seat's fencing token has one holder and only grows. So do the epochs of the company.
    pub(super) fn tokens(&self) -> Check {
        let mut cases = Vec::new();
        let mut moves = 0;
        for claims in self.claims().values() {
            moves += claims.len() - 1;
            // A frozen process logs its claim late.
            for claim in claims.iter().filter(|claim| !self.account.was_frozen(&claim.process, claim.at)) {
                let higher = claims.iter().find(|earlier| earlier.token > claim.token && earlier.at + LAG < claim.at);
                cases.extend(
                    higher.map(|earlier| format!("{}, after {}", self.describe(claim), self.describe(earlier))),
                );
            }
        }
        let mut holders = BTreeMap::<_, BTreeSet<&str>>::new();
        let fences = self.fences().collect::<Vec<_>>();
        for Claim { process, seat, token, .. } in self.logs.claims.iter().chain(&fences) {
            holders.entry((*seat, *token)).or_default().insert(process);
        }
        for (seat, token, node) in &self.seen.listed {
            let known = holders.entry((*seat, *token)).or_default();
            if !known.iter().any(|process| process.split('.').next() == Some(node)) {
                known.insert(self.seen.process_of_id.get(node).unwrap_or(node));
            }
        }
        let shared = holders.iter().filter(|(_, holders)| holders.len() > 1);
        cases.extend(
            shared.map(|((seat, token), holders)| format!("token {token} of {} has {holders:?}", handle(*seat))),
        );
        let back = self.seen.activations.windows(2).filter(|two| two[1].epoch <= two[0].epoch);
        cases.extend(back.map(|two| format!("epoch {} came after epoch {}", two[1].epoch, two[0].epoch)));
        let epochs = self.seen.activations.len();
        let detail = format!(
            "{} and {}, {} with a number that did not grow",
            plural(moves as u64, "move of a seat", "moves of seats"),
            plural(epochs as u64, "epoch", "epochs"),
            cases.len()
        );
        Check::of("tokens", moves + epochs.saturating_sub(1), cases, detail)
    }

    /// A turn with a message that was sent after its node applied a company never uses an earlier one.
    ///
    /// A turn keeps its company to its end, so the time of a call proves nothing. The time of its message does.
    pub(super) fn company(&self) -> Check {
        let known: BTreeMap<u64, u64> =
            self.seen.activations.iter().filter_map(|it| Some((it.epoch, it.company?))).collect();
        let mut evidence = 0;
        let mut cases = Vec::new();
        for turn in &self.account.turns {
            let Some(&newest) = turn.deliveries.iter().max() else { continue };
            let sent = self.account.deliveries[newest].sent;
            let own = self.logs.applied.iter().filter(|applied| applied.process == turn.process && applied.at < sent);
            let Some((epoch, company)) = own.filter_map(|applied| known.get_key_value(&applied.epoch)).max() else {
                continue;
            };
            // An activation without a reply may land after a later one, so only acknowledged companies count as replaced.
            let mut replaced = known.values().filter(|earlier| *earlier < company).peekable();
            evidence += usize::from(replaced.peek().is_some());
            if replaced.any(|earlier| model(*earlier) == turn.model) {
                let process = &turn.process;
                let delivery = self.account.describe(newest);
                let used = &turn.model;
                cases.push(format!(
                    "{process} worked {delivery} under {used}, after it applied {} at epoch {epoch}",
                    model(*company)
                ));
            }
        }
        let detail = format!(
            "{} calls of turns after an activation, {} under a replaced company",
            count(evidence as u64),
            cases.len()
        );
        Check::of("company", evidence, cases, detail)
    }
}

impl Sighting {
    /// Whether it names a fault of this kind on these nodes.
    pub(super) fn names(&self, kind: Kind, nodes: &[String]) -> bool {
        let is_subject = |node: &String| self.subject.split(|c: char| !c.is_alphanumeric()).any(|word| word == node);
        let is_involved = |node: &String| is_subject(node) || self.by == *node;
        match (kind, &self.kind) {
            (Kind::Kill | Kind::Freeze, Named::MemberUnreachable | Named::NodeSilent) => nodes.iter().any(is_subject),
            (Kind::Partition, Named::MemberUnreachable | Named::NodeSilent) => nodes.iter().any(is_subject),
            (Kind::Kill | Kind::Freeze, Named::BrokerDown) | (Kind::Disk, Named::Disk) => nodes.iter().any(is_involved),
            (Kind::Partial, Named::RouteMissing) => nodes.iter().all(is_involved),
            (Kind::Damage, Named::StoreDamaged) => nodes.contains(&self.by),
            (_, Named::MemberSlow) => kind.slows() && nodes.iter().any(is_subject),
            (Kind::Quorum, Named::NoQuorum) => true,
            (Kind::Clock, Named::ClockOffset) => nodes.iter().any(is_subject),
            _ => false,
        }
    }
}

/// Some node's `/health` named each fault that lasted a minute, while it lasted.
pub(super) fn probes(timeline: &[Entry]) -> Check {
    let is_long = |entry: &&Entry| entry.kind.lasts() && entry.lasted_ns().is_some_and(|ns| ns >= nanos(MINUTE));
    let long: Vec<&Entry> = timeline.iter().filter(is_long).collect();
    let case = |entry: &&Entry| format!("no probe named this fault at {}: {}", time(entry.start_ns), entry.describe());
    let cases: Vec<String> = long.iter().filter(|entry| entry.named_ns.is_none()).map(case).collect();
    let detail = format!(
        "{} lasted a minute, {} without a name in /health",
        plural(long.len() as u64, "fault", "faults"),
        cases.len()
    );
    Check::of("probes", long.len(), cases, detail)
}

/// Fails a check that saw nothing, although the schedule should have given it evidence.
pub(super) fn require_evidence(check: &mut Check) {
    if check.evidence == Some(0) && check.wrong == 0 {
        check.wrong = 1;
        check.cases.push("the check saw no evidence".to_owned());
    }
}
