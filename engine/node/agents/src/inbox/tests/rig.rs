//! Seats with a scripted agent, on a store in memory. The tests of the duties in the crate `crewlet` include this file too.

#![allow(dead_code, reason = "each crate uses a part of it")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet_agents::inbox::{Agent, Inboxes, SkipLog};
use crewlet_agents::seats::Seat;
use crewlet_agents::turn::{AttemptStop, TurnAttempt};
use crewlet_state::applied::Applied;
use crewlet_state::applied::values::Values;
use crewlet_state::database::{Database, EventQuery, TRIGGER_SKIPPED};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::mail::post::send;
use crewlet_state::observe::waits::Waits;
use engine::env::Env;
use engine::tasks::{self, Task};
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::{self, Outcome};
use nodeproto::wait::Reason;
use parking_lot::Mutex;

use crate::testing;

/// The texts of each turn, in their order.
pub(crate) type Turns = Arc<Mutex<Vec<Vec<String>>>>;

pub(crate) type Fleet = testing::Fleet<Worked>;

pub(crate) struct Worked {
    pub(crate) fleet_store: FleetStore,
    pub(crate) turns: Turns,
    pub(crate) local: Database,
}

/// The reply of an attempt, or why it stopped.
pub(crate) type Attempted = Result<&'static str, AttemptStop>;

/// An agent whose attempts are calls of a function.
struct Scripted<R>(Env, R);

impl<R: Fn(Vec<Delivery>) -> F, F: Future<Output = Attempted>> Agent for Scripted<R> {
    async fn attempt(
        &self,
        TurnAttempt { deliveries, pace, .. }: TurnAttempt<'_, '_, '_>,
    ) -> Result<Outcome, AttemptStop> {
        // It may have any effect.
        pace.until_marked().await;
        let reply = (self.1)(deliveries.to_vec()).await?;
        let mut outcome = Outcome::new(outcome::End::Done, self.0.wall());
        outcome.set_reply(reply.to_owned());
        Ok(outcome)
    }
}

/// Works a seat with a scripted agent.
pub(crate) fn spawn_seat<F: Future<Output = Attempted> + Send>(
    env: &Env,
    inboxes: Inboxes,
    seat: Seat,
    run: impl Fn(Vec<Delivery>) -> F + Send + Sync + 'static,
) -> Task<()> {
    let agent = Scripted(env.clone(), run);
    tasks::spawn(async move { inboxes.work(&seat, &agent).await })
}

pub(crate) fn deferred(why: &str) -> Attempted {
    Err(AttemptStop::Waits(Reason::Outage, why.to_owned()))
}

pub(crate) fn failed(error: &str) -> Attempted {
    Err(AttemptStop::Failed { error: error.to_owned(), is_charged: false })
}

impl Fleet {
    pub(crate) async fn send_in(&self, key: &str, id: &str) {
        assert_eq!(send(&self.fleet_store, "ada", Some(&key.parse().unwrap()), &delivery(id)).await, Ok(true));
    }

    pub(crate) async fn new() -> Fleet {
        let fleet = testing::fleet(3);
        let fleet_store = fleet.join("n1").await;
        let local = fleet.database(&fleet.env, "n1").await;
        fleet.with_part(Worked { fleet_store, turns: Turns::default(), local })
    }

    pub(crate) async fn send(&self, ids: &[&str]) {
        for id in ids {
            assert_eq!(send(&self.fleet_store, "ada", None, &delivery(id)).await, Ok(true));
        }
    }

    /// Works the seat. `run` decides how a turn with these texts ends. `None`: never.
    pub(crate) fn work(
        &self,
        seat: &Seat,
        run: impl Fn(&[String]) -> Option<Attempted> + Send + Sync + 'static,
    ) -> Task<()> {
        self.work_in(self.inboxes(), seat, run)
    }

    pub(crate) fn inboxes(&self) -> Inboxes {
        self.inboxes_with(4)
    }

    pub(crate) fn inboxes_with(&self, max_concurrent: usize) -> Inboxes {
        let waits = Waits::new(self.env.clone());
        Inboxes::new(
            self.env.clone(),
            self.fleet_store.clone(),
            self.runtime.clone(),
            max_concurrent,
            waits,
            self.skips(),
        )
    }

    pub(crate) fn skips(&self) -> SkipLog {
        SkipLog::new(&self.env, &self.fleet_store, &self.local)
    }

    /// How many turns failed with this first delivery.
    pub(crate) async fn failures(&self, first: &str) -> usize {
        self.fleet_store.inbox().failures("ada").await.unwrap().record.with(first)
    }

    pub(crate) fn work_in(
        &self,
        inboxes: Inboxes,
        seat: &Seat,
        run: impl Fn(&[String]) -> Option<Attempted> + Send + Sync + 'static,
    ) -> Task<()> {
        let (seat, turns) = (seat.clone(), self.turns.clone());
        let run = move |deliveries: Vec<Delivery>| {
            let texts: Vec<String> = deliveries.into_iter().map(|delivery| delivery.text).collect();
            turns.lock().push(texts.clone());
            let ended = run(&texts);
            async move {
                match ended {
                    Some(ended) => ended,
                    None => std::future::pending().await,
                }
            }
        };
        spawn_seat(&self.env, inboxes, seat, run)
    }

    pub(crate) async fn until(&self, what: &str, is_so: impl AsyncFn() -> bool) {
        self.within(Duration::from_secs(3600))
            .every_ms(100)
            .until_or(is_so, || format!("{what}: {:?}", self.turns.lock()))
            .await;
    }

    pub(crate) async fn is_empty(&self) -> bool {
        self.fleet_store.inbox().seats_waiting().await.unwrap().is_empty()
    }

    pub(crate) async fn dead_letters(&self) -> Vec<String> {
        let letters = self.fleet_store.inbox().dead_letters().await.unwrap();
        letters.into_iter().map(|row| format!("{}: {}", row.record.delivery.id, row.record.error)).collect()
    }
}

pub(crate) fn delivery(id: &str) -> Delivery {
    Delivery { id: id.to_owned(), from: "operator:ada".to_owned(), text: id.to_owned(), at: Timestamp::UNIX_EPOCH }
}

pub(crate) fn done(_: &[String]) -> Option<Attempted> {
    Some(Ok(""))
}

/// A company as it was applied at the start of the epoch.
pub(crate) fn company(document: &serde_json::Value) -> Arc<Applied> {
    Arc::new(Applied {
        epoch: 1,
        revision: "cfg-1".to_owned(),
        activated_at: Timestamp::UNIX_EPOCH,
        company: Company::adopt(document).unwrap(),
        values: Values::new(BTreeMap::new(), Arc::new(|_| None)),
    })
}

/// The payloads of a node's skipped deliveries, by their id and reason.
pub(crate) async fn skipped(local: &Database) -> Vec<serde_json::Value> {
    let query = EventQuery { kind: Some(TRIGGER_SKIPPED.to_owned()), limit: 400, ..EventQuery::default() };
    let mut payloads = Vec::new();
    for row in local.events(&query).await.unwrap() {
        payloads.push(local.event(&row.id).await.unwrap().unwrap().payload);
    }
    payloads.sort_by_key(|payload| (payload["delivery"].to_string(), payload["reason"].to_string()));
    payloads
}
