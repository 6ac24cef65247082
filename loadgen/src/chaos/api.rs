//! What a run asks of the nodes' API, and when it calls their fleet whole. Every error says what is missing.
//!
//! Uses only the API, as an operator does. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::fault::Fault;
use coordproto::record::history::Exchange;
use crewlet::control::BudgetView;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use reqwest::{Client, Method, RequestBuilder};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::company::account::{Records, answers, handle, seat_number};
use crate::company::load::true_time;

/// How long a node may take for more than a probe. It gives up a request by itself before that.
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// How many seats are read at once.
const READS: usize = 32;

/// The reply of `/health`.
#[derive(Deserialize)]
pub(super) struct Health {
    pub(super) node: String,
    status: String,
    shutting_down: bool,
    applied_epoch: Option<u64>,
    target_epoch: Option<u64>,
    pub(super) seats: Option<usize>,
    #[serde(default)]
    pub(super) faults: Vec<Fault>,
}

/// The reply of `/query/fleet`.
#[derive(Deserialize)]
pub(super) struct Listing {
    pub(super) seats: Vec<Held>,
    #[serde(default)]
    pub(super) braked: Vec<Braked>,
}

#[derive(Deserialize)]
pub(super) struct Held {
    pub(super) name: String,
    pub(super) node: String,
    pub(super) token: u64,
}

#[derive(Deserialize)]
pub(super) struct Braked {
    pub(super) seat: String,
}

#[derive(Deserialize)]
pub(super) struct DeadLetter {
    pub(super) seat: String,
    pub(super) id: String,
    pub(super) error: Option<String>,
}

/// The reply of `/seats/{handle}/log`.
#[derive(Deserialize)]
pub(super) struct SeatLog {
    pub(super) exchanges: Vec<Exchange>,
    waiting: Vec<Waiting>,
}

#[derive(Deserialize)]
struct Waiting {
    id: String,
    at: Timestamp,
    waiting: Value,
}

/// The nodes, by their place.
pub(super) struct Api {
    pub(super) http: Client,
    pub(super) urls: Vec<String>,
    pub(super) token: String,
    pub(super) seats: usize,
}

/// The body of a successful reply. An empty one reads as null.
async fn reply<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, String> {
    let reply = request.send().await.map_err(|error| error.to_string())?;
    let (status, url) = (reply.status(), reply.url().clone());
    let body = reply.text().await.map_err(|error| format!("{url}: {error}"))?;
    if !status.is_success() {
        return Err(format!("{url}: {status}: {body}"));
    }
    serde_json::from_str(if body.is_empty() { "null" } else { &body }).map_err(|error| format!("{url}: {error}"))
}

