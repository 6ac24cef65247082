//! Turns against a scripted provider over HTTP, on a store in memory.

mod asks;
mod breaker;
mod context;
mod conversations;
mod costs;
mod elections;
mod ends;
mod erasure;
mod fences;
mod held;
mod journal;
mod lanes;
mod loops;
mod memory;
mod open_work;
mod outages;
mod owners;
mod providers;
mod reservations;
mod tools;

use std::sync::Arc;
use std::time::Duration;

use coordproto::window::Windows;
use crewlet_state::applied::Applied;
use crewlet_state::applied::values::Values;
use crewlet_state::database::EventQuery;
use crewlet_state::observe::waits::Waits;
use engine::slots::budgets::ScopeUsage;
use engine::store::faulty::Fault;
use futures_util::future::join_all;
use kit::provider::{self, Provider, Reply};
use nodeproto::company::Company;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::*;
use crate::testing::{self};

/// How long something may take on a busy machine.
const SOON: Duration = Duration::from_secs(30);

pub(super) type Fleet = testing::Fleet<Agents>;

pub(super) struct Agents;

/// A node that runs turns.
struct Node {
    turns: Turns,
    runtime: Runtime,
    servers: Servers,
    local: Database,
    fleet_store: FleetStore,
    waits: Waits,
}

/// What these tests compare of an attempt's result.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Ended {
    Done { reply: String },
    Deferred { why: String },
    NoBudget(Box<Refused>),
    Failed { error: String },
    Fenced,
}

impl From<Result<Outcome, AttemptStop>> for Ended {
    fn from(result: Result<Outcome, AttemptStop>) -> Ended {
        match result {
            Ok(outcome) => Ended::Done { reply: outcome.reply.unwrap_or_default() },
            Err(AttemptStop::Waits(_, why) | AttemptStop::Aside(_, why, _)) => Ended::Deferred { why },
            Err(AttemptStop::Overtaken) => Ended::Deferred { why: "overtaken".to_owned() },
            Err(AttemptStop::NoBudget(refused)) => Ended::NoBudget(refused),
            Err(AttemptStop::Refused(error) | AttemptStop::Failed { error, .. }) => Ended::Failed { error },
            Err(AttemptStop::Fenced) => Ended::Fenced,
        }
    }
}

impl Fleet {
    pub(super) fn new() -> Fleet {
        testing::fleet(7).with_part(Agents)
    }

    fn with_bursts() -> Fleet {
        testing::fleet_with_bursts(7).with_part(Agents)
    }

    /// Starts a node that serves `company`.
    async fn node(&self, name: &str, company: &Value) -> Node {
        let (env, fleet_store) = (self.env.clone(), self.join(name).await);
        let local = self.database(&env, name).await;
        let (runtime, servers) = (Runtime::default(), Servers::new(env.clone()));
        runtime.publish(applied(company, ["sk-one", "sk-two"]));
        let turns = Turns::new(
            Faults::new(env.clone()),
            TurnOptions {
                env,
                fleet_store: fleet_store.clone(),
                local: local.clone(),
                runtime: runtime.clone(),
                servers: servers.clone(),
            },
        );
        Node { turns, runtime, servers, local, fleet_store, waits: Waits::new(self.env.clone()) }
    }

    async fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        self.within(SOON).every_ms(10).until(what, async || holds()).await;
    }
}

impl Node {
    /// Runs a turn with one delivery.
    async fn says(&self, seat: &Seat, text: &str) -> Ended {
        self.attempt(seat, None, &[delivery(text)]).await
    }

    /// One attempt outside of a seat's loop, so that nothing repeats it. It goes on from the journal of an earlier one.
    async fn attempt(&self, seat: &Seat, conversation: Option<&ConversationKey>, deliveries: &[Delivery]) -> Ended {
        let head = SharedHead::default();
        let mut journal = TurnJournal::new(&self.turns.0.options.env, &self.fleet_store, &self.waits, seat, &head);
        let attempt = async {
            journal.read_head().await?;
            journal.find(deliveries);
            journal.close_abandoned(journal.unattended()).await?;
            if let Some(turn) = journal.turn().cloned() {
                journal.resume(turn).await?;
            }
            journal.ensure_held()?;
            let spent = &mut AttemptCost::default();
            let pace = &AttemptPace::at_once();
            let attempt = TurnAttempt { seat, conversation, deliveries, journal: &mut journal, spent, pace };
            let outcome = self.turns.attempt(attempt).await?;
            journal.close(deliveries.len()).await?;
            Ok(outcome)
        };
        tokio::select! {
            biased;
            result = Box::pin(attempt) => Ended::from(result),
            () = seat.fenced() => Ended::Fenced,
        }
    }

    /// The counters of the company and of a seat.
    async fn used(&self, seat: &str) -> ScopeUsage {
        let zone = &company_of(&self.runtime).company.time_zone;
        let windows = Windows::at(self.turns.0.options.env.wall(), zone).unwrap();
        self.fleet_store.budgets().used(seat, &windows).await.unwrap()
    }

    /// The payloads of the turns in the event log, the newest first.
    async fn events(&self) -> Vec<Value> {
        let query = EventQuery { kind: Some(TURN_ENDED.to_owned()), limit: 400, ..EventQuery::default() };
        let rows = self.local.events(&query).await.unwrap();
        join_all(rows.iter().map(async |row| self.local.event(&row.id).await.unwrap().unwrap().payload)).await
    }
}

fn company_of(runtime: &Runtime) -> Arc<Applied> {
    runtime.current().expect("a company")
}

