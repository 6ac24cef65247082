//! `loadgen listing`: readers list one class of keys with every strategy, while writers rewrite some of the keys.
//!
//! The strategies alternate within one run, so that all of them see the same load on the machine. Readers are a closed loop: each
//! starts its next listing after an answer. An [`Account`] of the live keys checks every listing.
//!
//! A quorum listing needs an acknowledged write by the same reader. That write is an operation of its own, and the listing's
//! latency and requests exclude it. A node makes such a write anyway when it renews its presence.

mod account;
mod reader;
mod remarks;
mod tally;
mod writer;

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use coordproto::listing::KEYS_MAX;
use engine::store::counting::CountingStore;
use engine::store::nats::NatsStore;
use engine::store::{OpenError, Store};
use engine::tasks;
use serde::Serialize;
use serde_json::{Value, json};

use crate::harness::baseline::{BaselinePlan, Load, Request};
use crate::harness::run::{OPENING, Run};
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::recorder::Outcome;
use crate::results::report::Report;
use crate::support::duration::{self, count};
use crate::support::rate::Rate;
use account::{Account, Wrong};
use reader::{Reader, Turns};
use tally::Tally;
use writer::{Pen, Writer};

const LOAD: &str = "load";

const BUCKET: &str = "listing";

/// The pause after an unknown result. Without a connection, requests fail at once.
const BACK_OFF: Duration = Duration::from_millis(10);

/// The most connections of the writers.
const WRITING: usize = 16;

const EXAMPLES: &str = "\
Examples:
  loadgen listing --count 20000 --brokers 1
  loadgen listing --keys 1000 --churned 100 --churn 500/s --strategy leader,quorum
  loadgen listing --keys 100000 --duration 2m";

/// Readers list one class of keys with every strategy, while writers rewrite some of the keys.
#[derive(Clone, Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ListingArgs {
    /// Keys that exist throughout the run.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = count::<1, { KEYS_MAX as usize }>)]
    keys: usize,
    /// Keys to rewrite continuously; all of them, if there are fewer.
    #[arg(long, value_name = "K", default_value_t = 3, value_parser = count::<0, 1_000>)]
    churned: usize,
    /// Write rate: tight rewrites each key as soon as its last write is answered; a total rate is written like 1000/s.
    #[arg(long, value_name = "tight|RATE", default_value = "tight")]
    churn: Churn,
    /// Readers, each with its own connection.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = count::<1, 1_000>)]
    readers: usize,
    /// Listing strategies to alternate: certified by the leader, proved by a quorum, or a plain scan without a guarantee.
    #[arg(long, value_name = "WAY[,WAY]", value_enum, value_delimiter = ',', default_value = "leader,quorum,naive")]
    #[serde(skip)]
    strategy: Vec<Strategy>,
    /// Listings per strategy, instead of a duration.
    #[arg(long, value_name = "N", value_parser = count::<1, 100_000_000>, conflicts_with = "duration")]
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
}

impl ListingArgs {
    /// The keys that are rewritten.
    fn churned(&self) -> usize {
        self.churned.min(self.keys)
    }

    /// Additional keys that come and go: one for each writer, unless the class would then exceed the limit of a listing.
    fn extra(&self) -> usize {
        self.churned().min(KEYS_MAX as usize - self.keys)
    }

    /// The strategies, each once, in order.
    fn strategies(&self) -> Vec<Strategy> {
        let is_first = |(index, strategy): &(usize, &Strategy)| !self.strategy[..*index].contains(strategy);
        self.strategy.iter().enumerate().filter(is_first).map(|(_, strategy)| *strategy).collect()
    }
}

/// The write rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Churn {
    /// One loop per key, which writes again after each answer.
    Tight,
    /// A total rate, spread over the keys. Writes do not wait for earlier answers.
    #[serde(untagged)]
    Rate(Rate),
}

impl FromStr for Churn {
    type Err = String;

    fn from_str(input: &str) -> Result<Churn, String> {
        if input == "tight" { Ok(Churn::Tight) } else { input.parse().map(Churn::Rate) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
enum Strategy {
    /// Certified by the leader's index.
    Leader,
    /// Proved by a write that a quorum acknowledged.
    Quorum,
    /// A plain scan, until nothing is pending.
    Naive,
}

impl Strategy {
    const ALL: [Strategy; 3] = [Strategy::Leader, Strategy::Quorum, Strategy::Naive];

    /// The recorded operation.
    fn op(self) -> &'static str {
        match self {
            Strategy::Leader => "listing/leader",
            Strategy::Quorum => "listing/quorum",
            Strategy::Naive => "listing/naive",
        }
    }

    fn name(self) -> &'static str {
        self.op().trim_start_matches("listing/")
    }

    /// Listings without an answer, and listings that never began because the write before them was unknown. `unknown` returns an
    /// operation's unknown count.
    fn unanswered(self, unknown: impl Fn(&str) -> u64) -> (u64, u64) {
        (unknown(self.op()), if self == Strategy::Quorum { unknown("barrier") } else { 0 })
    }
}

/// A client's connection, which counts the requests to the bucket.
pub(crate) struct Client<S: Store> {
    counting: CountingStore<S>,
    bucket: CountingStore<S::Bucket>,
}

pub(crate) struct Listing {
    run: Arc<Run>,
    args: ListingArgs,
    account: Arc<Account>,
    tally: Tally,
}

impl Listing {
    async fn connect<S: Store>(&self, store: S) -> Result<Client<S>, OpenError> {
        let counting = CountingStore::new(store);
        let bucket = counting.open(&self.run.bucket(BUCKET)).await?;
        Ok(Client { counting, bucket })
    }

