//! What the clients of a run were promised, and the checks of histories, leases, shards and charges.
//!
//! Tests: `tests/receipts.rs`.

use std::collections::{BTreeMap, BTreeSet};

use engine::env::Instant;
use nodeproto::record::history::{EXCHANGES_MAX, Exchange};

use super::busy::Activity;
use crate::nodes::account::{Check, handle};
use crate::nodes::load::Clock;
use crate::nodes::provider::numbers;

/// The tokens of each charge. All turns of a run spend less, so a budget shows both sums apart.
pub(super) const CHARGE_TOKENS: u64 = 1 << 38;

/// The time in which a client could rely on its lease.
pub(super) struct Tenure {
    pub(super) token: u64,
    pub(super) from: Instant,
    pub(super) until: Instant,
}

/// A charge with an id. Its number is its place.
#[derive(Default)]
pub(super) struct Charge {
    pub(super) seat: usize,
    /// The processes that got it, and whether one of them has ended.
    pub(super) processes: BTreeSet<String>,
    pub(super) may_stay_open: bool,
    pub(super) is_confirmed: bool,
}

#[derive(Default)]
pub(super) struct Receipts {
    pub(super) tenures: Vec<Tenure>,
    pub(super) charges: Vec<Charge>,
    /// The program's tenures, each with its shard.
    pub(super) shards: Vec<(String, Tenure)>,
    /// How many charges of one token the program began, and the total in each reply.
    pub(super) program_charges_sent: u64,
    pub(super) program_totals: Vec<u64>,
    /// For each slow member, whether the others served.
    pub(super) progress: Vec<Result<(), String>>,
    /// How often each activity of the busy load succeeded.
    pub(super) activities: BTreeMap<Activity, usize>,
    /// How often each delivery was in one reading of its history, at most.
    remembered: BTreeMap<usize, usize>,
    /// The time of each seat's newest exchange that was read.
    newest: BTreeMap<usize, Instant>,
    /// A seat, and two times between which its history dropped exchanges unread.
    unread: Vec<(usize, Option<Instant>, Instant)>,
}

impl Receipts {
    /// The others served while a member was slow. `None` without such a fault.
    pub(super) fn progress(&self) -> Option<Check> {
        let all = self.progress.len();
        let cases = Vec::from_iter(self.progress.iter().filter_map(|it| it.clone().err()));
        let detail = format!("{} of {all} slow members held up the others", cases.len());
        (all > 0).then(|| Check::of("progress", all, cases, detail))
    }

    /// Adds a reading of a seat's history.
    pub(super) fn read(&mut self, seat: usize, exchanges: &[Exchange], clock: Clock) {
        let mut times = BTreeMap::<usize, usize>::new();
        exchanges
            .iter()
            .flat_map(|exchange| numbers(&exchange.asked))
            .for_each(|number| *times.entry(number).or_default() += 1);
        let (Some(first), Some(last)) = (exchanges.first(), exchanges.last()) else { return };
        let before = self.newest.insert(seat, clock.instant(last.at));
        if exchanges.len() >= EXCHANGES_MAX && !times.keys().any(|number| self.remembered.contains_key(number)) {
            self.unread.push((seat, before, clock.instant(first.at)));
        }
        for (number, times) in times {
            self.remembered.entry(number).and_modify(|most| *most = times.max(*most)).or_insert(times);
        }
    }

    /// Each finished delivery, given with its seat and its end, was in its seat's history once.
    pub(super) fn histories(&self, done: impl Iterator<Item = (usize, usize, Instant)>) -> Check {
        let is_read = |seat, at| !self.unread.iter().any(|(of, from, to)| *of == seat && *from < Some(at) && at < *to);
        let judged: Vec<_> = done.filter(|(_, seat, at)| is_read(*seat, *at)).collect();
        let case = |(number, seat, _): &(usize, usize, Instant)| {
            let times = self.remembered.get(number).copied().unwrap_or_default();
            (times != 1)
                .then(|| format!("delivery-{number} is done, and {times} times in the history of {}", handle(*seat)))
        };
        let cases: Vec<String> = judged.iter().filter_map(case).collect();
        let detail = format!("{} finished deliveries, {} not once in their history", judged.len(), cases.len());
        Check::of("history", judged.len(), cases, detail)
    }

