//! Fills a store with the records that days of finished work leave. Their volume is real, and their times are the present.
//!
//! It writes through the library, so the formats are the product's. Tests: here, and `engine/node/tests/node/conditions.rs`.

use std::num::NonZeroU64;
use std::time::Duration;

use coordproto::record::channel::Channel;
use coordproto::record::ledger;
use coordproto::slot::{CHANNELS, HISTORIES, LEDGER};
use coordproto::window::{Windows, Zone};
use engine::env::Env;
use engine::slots::buckets::Buckets;
use engine::slots::table::Table;
use engine::store::Store;
use engine::store::create::create;
use engine::{Acquire, Coordination, Error};
use futures_util::{StreamExt, TryStreamExt, stream};
use nodeproto::record::chain::{Chain, MessageId};
use nodeproto::record::history::{Exchange, History};
use nodeproto::record::outcome::{End, Outcome};
use serde::{Deserialize, Serialize};

const CONCURRENT_WRITES: usize = 256;
const WRITE_ATTEMPTS: usize = 5;
const REPLY_BYTES: usize = 500;

/// How long a fleet keeps outcomes and closed channels, and the record of a released lock.
const KEPT_DAYS: f64 = 7.0;
const LOCK_KEPT_DAYS: f64 = 3.0 / 24.0;

/// The past work of a whole fleet.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PastWork {
    pub days: f64,
    /// The work is spread over the seats `s0`, `s1` and so on.
    pub seats: NonZeroU64,
    pub messages_per_minute: f64,
    pub asks_per_minute: f64,
    /// Each has a name of its own.
    pub locks_per_minute: f64,
    /// Each has one exchange.
    pub conversations: u64,
    /// Seats that have spent tokens today.
    pub spenders: u64,
}

/// How much of that work a store still has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Retained {
    pub messages: u64,
    pub asks: u64,
    pub locks: u64,
}

impl Default for PastWork {
    fn default() -> PastWork {
        let seats = NonZeroU64::new(100).expect("it is not zero");
        PastWork {
            days: KEPT_DAYS,
            seats,
            messages_per_minute: 0.0,
            asks_per_minute: 0.0,
            locks_per_minute: 0.0,
            conversations: 0,
            spenders: 0,
        }
    }
}

impl PastWork {
    pub fn retained(&self) -> Retained {
        let of = |per_minute: f64, kept: f64| (per_minute * self.days.min(kept) * 1440.0).round() as u64;
        let [messages, asks] = [self.messages_per_minute, self.asks_per_minute].map(|rate| of(rate, KEPT_DAYS));
        Retained { messages, asks, locks: of(self.locks_per_minute, LOCK_KEPT_DAYS) }
    }

    /// Writes the records, with names from `aged0` on. A second call writes the same names.
    pub async fn write<S: Store>(&self, env: &Env, store: &Coordination<Buckets<S>>) -> Result<Retained, Error> {
        let retained = self.retained();
        let at = env.wall();
        let seat = |number: u64| format!("s{}", number % self.seats);
        let mut outcome = Outcome::new(End::Done, at);
        outcome.reply = Some("x".repeat(REPLY_BYTES));
        outcome.tokens = Some(1000);
        outcome.rounds = Some(1);
        // The node's own slots would make every user of the testbed compile the node's database.
        let ledger = store.buckets().of(&LEDGER).open().await?;
        let chains = Table::<S, Chain>::on(store.buckets().of(&CHANNELS).clone());
        let histories = Table::<S, History>::on(store.buckets().of(&HISTORIES).clone());
        let outcome = serde_json::to_vec(&outcome).expect("it has a JSON form");
        let conclude = async |seat: &str, id: &str| {
            Ok(create(ledger, &ledger::key(seat, id)?, outcome.clone().into()).await.map(drop)?)
        };
        each(retained.messages, async |number| conclude(&seat(number), &format!("aged{number}")).await).await?;
        let ask = async |number| {
            let asker = seat(number);
            let asked = seat(number + 1);
            let turn = format!("aged{number}");
            let mut chain = Chain::new(&turn, at);
            let id = MessageId::ask(&turn, 1);
            chain.add("call", &asker, None, at).expect("a new chain has room");
            let channel =
                Channel { messages: 2, closed_at: Some(at), ..Channel::open(&id.to_string(), &asker, &asked, at) };
            let _created = (chains.upsert(&chain, 0).await?, store.channels().create(&channel).await?);
            conclude(&asked, &channel.id).await?;
            conclude(&asker, &id.answer().to_string()).await
        };
        each(retained.asks, ask).await?;
        let converse = async |number| {
            let mut record = History::new(&seat(number), Some(&format!("aged{number}").parse()?));
            record.exchanges.push(Exchange { at, asked: "a question".to_owned(), replied: "x".repeat(REPLY_BYTES) });
            Ok(histories.create(&record).await.map(drop)?)
        };
        each(self.conversations, converse).await?;
        let windows = Windows::at(at, &Zone::parse("zone", "UTC")?)?;
        let spend = async |number| {
            Ok(store.budgets().post_charge_seat(&format!("s{number}"), 1000, &windows).await.map(drop)?)
        };
        each(self.spenders, spend).await?;
        let lock = async |number| {
            // A refusal means that the record exists, from an attempt that was in doubt.
            if let Acquire::Held(lease) = store.acquire(&format!("lock:aged{number}"), Duration::from_secs(60)).await? {
                lease.release().await?;
            }
            Ok(())
        };
        each(retained.locks, lock).await?;
        Ok(retained)
    }
}

/// Makes many writes at once. Each can be repeated, so an election does not end the whole fill.
async fn each(count: u64, write: impl AsyncFn(u64) -> Result<(), Error>) -> Result<(), Error> {
    let repeated = async |number| {
        for _ in 1..WRITE_ATTEMPTS {
            if let Ok(()) = Box::pin(write(number)).await {
                return Ok(());
            }
        }
        Box::pin(write(number)).await
    };
    stream::iter(0..count).map(repeated).buffer_unordered(CONCURRENT_WRITES).try_collect().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn month_leaves_a_week_of_messages_and_asks_and_three_hours_of_locks() {
        let work = PastWork {
            days: 30.0,
            messages_per_minute: 1.0,
            asks_per_minute: 4.6,
            locks_per_minute: 10.0,
            ..PastWork::default()
        };
        assert_eq!(work.retained(), Retained { messages: 10_080, asks: 46_368, locks: 1800 });
        assert_eq!(PastWork { days: 1.0, ..work }.retained().messages, 1440);
    }
}