    /// Writes the keys, then lists them until the count is reached or the run is over. The readers are the first clients.
    async fn load<S: Store>(&self, mut clients: Vec<Client<S>>) {
        let run = &self.run;
        let account = &self.account;
        let pen =
            |client: &Client<S>| Pen { run: run.clone(), account: account.clone(), bucket: client.bucket.clone() };
        run.enter(LOAD);
        if !pen(&clients[0]).load().await {
            tracing::error!(written = account.written(), of = account.keys.len(), "keys_not_written");
            return run.drain(Vec::new()).await;
        }
        let first = run.env.now();
        run.recorder.measure_from(first);
        if self.args.count.is_none() {
            run.end_at(first + run.duration);
        }
        run.enter("listing");
        let writing = clients.split_off(self.args.readers);
        let churned = self.args.churned();
        let mut tasks = Vec::new();
        for (key, client) in (0..churned).zip(writing.iter().cycle()) {
            let writer = Writer::new(pen(client), key, (key < self.args.extra()).then_some(churned + key));
            tasks.push(match self.args.churn {
                Churn::Tight => tasks::spawn(writer.tight()),
                Churn::Rate(rate) => tasks::spawn(writer.paced(rate, first, key as u64, churned as u64)),
            });
        }
        let turns = std::iter::repeat_n(Arc::new(Turns::new(&self.args)), clients.len());
        for (client, turns) in clients.into_iter().zip(turns) {
            let run = run.clone();
            let account = account.clone();
            let tally = self.tally.clone();
            tasks.push(tasks::spawn(Reader { run, account, tally, client }.run(turns)));
        }
        run.over().await;
        run.drain(tasks).await;
        // Nothing verified a strategy that was tried and never had an answer.
        let unknown = |op: &str| run.recorder.op(op).counts().of(Outcome::Unknown);
        let silent = |way: &Strategy| self.tally.of(*way).answered == 0 && way.unanswered(unknown) != (0, 0);
        run.found.lock().ops_unsettled += self.args.strategies().iter().filter(|way| silent(way)).count() as u64;
    }
}

impl Scenario for Listing {
    const NAME: &'static str = "listing";
    const CLIENTS: &'static str = "readers";

    type Args = ListingArgs;

    fn ops() -> Vec<&'static str> {
        [&Strategy::ALL.map(Strategy::op)[..], &["barrier", "write", "create", "remove"]].concat()
    }

    fn warnings(args: &ListingArgs) -> Option<String> {
        (args.churned == 0 && args.churn != Churn::Tight).then(|| "--churn has no effect with --churned 0".to_owned())
    }

    fn clients(args: &ListingArgs) -> usize {
        args.readers + args.churned().min(WRITING)
    }

    /// Compares a listing with raw scans of the same number of keys, at the same concurrency and without writes.
    fn baseline(args: &ListingArgs) -> BaselinePlan {
        let scan = Load::of(Request::KeyScan, args.readers, args.readers);
        BaselinePlan { keys: args.keys, ops: args.strategies().into_iter().map(|way| (way.op(), scan)).collect() }
    }

    fn new(args: ListingArgs, run: Arc<Run>) -> Listing {
        let account = Arc::new(Account::new(&args));
        let tally = Tally::new(&run.found);
        Listing { run, args, account, tally }
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let open = async |_, store| Ok(self.connect(store).await?);
        self.load(target.connect(Listing::clients(&self.args), first, open).await?).await;
        Ok(())
    }

    fn buckets() -> Vec<&'static str> {
        vec![BUCKET]
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let args = &self.args;
        let strategies = self.args.strategies();
        let mut results = vec![
            ("churned", args.churned().into()),
            ("extra", args.extra().into()),
            ("turn", Turns::new(args).length.into()),
            ("listings", self.tally.reported(&strategies)),
            ("strategies", json!(strategies)),
        ];
        if args.count.is_none() {
            results.push(("duration", duration::format(self.run.duration).into()));
        }
        results
    }

    fn progress(&self, phase: &str) -> Option<String> {
        Some(match phase {
            OPENING => format!("connecting {} clients", Listing::clients(&self.args)),
            LOAD => format!("{} of {} keys written", self.account.written(), self.account.keys.len()),
            _ => self.tally.progress(&self.args.strategies()),
        })
    }

    fn remarks(report: &Report) -> Vec<String> {
        remarks::of(report)
    }
}

#[cfg(test)]
mod tests;
