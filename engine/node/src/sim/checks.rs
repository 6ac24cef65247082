//! The promises, checked against the brokers' commits and what the provider and the tool have seen.
//!
//! The first word of a failure names its check. Tests: `batch`, and the planted bugs of `.ci/planted`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use coordproto::key::Key;
use coordproto::record::budget::BudgetRecord;
use coordproto::record::lease::{BoundPresence, LeaseRecord};
use coordproto::record::ledger::LedgerRecord;
use crewlet_agents::seats::Seat;
use crewlet_state::seal::Keyring;
use engine::lease::LeaseState;
use engine::sim::{CommittedChange, LogChange, SimBrokers};
use engine::store::WriteContent;
use engine::store::sealing::{self, Sealer};
use nodeproto::record::chain::MessageId;
use nodeproto::record::history::{EXCHANGES_MAX, Exchange, History};

use super::outside::{ROUND, conversation, ids};
use super::process::Process;
use super::world::NODES;

/// Marks a failed check in the trace.
pub(super) const WRONG: &str = " WRONG ";

pub(super) struct Checks {
    brokers: SimBrokers,
    keyring: Keyring,
    /// What the running rounds of one seat can cost.
    in_flight: u64,
    has_passed: bool,
    pub(super) seen: Seen,
}

#[derive(Default)]
pub(super) struct Seen {
    pub(super) seats: BTreeMap<String, OfSeat>,
    /// The ids of the messages that were accepted, stored or are owed as answers, and of those with an outcome or a dead letter.
    pub(super) accepted: BTreeSet<String>,
    pub(super) ended: BTreeSet<String>,
    done: BTreeSet<String>,
    /// The record of each node's presence, and when that ends.
    presences: BTreeMap<String, (LeaseRecord, Duration)>,
    /// The accepted messages that cause an ask, with their seats.
    pub(super) asking: BTreeSet<(usize, String)>,
    histories: BTreeMap<Key, History>,
    /// Those that a history has, or has dropped for its limit.
    remembered: BTreeSet<String>,
    pub(super) calls: BTreeSet<String>,
    /// The epoch of the last confirmed activation, and the one that each node has applied.
    pub(super) activated: u64,
    pub(super) applied: [u64; NODES],
    /// When a node saw the leader's clock jump ahead, and how far. Its own suspension looks the same.
    pub(super) jumps: Vec<(Duration, Duration)>,
    /// The month's spend of each scope.
    spent: BTreeMap<String, u64>,
    pub(super) cap: Option<super::cap::Cap>,
    /// By process and seat.
    bills: BTreeMap<(String, String), Bill>,
}

#[derive(Default)]
pub(super) struct OfSeat {
    /// The owner in its lease's record, and when that ends.
    lease: Option<(String, Duration)>,
    under: Option<BoundPresence>,
    /// The ids of its senders' messages, in the order of their commits.
    stored: Vec<String>,
    token: u64,
    /// How many tenures it has had.
    tenures: u32,
    pub(super) is_paused: bool,
    /// Under a confirmed pause: how many turns may still send their first request.
    pub(super) turns_left: Option<u32>,
    pub(super) is_braked: bool,
}

#[derive(Default)]
struct Bill {
    tokens: u64,
    /// What the process may have left uncharged, if it has ended.
    unsure: u64,
}

impl Checks {
    pub(super) fn new(brokers: &SimBrokers, keyring: Keyring, lanes: u32) -> Checks {
        Checks {
            brokers: brokers.clone(),
            keyring,
            in_flight: ROUND * u64::from(lanes),
            has_passed: true,
            seen: Seen::default(),
        }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.has_passed
    }

    pub(super) fn expect(&mut self, holds: bool, failure: fmt::Arguments<'_>) {
        if !holds {
            self.has_passed = false;
            self.brokers.net().note(format_args!("{WRONG}{failure}"));
        }
    }

    pub(super) fn seat(&mut self, handle: &str) -> &mut OfSeat {
        self.seen.seats.entry(handle.to_owned()).or_default()
    }