    /// The lease of the HTTP clients had one holder at a time.
    pub(super) fn leases(&self) -> Check {
        let tenures: Vec<&Tenure> = self.tenures.iter().filter(|tenure| tenure.from < tenure.until).collect();
        let all = tenures.len();
        let cases = overlaps("the lease", tenures);
        let detail = format!("{all} tenures of HTTP clients, {} beside another or with its token", cases.len());
        Check::of("leases", all, cases, detail)
    }

    /// So had each shard of the program.
    pub(super) fn shards(&self) -> Check {
        let mut by_shard = BTreeMap::<&str, Vec<&Tenure>>::new();
        for (shard, tenure) in &self.shards {
            by_shard.entry(shard).or_default().push(tenure);
        }
        let cases: Vec<String> =
            by_shard.into_iter().flat_map(|(shard, tenures)| overlaps(&format!("shard {shard}"), tenures)).collect();
        let all = self.shards.len();
        let detail = format!("{all} tenures of a program's shards, {} beside another or with its token", cases.len());
        Check::of("shards", all, cases, detail)
    }

    /// The program's budget has every confirmed charge once. After a lost one, two replies name the same total.
    pub(super) fn program_budget(&self, spent: u64) -> Check {
        let mut totals = self.program_totals.clone();
        totals.sort_unstable();
        let repeated = totals.windows(2).filter(|two| two[0] == two[1]);
        let mut cases: Vec<String> = repeated.map(|two| format!("two charges made the total {}", two[0])).collect();
        let least = totals.last().copied().unwrap_or_default();
        let sent = self.program_charges_sent;
        if !(least..=sent).contains(&spent) {
            cases.push(format!("the program has spent {spent}, and {least} to {sent} are right"));
        }
        let detail = format!("{} of {sent} charges of a program confirmed, {} wrong totals", totals.len(), cases.len());
        Check::of("budget", totals.len(), cases, detail)
    }

    /// The charges without a result, with their numbers.
    pub(super) fn open(&self) -> impl Iterator<Item = (usize, &Charge)> {
        self.charges.iter().enumerate().filter(|(_, charge)| !charge.is_confirmed)
    }

    /// Each budget has every confirmed charge once, and a node that lives leaves none in doubt. Takes the charges out of `spent`.
    pub(super) fn charges(&self, spent: Option<&mut BTreeMap<Option<usize>, u64>>) -> Check {
        let lasting = self.open().filter(|(_, charge)| !charge.may_stay_open);
        let mut cases: Vec<String> =
            lasting.map(|(number, _)| format!("charge-{number} stays in doubt, and its node lives")).collect();
        if let Some(spent) = spent {
            let mut right: BTreeMap<_, (u64, u64)> = spent.keys().map(|scope| (*scope, (0, 0))).collect();
            for (scope, charge) in self.charges.iter().flat_map(|charge| [(None, charge), (Some(charge.seat), charge)])
            {
                let (least, most) = right.entry(scope).or_default();
                *least += u64::from(charge.is_confirmed);
                *most += 1;
            }
            for (scope, (least, most)) in right {
                let tokens = spent.entry(scope).or_default();
                let counted = std::mem::replace(tokens, *tokens % CHARGE_TOKENS) / CHARGE_TOKENS;
                if !(least..=most).contains(&counted) {
                    let scope = scope.map_or_else(|| "the company".to_owned(), handle);
                    cases.push(format!("{scope} has {counted} charges, and {least} to {most} are right"));
                }
            }
        }
        let all = self.charges.len();
        let open = self.open().count();
        let detail = format!("{all} charges with a repeated id, {open} in doubt, {} wrong answers", cases.len());
        Check::of("charges", all, cases, detail)
    }
}

/// Describes each tenure that did not begin after the end of the one with the next lower token.
fn overlaps(lease: &str, mut tenures: Vec<&Tenure>) -> Vec<String> {
    tenures.sort_by_key(|tenure| (tenure.token, tenure.from));
    let wrong = tenures.windows(2).filter(|two| two[0].token == two[1].token || two[1].from < two[0].until);
    wrong.map(|two| format!("{lease} had the holders {} and {} at once", two[0].token, two[1].token)).collect()
}