impl Api {
    fn request(&self, method: Method, place: usize, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.urls[place % self.urls.len()])).bearer_auth(&self.token)
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, place: usize, path: &str) -> Result<T, String> {
        reply(self.request(Method::GET, place, path).timeout(ANSWER_WITHIN)).await
    }

    pub(super) async fn post(&self, place: usize, path: &str, body: &Value) -> Result<Value, String> {
        reply(self.request(Method::POST, place, path).json(body).timeout(ANSWER_WITHIN)).await
    }

    /// As [`Api::post`], for a client that soon gives up and tries another node.
    pub(super) async fn ask(&self, place: usize, path: &str, body: &Value) -> Result<Value, String> {
        reply(self.request(Method::POST, place, path).json(body)).await
    }

    pub(super) async fn health(&self, place: usize) -> Result<Health, String> {
        reply(self.request(Method::GET, place, "/health")).await
    }

    pub(super) async fn listing(&self, place: usize) -> Result<Listing, String> {
        reply(self.request(Method::GET, place, "/query/fleet")).await
    }

    /// Activates a company, and returns its epoch.
    pub(super) async fn activate(&self, place: usize, company: &Value) -> Result<u64, String> {
        let request = self.request(Method::PUT, place, "/config").header("X-Summary", "loadgen chaos").json(company);
        epoch(&reply(request.timeout(ANSWER_WITHIN)).await?)
    }

    /// Activates the same company again, and returns its epoch.
    pub(super) async fn reload(&self, place: usize) -> Result<u64, String> {
        epoch(&reply(self.request(Method::POST, place, "/config/reload").timeout(ANSWER_WITHIN)).await?)
    }

    pub(super) async fn dead_letters(&self) -> Result<Vec<DeadLetter>, String> {
        let listed: Value = self.get(0, "/dead-letters").await?;
        Vec::deserialize(&listed["dead_letters"]).map_err(|error| format!("/dead-letters: {error}"))
    }

    /// Succeeds if the fleet can do without a node: the replicas that stay have all records.
    pub(super) async fn may_stop(&self, place: usize, node: &str) -> Result<(), String> {
        let answer: Value = self.get(place, &format!("/query/nodes/{node}/stop")).await?;
        if answer["may_stop"] == "yes" { Ok(()) } else { Err(format!("{node} may not stop: {}", answer["reasons"])) }
    }

    /// Succeeds if these nodes serve the newest company, and work the seats that the fleet lists for them. Returns the epoch.
    pub(super) async fn serving(&self, places: &[usize]) -> Result<u64, String> {
        let healths = try_join_all(places.iter().map(|place| self.health(*place))).await?;
        let newest = healths.iter().filter_map(|health| health.target_epoch).max().ok_or("no node has a company")?;
        if let Some(behind) = healths.iter().find(|health| health.applied_epoch != Some(newest) || health.shutting_down)
        {
            let Health { node, status, applied_epoch, .. } = behind;
            return Err(format!("{node} is {status} at epoch {applied_epoch:?}, and the fleet at {newest}"));
        }
        let held: usize = healths.iter().filter_map(|health| health.seats).sum();
        if held != self.seats {
            return Err(format!("the nodes work {held} of {} seats", self.seats));
        }
        let listing = self.listing(places[0]).await?;
        for Health { node, seats, .. } in &healths {
            let listed = listing.seats.iter().filter(|seat| seat.node == *node).count();
            if Some(listed) != *seats {
                return Err(format!("{node} works {seats:?} seats, and the fleet lists {listed} for it"));
            }
        }
        Ok(newest)
    }

    /// Succeeds if no node names a fault, and the fleet can do without any one of them.
    pub(super) async fn sound(&self) -> Result<(), String> {
        let healths = try_join_all((0..self.urls.len()).map(|place| self.health(place))).await?;
        for Health { node, status, faults, .. } in &healths {
            if let Some(Fault { kind, subject, detail, .. }) = faults.first() {
                return Err(format!("{node} names {} {subject}: {detail}", kind.name()));
            }
            if status != "ok" {
                return Err(format!("{node} has the status {status}"));
            }
        }
        try_join_all(healths.iter().enumerate().map(|(place, health)| self.may_stop(place, &health.node)))
            .await
            .map(drop)
    }

    /// Succeeds if no message from before `since` waits.
    pub(super) async fn caught_up(&self, since: Timestamp) -> Result<(), String> {
        for (seat, log) in self.logs().await?.iter().enumerate() {
            if let Some(Waiting { id, waiting, .. }) = log.waiting.iter().find(|it| true_time(it.at, since) < since) {
                return Err(format!("{id} of {} waits: {waiting}", handle(seat)));
            }
        }
        Ok(())
    }

    pub(super) async fn logs(&self) -> Result<Vec<SeatLog>, String> {
        stream::iter(0..self.seats).map(|seat| self.log(seat, seat)).buffered(READS).try_collect().await
    }

    pub(super) async fn log(&self, place: usize, seat: usize) -> Result<SeatLog, String> {
        self.get(place, &format!("/seats/{}/log?limit=1", handle(seat))).await
    }

    /// The budgets and the histories of a fleet at rest. The budgets are left out if their month has ended.
    pub(super) async fn records(&self, is_same_month: impl Fn() -> bool) -> Result<Records, String> {
        let (mut records, mut spent) = (Records::default(), BTreeMap::new());
        for BudgetView { seat, windows } in self.get::<Vec<BudgetView>>(0, "/budgets").await? {
            let month = windows.iter().find(|window| window.period == "month").ok_or("a budget has no month")?;
            spent.insert(seat.as_deref().and_then(seat_number), month.spent);
        }
        records.spent = is_same_month().then_some(spent);
        for log in self.logs().await? {
            records.histories.push(answers(log.exchanges.iter().map(|exchange| &*exchange.replied)));
        }
        Ok(records)
    }
}

fn epoch(reply: &Value) -> Result<u64, String> {
    reply["epoch"].as_u64().ok_or_else(|| format!("an activation has no epoch: {reply}"))
}
