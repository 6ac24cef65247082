//! Checks every grant of a shard: one holder, a growing fencing token, a reason for the move, and how long it idled.
//!
//! Tests: at the end of this file.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use engine::env::Instant;

use crate::results::report::Found;

/// What happens to the group in one step. The numbers name handles.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Change {
    /// All handles join. Those that are late take shards from the others.
    Start,
    Join(usize),
    Leave(usize),
    Kill(usize),
    BrokerDeath,
    CrashLoop,
    Canary,
    SlowStart,
    FailingWorker,
}

/// One tenure of a shard.
pub(super) struct Grant {
    pub(super) handle: usize,
    pub(super) token: u64,
    /// Whether its holder would act on it now. A killed handle keeps its answer until its lease ends.
    pub(super) is_held: Box<dyn Fn() -> bool + Send>,
}

/// The last tenure of a shard.
struct Tenure {
    handle: usize,
    token: u64,
    /// `None` once its worker has stopped.
    is_held: Option<Box<dyn Fn() -> bool + Send>>,
    /// Whether its lease ended without a release. That explains one move.
    was_lost: bool,
    /// When its worker stopped, or its handle was killed.
    idle_since: Option<Instant>,
}

/// The counts of one step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Moves {
    pub(super) grants: u64,
    pub(super) lost: u64,
    pub(super) first_grant: Option<Instant>,
    pub(super) last_grant: Option<Instant>,
    /// The longest time for which a granted shard had no worker before.
    pub(super) longest_idle: Duration,
}

pub(super) struct Ledger {
    found: Found,
    tenures: HashMap<String, Tenure>,
    /// How many shards each member of the group works on.
    shares: BTreeMap<usize, usize>,
    /// How long a shard may be without a worker.
    idle_max: Duration,
    change: Change,
    pub(super) moves: Moves,
}

impl Ledger {
    pub(super) fn new(found: Found, handles: usize, idle_max: Duration) -> Ledger {
        let shares = (0..handles).map(|handle| (handle, 0)).collect();
        Ledger { found, tenures: HashMap::new(), shares, idle_max, change: Change::Start, moves: Moves::default() }
    }

    pub(super) fn begin(&mut self, change: Change) {
        self.change = change;
        self.moves = Moves::default();
        match change {
            Change::Join(handle) => drop(self.shares.insert(handle, 0)),
            Change::Leave(handle) | Change::Kill(handle) => drop(self.shares.remove(&handle)),
            _ => {}
        }
    }

    pub(super) fn granted(&mut self, shard: &str, grant: Grant, now: Instant) {
        let Grant { handle, token, is_held } = grant;
        self.moves.grants += 1;
        self.moves.first_grant.get_or_insert(now);
        self.moves.last_grant = Some(now);
        self.shares.entry(handle).and_modify(|share| *share += 1);
        let tenure = Tenure { handle, token, is_held: Some(is_held), was_lost: false, idle_since: None };
        let Some(before) = self.tenures.insert(shard.to_owned(), tenure) else { return };
        let mut found = self.found.lock();
        let idle = before.idle_since.map_or(Duration::ZERO, |since| now.since(since));
        self.moves.longest_idle = self.moves.longest_idle.max(idle);
        if idle > self.idle_max {
            tracing::error!(shard, idle_ms = idle.as_millis(), "shard_idled");
            found.seats_not_held += 1;
        }
        if token <= before.token {
            tracing::error!(shard, token, before = before.token, "shard_token_fell");
            found.epochs_reused += 1;
        }
        if let Some(is_held) = &before.is_held {
            self.shares.entry(before.handle).and_modify(|share| *share -= 1);
            if is_held() {
                tracing::error!(shard, handle, other = before.handle, "shard_held_twice");
                found.double_holders += 1;
            }
        }
        // A worker that has not stopped yet has lost its lease, or was killed.
        let has_ended_by_itself = before.was_lost || before.is_held.is_some();
        let is_needed = match self.change {
            Change::Start | Change::Canary | Change::FailingWorker => true,
            Change::CrashLoop => !self.shares.contains_key(&handle) || !self.shares.contains_key(&before.handle),
            Change::Join(newcomer) => handle == newcomer && before.handle != newcomer,
            Change::Leave(gone) | Change::Kill(gone) => before.handle == gone,
            Change::BrokerDeath | Change::SlowStart => false,
        };
        if !is_needed && !has_ended_by_itself {
            tracing::error!(shard, from = before.handle, to = handle, "shard_moved_needlessly");
            found.live_leases_lost += 1;
        }
    }