    pub(super) fn committed(&mut self, CommittedChange { bucket, change, revision, proposed }: CommittedChange) {
        let LogChange::Put(key, write) = change else { return };
        let value = if let WriteContent::Value(value) = &write { Some(&value[..]) } else { None };
        let names = if key == Key::barrier() { Vec::new() } else { Vec::from_iter(key.segments()) };
        match (&bucket["crewlet_".len()..], &names[..], value) {
            ("leases", [class, seat], value) if class == "seat" => {
                let record = value.map(|value| LeaseRecord::decode(value, revision).unwrap());
                let under = record.as_ref().and_then(|record| record.under.as_deref().cloned());
                if under.is_some() {
                    self.brokers.net().reach("bound_seat");
                }
                self.seat(seat).under = under;
                self.seat(seat).lease =
                    record.and_then(|record| Some((record.owner.clone()?, proposed + record.ttl())));
            }
            ("leases", [class, node], Some(value)) if class == "node" => {
                let record = LeaseRecord::decode(value, revision).unwrap();
                self.seen.presences.insert(node.clone(), (record.clone(), proposed + record.ttl()));
            }
            ("positions", [class, seat], value) if class == "seat_pause" => {
                self.seat(seat).is_paused = value.is_some();
                self.seat(seat).turns_left.take_if(|_| value.is_none());
            }
            ("histories", [_] | [_, _, _], Some(value)) => {
                let open = |sealed| Sealer::open(&self.keyring, &format!("record:histories:{key}:"), sealed).unwrap();
                let opened = sealing::split(value).1.map(open);
                self.history(key, serde_json::from_slice(opened.as_deref().unwrap_or(value)).unwrap());
            }
            ("ledger", [pair], Some(value)) => {
                let (_, id) = pair.split_once('|').unwrap();
                self.outcome(id, &LedgerRecord::decode(sealing::split(value).0).unwrap().detail);
            }
            ("inbox", [class, seat, id], Some(_)) if class == "wait" => {
                self.seat(seat).stored.extend(MessageId::parse(id).is_none().then(|| id.clone()));
                let answer = MessageId::parse(id).map(|ask| ask.answer().to_string());
                self.seen.accepted.extend([id.clone()].into_iter().chain(answer));
            }
            ("inbox", [class, seat, id], Some(_)) if class == "dead" => {
                // No turn fails by itself here, so only the end of two holders explains it.
                let is_explained = self.seat(seat).tenures > 2;
                self.expect(is_explained, format_args!("outcomes: {id} is a dead letter"));
                self.seen.ended.insert(id.clone());
            }
            ("budgets", [scope], Some(value)) => {
                let record = BudgetRecord::decode(value).unwrap();
                if scope == "org" {
                    self.cap_counted(&record);
                }
                let spent = record.slots.month.spent;
                let before = self.seen.spent.insert(scope.clone(), spent).unwrap_or(0);
                let billed: u64 = self.bills(scope).map(|(_, bill)| bill.tokens).sum();
                // A reservation without a settlement is spent, and has no bill.
                let billed = if self.seen.cap.is_some() { u64::MAX } else { billed };
                let failure = format_args!("spend: {scope} went from {before} to {spent}, of {billed} billed");
                self.expect((before..=billed).contains(&spent), failure);
            }
            _ => {}
        }
    }

    fn history(&mut self, key: Key, new: History) {
        let (seat, said) = (new.handle.clone(), |all: &[Exchange]| -> Vec<String> {
            all.iter().flat_map(|exchange| ids(&exchange.asked)).map(str::to_owned).collect()
        });
        let (now, token) = (said(&new.exchanges), new.token);
        let old = self.seen.histories.insert(key, new).unwrap_or_default();
        self.expect(token >= old.token, format_args!("late: token {token} wrote {seat}'s history after {}", old.token));
        for id in said(&old.exchanges[usize::from(old.exchanges.len() == EXCHANGES_MAX)..]) {
            let times = now.iter().filter(|other| **other == id).count();
            self.seen.remembered.remove(&id);
            // The ledger fails open, so a turn without tools may run again.
            let is_right = times == 1 || times > 1 && id.starts_with('p') || !self.seen.done.contains(&id);
            self.expect(is_right, format_args!("history: {seat} has the finished {id} {times} times"));
        }
        self.seen.remembered.extend(now);
    }

    fn outcome(&mut self, id: &str, end: &str) {
        let is_first = self.seen.done.insert(id.to_owned());
        self.expect(is_first && end == "done", format_args!("outcomes: {id} is {end}, for the first time: {is_first}"));
        self.seen.ended.insert(id.to_owned());
    }

    pub(super) fn claimed(&mut self, seat: &Seat) {
        let (handle, token) = (seat.handle(), seat.token());
        let before = std::mem::replace(&mut self.seat(handle).token, token);
        self.seat(handle).tenures += 1;
        self.expect(token > before, format_args!("tokens: {handle} got {token} after {before}"));
    }

    /// A process may rely on a seat only while the committed record gives it that seat. So no seat has two holders.
    pub(super) fn holders(&mut self, process: &Process) {
        let (_inside, now, mut seats) =
            (process.life.runtime.enter(), self.brokers.net().now(), process.seats.borrow_mut());
        seats.retain(|(seat, _)| !seat.is_fenced());
        for (seat, lease) in &*seats {
            let left = match lease.state(&process.env) {
                // The monotonic clock may have missed a suspension.
                LeaseState::Valid { .. } if process.woke.get().is_some_and(|(_, at)| lease.confirmed() <= at) => {
                    Duration::ZERO
                }
                LeaseState::Valid { until } => until.since(process.env.now()),
                _ if process.has_just_woken(now) => continue,
                _ => Duration::ZERO,
            };
            let (name, handle, record) = (&process.name, seat.handle(), self.grant(seat.handle()));
            let is_granted = record.as_ref().is_some_and(|(owner, ends)| owner == lease.owner() && now + left <= *ends);
            self.expect(is_granted, format_args!("holder: {name} relies on {handle} for {left:?}, against {record:?}"));
        }
    }

