//! A reader: makes one listing after another with the current strategy, and checks each against the account.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordproto::answer::Unknown;
use coordproto::key::{Key, KeyClass, KeyFilter};
use coordproto::listing::KeyVersion;
use engine::env::Instant;
use engine::store::listing::LIST_TIMEOUT;
use engine::store::{Bucket, KeyScan, ReadConsistency, ScanValues, Store};

use super::{Account, BACK_OFF, Client, ListingArgs, Strategy, Tally};
use crate::harness::run::Run;

/// The most consecutive listings with one strategy.
const TURN: u64 = 100;

/// The most keys that one turn's listings may return in all. Large classes therefore get shorter turns.
const KEYS_A_TURN: u64 = 10_000;

/// Distributes the remaining listings: a turn with one strategy, then a turn with the next.
pub(super) struct Turns {
    strategies: Vec<Strategy>,
    /// Consecutive listings with one strategy, by all readers together. Each reader gets at least one, so that all use the same
    /// strategy.
    pub(super) length: u64,
    /// Listings per strategy.
    count: u64,
    handed_out: AtomicU64,
}

impl Turns {
    pub(super) fn new(args: &ListingArgs) -> Turns {
        let length = (KEYS_A_TURN / args.keys as u64).min(TURN).max(args.readers as u64);
        let count = args.count.map_or(u64::MAX, |count| count as u64);
        Turns { strategies: args.strategies(), length, count, handed_out: AtomicU64::new(0) }
    }

    /// The next strategy; `None` when no listing is left.
    pub(super) fn next(&self) -> Option<Strategy> {
        let number = self.handed_out.fetch_add(1, Ordering::Relaxed);
        let ways = self.strategies.len() as u64;
        let round = number / (self.length * ways);
        let within = number % (self.length * ways);
        // The last round has shorter turns.
        let length = self.count.saturating_sub(round.saturating_mul(self.length)).min(self.length);
        let way = within.checked_div(length).filter(|way| *way < ways)?;
        Some(self.strategies[way as usize])
    }
}

pub(super) struct Reader<S: Store> {
    pub(super) run: Arc<Run>,
    pub(super) account: Arc<Account>,
    pub(super) tally: Tally,
    pub(super) client: Client<S>,
}

impl<S: Store> Reader<S> {
    /// Lists until no turn is left, or until the run is over. The last reader ends the run.
    pub(super) async fn run(self, turns: Arc<Turns>) {
        let run = &self.run;
        while !run.is_over()
            && let Some(strategy) = turns.next()
        {
            if self.list(strategy).await.is_err() && run.before(run.env.now() + BACK_OFF).await {
                return;
            }
        }
        if Arc::into_inner(turns).is_some() {
            run.end_at(run.env.now());
        }
    }

    /// Makes one listing. Before a quorum listing, it copies the account and then makes the write.
    async fn list(&self, strategy: Strategy) -> Result<(), Unknown> {
        let run = &self.run;
        let Client { counting, bucket } = &self.client;
        let filter = KeyClass::node().filter();
        let before = self.account.before();
        let certified = match strategy {
            Strategy::Leader => Some(ReadConsistency::Leader),
            Strategy::Quorum => {
                let barrier = bucket.barrier(bucket.deadline());
                Some(ReadConsistency::Quorum(run.ask("barrier", run.env.now(), |_| true, barrier).await?))
            }
            Strategy::Naive => None,
        };
        counting.take();
        let began = run.env.now();
        let by = began + LIST_TIMEOUT;
        let listing = async {
            match &certified {
                Some(certified) => Ok(bucket.list(&filter, certified, by).await?.entries),
                None => naive(bucket, &filter, by).await,
            }
        };
        let answer = run.ask(strategy.op(), began, |_| true, listing).await;
        let leader_reads = counting.take().read;
        let listed = answer.inspect_err(|_| self.tally.unknown(strategy, leader_reads))?;
        let wrong = self.account.check(&before, &listed);
        if self.tally.answered(strategy, wrong, leader_reads) {
            tracing::error!(strategy = strategy.name(), listed = listed.len(), ?wrong, "listing_wrong");
        }
        Ok(())
    }
}

/// A listing as a simple client writes it: one scan until nothing is pending, without the removed keys.
async fn naive<B: Bucket>(bucket: &B, filter: &KeyFilter, by: Instant) -> Result<Vec<(Key, KeyVersion)>, Unknown> {
    let mut pass = bucket.scan_keys(filter, ScanValues::With, by).await?;
    let mut listed = Vec::new();
    let mut pending = pass.to_deliver();
    while pending > 0 {
        let delivery = pass.next(by).await?;
        pending = delivery.pending;
        let Some(key) = delivery.key else { continue };
        if delivery.version.value.is_some() {
            listed.push((key, delivery.version));
        } else {
            listed.retain(|(other, _)| *other != key);
        }
    }
    pass.end(by).await?;
    Ok(listed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::parse;

    #[test]
    fn each_way_has_its_turn_until_all_have_their_count() {
        let turns = Turns::new(&parse("--count 250 --strategy naive,leader").unwrap());
        let order: Vec<Strategy> = std::iter::from_fn(|| turns.next()).collect();
        let runs: Vec<(Strategy, usize)> = order.chunk_by(|a, b| a == b).map(|run| (run[0], run.len())).collect();
        let (naive, leader) = (Strategy::Naive, Strategy::Leader);
        assert_eq!(runs, [(naive, 100), (leader, 100), (naive, 100), (leader, 100), (naive, 50), (leader, 50)]);
        assert_eq!((turns.next(), turns.next()), (None, None));
    }

    #[test]
    fn a_turn_of_many_keys_is_short() {
        let turn = |line| Turns::new(&parse(line).unwrap()).length;
        assert_eq!(["", "--keys 1000", "--keys 100000", "--readers 300"].map(turn), [100, 10, 2, 300]);
    }
}
