//! What a run asks of the nodes' API, and when it calls their fleet whole. Every error says what is missing.
//!
//! Uses only the API, as an operator does. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use crewlet::client::Client;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use nodeproto::api::budgets::BudgetView;
use nodeproto::api::node::{Health, MayStop};
use nodeproto::api::seats::SeatLog;
use nodeproto::fault::Fault;
use serde_json::Value;

use super::busy;
use crate::nodes::account::{Records, answers, handle, seat_number};
use crate::nodes::load::true_time;

/// How long a node may take for more than a probe. It gives up a request by itself before that.
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// How many seats are read at once.
const READS: usize = 32;

/// The nodes, by their place.
pub(super) struct Api {
    pub(super) nodes: Vec<Client>,
    pub(super) seats: usize,
}

impl Api {
    /// A client that soon gives up, so that its caller tries another node.
    pub(super) fn node(&self, place: usize) -> &Client {
        &self.nodes[place % self.nodes.len()]
    }

    /// A client that waits as long as the node does.
    pub(super) fn patient(&self, place: usize) -> Client {
        self.node(place).within(ANSWER_WITHIN)
    }

    /// Activates a company, and returns its epoch.
    pub(super) async fn activate(&self, place: usize, company: &Value) -> Result<u64, String> {
        Ok(self.patient(place).activate(company, "loadgen chaos").await?.epoch)
    }

    /// Succeeds if the fleet can do without a node: the replicas that stay have all records.
    pub(super) async fn may_stop(&self, place: usize, node: &str) -> Result<(), String> {
        let check = self.patient(place).check_stop(node).await?;
        if check.may_stop == MayStop::Yes { Ok(()) } else { Err(format!("{node} may not stop: {:?}", check.reasons)) }
    }

    /// Succeeds if these nodes serve the newest company, and work the seats that the fleet lists for them. Returns the epoch.
    pub(super) async fn serving(&self, places: &[usize]) -> Result<u64, String> {
        let healths = try_join_all(places.iter().map(|place| self.node(*place).health())).await?;
        let newest = healths.iter().filter_map(|health| health.target_epoch).max().ok_or("no node has a company")?;
        if let Some(behind) = healths.iter().find(|health| health.applied_epoch != Some(newest) || health.shutting_down)
        {
            let Health { node, status, applied_epoch, .. } = behind;
            return Err(format!("{node} is {status} at epoch {applied_epoch:?}, and the fleet at {newest}"));
        }
        let held: usize = healths.iter().filter_map(|health| health.seats).sum();
        let all = self.seats + busy::SEATS.len();
        if held != all {
            return Err(format!("the nodes work {held} of {all} seats"));
        }
        let listing = self.node(places[0]).fleet().await?;
        for Health { node, seats, .. } in &healths {
            let listed = listing.seats.iter().filter(|seat| seat.node == *node).count();
            if Some(listed) != *seats {
                return Err(format!("{node} works {seats:?} seats, and the fleet lists {listed} for it"));
            }
        }
        Ok(newest)
    }

    /// Succeeds if no node names a fault, and a fleet of several can do without any one of them.
    pub(super) async fn sound(&self) -> Result<(), String> {
        let healths = try_join_all(self.nodes.iter().map(Client::health)).await?;
        for Health { node, status, faults, .. } in &healths {
            if let Some(Fault { kind, subject, detail, .. }) = faults.first() {
                return Err(format!("{node} names {} {subject}: {detail}", kind.name()));
            }
            if status != "ok" {
                return Err(format!("{node} has the status {status}"));
            }
        }
        if self.nodes.len() == 1 {
            return Ok(());
        }
        try_join_all(healths.iter().enumerate().map(|(place, health)| self.may_stop(place, &health.node)))
            .await
            .map(drop)
    }

    /// Succeeds if no message from before `since` waits.
    pub(super) async fn caught_up(&self, since: Timestamp) -> Result<(), String> {
        for (seat, log) in self.logs().await?.iter().enumerate() {
            if let Some(row) = log.waiting.iter().find(|it| true_time(it.at, since) < since) {
                return Err(format!("{} of {} waits: {}", row.id, handle(seat), row.waiting.why));
            }
        }
        Ok(())
    }

    pub(super) async fn logs(&self) -> Result<Vec<SeatLog>, String> {
        stream::iter(0..self.seats).map(|seat| self.log(seat, seat)).buffered(READS).try_collect().await
    }

    pub(super) async fn log(&self, place: usize, seat: usize) -> Result<SeatLog, String> {
        Ok(self.patient(place).seat_log(&handle(seat), 1).await?)
    }

    /// The budgets and the histories of a fleet at rest. The budgets are left out if their month has ended.
    pub(super) async fn records(&self, is_same_month: impl Fn() -> bool) -> Result<Records, String> {
        let mut records = Records::default();
        let mut spent = BTreeMap::new();
        let mut busy_tokens = 0;
        for BudgetView { seat, windows } in self.patient(0).budgets().await? {
            let month = windows.iter().find(|window| window.period == "month").ok_or("a budget has no month")?;
            if seat.as_deref().is_some_and(|seat| busy::SEATS.contains(&seat)) {
                busy_tokens += month.spent;
            } else {
                spent.insert(seat.as_deref().and_then(seat_number), month.spent);
            }
        }
        spent.entry(None).and_modify(|company| *company = company.saturating_sub(busy_tokens));
        records.company_in_doubt = busy::TOKENS_IN_DOUBT;
        records.spent = is_same_month().then_some(spent);
        for log in self.logs().await? {
            records.histories.push(answers(log.exchanges.iter().map(|exchange| &*exchange.replied)));
        }
        Ok(records)
    }
}