    /// The holder of a seat by the committed records, and until when.
    fn grant(&self, handle: &str) -> Option<(String, Duration)> {
        let seat = self.seen.seats.get(handle)?;
        let (owner, ends) = seat.lease.clone()?;
        let Some(under) = &seat.under else { return Some((owner, ends)) };
        let (presence, until) = &self.seen.presences[&under.node];
        presence.is_tenure(&owner, under.epoch).then(|| (owner, ends.min(*until)))
    }

    pub(super) fn call_began(&mut self, id: &str) {
        let is_first = self.seen.calls.insert(id.to_owned());
        self.expect(is_first, format_args!("calls: the call for {id} began twice"));
    }

    /// A turn has each earlier message of its conversation that has not ended.
    pub(super) fn in_order(&mut self, seat: &str, ids: &[&str]) {
        let stored = self.seat(seat).stored.clone();
        for (nth, id) in ids.iter().enumerate() {
            let earlier = &stored[..stored.iter().position(|other| other == id).unwrap_or(0)];
            let is_open = |other: &&String| !self.seen.ended.contains(*other) && !ids[..nth].contains(&other.as_str());
            let passed = earlier.iter().filter(is_open).find(|other| conversation(other) == conversation(id));
            self.expect(passed.is_none(), format_args!("order: {id} ran before {passed:?}"));
        }
    }

    pub(super) fn turn_began(&mut self, process: &Process, seat: &str) {
        let (left, now) = (self.seat(seat).turns_left, self.brokers.net().now());
        if !process.has_just_woken(now) {
            self.seat(seat).turns_left = left.map(|left| left.saturating_sub(1));
            self.expect(left != Some(0), format_args!("pause: {} began a turn of {seat}", process.name));
        }
    }

    pub(super) fn billed(&mut self, process: &Process, seat: &str, tokens: u64) {
        self.bill(process, seat).tokens += tokens;
        self.cap_billed(tokens);
    }

    fn bill(&mut self, process: &Process, seat: &str) -> &mut Bill {
        self.seen
            .bills
            .entry((process.name.clone(), seat.to_owned()))
            .or_insert(Bill { tokens: 0, unsure: self.in_flight })
    }

    fn bills(&self, scope: &str) -> impl Iterator<Item = (&String, &Bill)> {
        let of_scope = self
            .seen
            .bills
            .iter()
            .filter(move |((_, seat), _)| scope.strip_prefix("seat:").is_none_or(|own| own == seat));
        of_scope.map(|((process, _), bill)| (process, bill))
    }

    pub(super) fn logged(&mut self, process: &Process, event: &str, fields: &BTreeMap<&str, String>) {
        match event {
            "config_applied" => {
                let epoch = fields["epoch"].parse().unwrap();
                let before = std::mem::replace(&mut self.seen.applied[process.host], epoch);
                self.expect(epoch >= before, format_args!("company: {} went from {before} to {epoch}", process.name));
            }
            "provider_answer_lost" => {
                let (bill, tokens) = (self.bill(process, &fields["seat"]), fields["tokens"].parse::<u64>().unwrap());
                // A whole round was billed with its answer.
                bill.tokens += if tokens == ROUND { 0 } else { tokens };
                bill.unsure += tokens;
            }
            // The next turn may begin while the charge of an interrupted one still waits.
            "inbox_unavailable" | "seat_claimed" => self.bill(process, &fields["seat"]).unsure += self.in_flight,
            "broker_clock_jumped" => {
                let length = Duration::from_secs_f64(fields["ahead_s"].parse().unwrap());
                self.seen.jumps.push((self.brokers.net().now(), length));
            }
            "node_draining" => process.drains.set(true),
            "seat_braked" => self.seat(&fields["seat"]).is_braked = true,
            _ => {}
        }
    }

    /// The checks of a fleet at rest. The `sound` processes have had the time to charge everything.
    pub(super) fn at_rest(&mut self, sound: &[String]) {
        let lost = Vec::from_iter(self.seen.accepted.difference(&self.seen.ended).cloned());
        self.expect(lost.is_empty(), format_args!("lost: {lost:?} have no outcome"));
        // The texts of asks and answers do not have their ids.
        let forgotten = self.seen.done.difference(&self.seen.remembered).filter(|id| MessageId::parse(id).is_none());
        let forgotten = Vec::from_iter(forgotten.cloned());
        self.expect(forgotten.is_empty(), format_args!("history: the finished {forgotten:?} are in none"));
        let scopes = self.seen.seats.keys().map(|seat| format!("seat:{seat}")).chain(["org".to_owned()]);
        for scope in Vec::from_iter(scopes) {
            let sure = |(process, bill): (&String, &Bill)| {
                bill.tokens.saturating_sub(if sound.contains(process) { 0 } else { bill.unsure })
            };
            let (least, spent) =
                (self.bills(&scope).map(sure).sum::<u64>(), self.seen.spent.get(&scope).map_or(0, |it| *it));
            self.expect(spent >= least, format_args!("spend: {scope} has {spent} of at least {least}"));
        }
    }
}