    /// The worker of a tenure has stopped.
    pub(super) fn stopped(&mut self, shard: &str, token: u64, was_lost: bool, now: Instant) {
        self.moves.lost += u64::from(was_lost);
        let Some(tenure) = self.tenures.get_mut(shard).filter(|tenure| tenure.token == token) else { return };
        tenure.is_held = None;
        tenure.was_lost = was_lost;
        tenure.idle_since = Some(now);
        self.shares.entry(tenure.handle).and_modify(|share| *share -= 1);
    }

    /// The workers of a handle have ended without a word.
    pub(super) fn killed(&mut self, handle: usize, now: Instant) {
        for tenure in self.tenures.values_mut().filter(|tenure| tenure.handle == handle) {
            tenure.idle_since.get_or_insert(now);
        }
    }

    pub(super) fn is_worked(&self, shard: &str) -> bool {
        self.tenures.get(shard).is_some_and(|tenure| tenure.idle_since.is_none())
    }

    /// How many grants are missing at least, until every shard has a holder and the shares differ by at most one.
    pub(super) fn imbalance(&self, shards: usize) -> usize {
        let least = shards / self.shares.len();
        let most = shards.div_ceil(self.shares.len());
        let below_least: usize = self.shares.values().map(|share| least.saturating_sub(*share)).sum();
        let well_placed: usize = self.shares.values().map(|share| most.min(*share)).sum();
        below_least.max(shards - well_placed)
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;
    use crate::results::report::Anomalies;

    fn grant(ledger: &mut Ledger, shard: &str, handle: usize, token: u64) {
        ledger.granted(shard, Grant { handle, token, is_held: Box::new(|| true) }, Env::seeded(1).now());
    }

    /// Handle 0 holds `a`, and handle 1 holds `b`.
    fn two_holders(change: Change) -> Ledger {
        let mut ledger = Ledger::new(Found::default(), 2, Duration::from_secs(55));
        grant(&mut ledger, "a", 0, 5);
        grant(&mut ledger, "b", 1, 5);
        ledger.begin(change);
        ledger
    }

    #[test]
    fn second_holder_and_old_token_are_anomalies() {
        let mut ledger = two_holders(Change::Kill(0));
        grant(&mut ledger, "a", 1, 5);
        assert_eq!(*ledger.found.lock(), Anomalies { double_holders: 1, epochs_reused: 1, ..Anomalies::default() });
    }

    #[test]
    fn move_is_needless_unless_the_change_or_a_lost_lease_explains_it() {
        for (change, to, was_lost, needless) in [
            (Change::Join(2), 2, false, 0),
            (Change::Join(2), 1, false, 1),
            (Change::Leave(0), 1, false, 0),
            (Change::Leave(1), 0, false, 1),
            (Change::BrokerDeath, 0, false, 1),
            (Change::BrokerDeath, 0, true, 0),
            (Change::CrashLoop, 7, false, 0),
            (Change::CrashLoop, 1, false, 1),
            (Change::SlowStart, 1, false, 1),
        ] {
            let mut ledger = two_holders(change);
            ledger.stopped("a", 5, was_lost, Env::seeded(1).now());
            grant(&mut ledger, "a", to, 6);
            let expected = Anomalies { live_leases_lost: needless, ..Anomalies::default() };
            assert_eq!(*ledger.found.lock(), expected, "{change:?} to {to}");
        }
    }

    #[test]
    fn shard_that_idles_beyond_the_limit_is_an_anomaly() {
        for (seconds, anomalies) in [(55, 0), (56, 1)] {
            let mut ledger = two_holders(Change::Kill(0));
            let killed_at = Env::seeded(1).now();
            ledger.stopped("a", 5, true, killed_at);
            ledger.killed(1, killed_at);
            assert!(!ledger.is_worked("a") && !ledger.is_worked("b"));
            let idle = Duration::from_secs(seconds);
            ledger.granted("a", Grant { handle: 1, token: 6, is_held: Box::new(|| true) }, killed_at + idle);
            assert_eq!((ledger.moves.longest_idle, ledger.found.lock().seats_not_held), (idle, anomalies));
        }
    }

    #[test]
    fn imbalance_counts_free_shards_and_uneven_shares() {
        let mut ledger = two_holders(Change::Start);
        assert_eq!([2, 3, 4].map(|shards| ledger.imbalance(shards)), [0, 1, 2]);
        grant(&mut ledger, "c", 0, 1);
        assert_eq!(ledger.imbalance(3), 0);
        ledger.begin(Change::Join(2));
        assert_eq!(ledger.imbalance(3), 1);
        ledger.begin(Change::Kill(0));
        assert_eq!(ledger.imbalance(3), 2);
    }
}