/// A company with one provider that has two keys.
fn company(url: &str) -> Value {
    let provider = json!({"base_url": url, "model": "m1", "api_keys": ["${ONE}", "${TWO}"]});
    let ada = json!({"title": "Counter", "instructions": "Count things."});
    json!({"name": "Acme", "providers": {"main": provider}, "roles": {"ada": ada, "bob": {}, "eve": {}}})
}

fn applied(company: &Value, keys: [&str; 2]) -> Arc<Applied> {
    let secrets = ["ONE", "TWO"].into_iter().zip(keys);
    let secrets = secrets.map(|(name, key)| (name.to_owned(), Ok(Zeroizing::new(key.to_owned()))));
    Arc::new(Applied {
        epoch: 1,
        revision: "cfg-1".to_owned(),
        activated_at: jiff::Timestamp::UNIX_EPOCH,
        company: Company::adopt(company).unwrap(),
        values: Values::new(secrets.collect(), Arc::new(|_| None)),
    })
}

fn seat(handle: &str) -> Seat {
    Seat::new(handle, 1, [])
}

fn delivery(text: &str) -> Delivery {
    let (id, from, text) = ("d1".to_owned(), "operator:grace".to_owned(), text.to_owned());
    Delivery { id, from, text, at: jiff::Timestamp::UNIX_EPOCH }
}

fn done(reply: &str) -> Ended {
    Ended::Done { reply: reply.to_owned() }
}

#[tokio::test]
async fn spend_of_concurrent_turns_equals_the_providers_count() {
    let provider = Provider::start(|request| match request.last() {
        // A tool that does not exist: its error is one more round.
        text if text.contains("twice") => Reply::Calls("none", json!({})),
        text => Reply::Says(format!("heard {}", text.len())),
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    let seats = ["ada", "bob", "eve"];
    join_all(seats.map(async |handle| {
        let seat = seat(handle);
        for nth in 0..8 {
            let ended = node.says(&seat, if nth % 2 == 0 { "once" } else { "twice" }).await;
            assert!(matches!(ended, Ended::Done { .. }), "{ended:?}");
        }
    }))
    .await;

    assert_eq!(provider.requests().len(), 3 * (4 + 8));
    let used = join_all(seats.map(async |handle| node.used(handle).await)).await;
    assert!(used.iter().all(|used| used.org.month.spent == provider.tokens()), "{used:?}");
    assert_eq!(used.iter().map(|used| used.seat.month.spent).sum::<u64>(), provider.tokens());
    let events = node.events().await;
    let tokens: u64 = events.iter().map(|event| event["tokens"].as_u64().unwrap()).sum();
    assert_eq!((events.len(), tokens), (24, provider.tokens()));
    assert_eq!((&events[0]["outcome"], &events[0]["from"]), (&json!("done"), &json!(["operator:grace"])));
    assert!(!json!(events).to_string().contains("heard"), "it has no content of a message");
}

#[tokio::test]
async fn next_holder_of_a_seat_knows_what_was_said() {
    let provider = Provider::start(|_| Reply::Says("seven".to_owned())).await;
    let fleet = Fleet::new();
    let company = company(&provider.url);
    let (one, two) = (fleet.node("n1", &company).await, fleet.node("n2", &company).await);
    assert_eq!(one.says(&Seat::new("ada", 1, []), "How many?").await, done("seven"));
    assert_eq!(two.says(&Seat::new("ada", 2, []), "Sure?").await, done("seven"));
    let said: Vec<(String, String)> = provider.requests()[1].body["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|message| ["role", "content"].map(|part| message[part].as_str().unwrap().to_owned()).into())
        .collect();
    let from = "From operator:grace, 1970-01-01T00:00:00Z:\n";
    let want = [
        ("system", "You are Counter of Acme. Your handle is ada.\n\nCount things.".to_owned()),
        ("user", format!("{from}How many?")),
        ("assistant", "seven".to_owned()),
        ("user", format!("{from}Sure?")),
    ];
    assert_eq!(said, want.map(|(role, content)| (role.to_owned(), content)));
}

#[tokio::test]
async fn rotated_key_reaches_the_next_turn() {
    let provider = Provider::start(|_| Reply::Says("yes".to_owned())).await;
    let (fleet, company) = (Fleet::new(), company(&provider.url));
    let node = fleet.node("n1", &company).await;
    assert_eq!(node.says(&seat("ada"), "one").await, done("yes"));
    node.runtime.publish(applied(&company, ["sk-new\n", "sk-two"]));
    assert_eq!(node.says(&seat("ada"), "two").await, done("yes"));
    assert_eq!(provider.keys(), ["sk-one", "sk-new"]);
}

#[tokio::test]
async fn full_budget_stops_the_tools_of_its_round_and_every_later_turn() {
    let provider = Provider::start(|_| Reply::Calls("none", json!({}))).await;
    let mut company = company(&provider.url);
    company["roles"]["ada"]["budget"] = json!({"day": 100});
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company).await;
    // The first round costs 101 tokens. The second turn is refused before its first round, which is recorded too.
    let mut refused_at = None;
    for _ in 0..2 {
        let ended = node.says(&seat("ada"), "work").await;
        let Ended::NoBudget(refused) = &ended else { panic!("{ended:?}") };
        assert_eq!((refused.scope.to_string(), refused.refusal.used), ("seat:ada".to_owned(), 101));
        let used = node.used("ada").await;
        assert_eq!((provider.requests().len(), used.org.month.spent, used.seat.month.spent), (1, 101, 101));
        assert!(used.seat.day.refused_at > refused_at, "{used:?}");
        refused_at = used.seat.day.refused_at;
    }
}
