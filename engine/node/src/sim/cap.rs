//! A company whose calls are reserved: its HTTP clients, and the check that all bills fit its ceiling.
//!
//! Uses `clients`. Tests: `batch` and `scripts`.

use std::collections::BTreeMap;

use coordproto::record::budget::BudgetRecord;
use serde_json::json;

use super::SECOND;
use super::checks::Checks;
use super::world::{NODES, World};

#[derive(Default)]
pub(super) struct Cap {
    /// The month's ceiling. It only rises.
    pub(super) ceiling: u64,
    /// What the seats and the clients have really spent.
    pub(super) billed: u64,
    /// What the company's record has spent and reserved.
    counted: u64,
}

impl Checks {
    pub(super) fn cap_counted(&mut self, record: &BudgetRecord) {
        let Some(cap) = &mut self.seen.cap else { return };
        let due = record.newer.get("reservations").map_or_else(|| json!({}), |open| open["due"].clone());
        cap.counted = record.slots.month.spent
            + serde_json::from_value::<BTreeMap<String, u64>>(due).unwrap().values().sum::<u64>();
        self.cap_billed(0);
    }

    pub(super) fn cap_billed(&mut self, tokens: u64) {
        let Some(cap) = &mut self.seen.cap else { return };
        cap.billed += tokens;
        let Cap { ceiling, billed, counted } = *cap;
        self.expect(
            (billed..=ceiling).contains(&counted),
            format_args!("cap: {billed} billed, {counted} counted, of {ceiling}"),
        );
    }
}

impl World {
    /// Gives every later company this ceiling, with reservations.
    pub(super) fn cap_at(&self, ceiling: u64) {
        self.checks().seen.cap.get_or_insert_default().ceiling = ceiling;
    }

    /// One call of a client. It sends each request to two nodes, and sometimes dies before it settles.
    pub(super) async fn spend(&self, id: String) {
        let twice = async |route: &str, body: serde_json::Value| {
            let call = || self.call(self.below(NODES), route, body.clone());
            let (one, other) = futures_util::future::join(call(), call()).await;
            one.0 == 200 || other.0 == 200
        };
        if twice("POST /budgets/reserve", json!({"id": id, "tokens": 1000, "ttl_ms": 20_000})).await {
            let tokens = 1000 - self.draws.below(2) * 100;
            self.checks().cap_billed(tokens);
            self.sleep(self.up_to(SECOND * 10)).await;
            if self.below(10) > 0 {
                twice("POST /budgets/settle", json!({"id": id, "tokens": tokens})).await;
            }
        }
    }
}
