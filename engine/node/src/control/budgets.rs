//! What the company and each seat have spent, beside their ceilings.
//!
//! Uses the budgets' slot. Tests: `engine/node/tests/http/config.rs`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use coordproto::record::budget::Scope;
use coordproto::reserve::Meter;
use coordproto::tally::{Ceilings, Usage};
use coordproto::window::{Period, Windows};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Control;
use crate::plane::on;

/// The budget of a scope.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BudgetView {
    /// The seat. `None` for the company.
    pub seat: Option<String>,
    /// The current windows, the shortest first.
    pub windows: Vec<WindowView>,
}

/// One window of a budget.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct WindowView {
    /// `day`, `week` or `month`.
    pub period: String,
    /// When the allowance is renewed.
    pub ends_at: Timestamp,
    /// The ceiling in tokens. `None` without one.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub ceiling: Option<NonZeroU64>,
    /// Tokens spent.
    pub spent: u64,
    /// Tokens of open reservations. Absent without any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, nullable = false)]
    pub reserved: Option<NonZeroU64>,
    /// When a call was refused last in it.
    pub refused_at: Option<Timestamp>,
}

impl Control {
    /// The budgets of the company and of every seat that has a ceiling or spent tokens. `None` without a company.
    ///
    /// # Errors
    /// Unknown. Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn budgets(&self) -> Result<Option<Vec<BudgetView>>, engine::Error> {
        let deps = &self.0.deps;
        let Some(applied) = deps.runtime.current() else { return Ok(None) };
        let company = &applied.company;
        let now = deps.plane.time(&deps.env);
        let windows = Windows::at(now, &company.time_zone)?;
        let used = on!(&deps.plane, store => store.budgets().meters(&windows, now).await)?;
        let mut used: BTreeMap<Scope, Meter> = used.into_iter().collect();
        let ceilings = company.roles.iter().map(|(handle, role)| (Scope::Seat(handle.as_str().into()), role.budget));
        let mut scopes: BTreeMap<Scope, Ceilings> = ceilings.collect();
        scopes.insert(Scope::Org, company.budget);
        for scope in used.keys() {
            // A removed seat has spent tokens, and no ceiling.
            scopes.entry(scope.clone()).or_default();
        }
        let unspent = coordproto::tally::used(None, &windows);
        let view = |(scope, ceilings): (Scope, Ceilings)| {
            let usage = used.remove(&scope);
            let capped = Period::ALL.iter().any(|period| ceilings.of(*period).is_some());
            (scope == Scope::Org || capped || usage.is_some()).then(|| BudgetView {
                seat: match scope {
                    Scope::Org => None,
                    Scope::Seat(handle) => Some(handle.into()),
                },
                windows: window_views(usage.map_or((unspent, 0), |meter| (meter.usage, meter.reserved)), &ceilings),
            })
        };
        Ok(Some(scopes.into_iter().filter_map(view).collect()))
    }
}

fn window_views((usage, reserved): (Usage, u64), ceilings: &Ceilings) -> Vec<WindowView> {
    let view = |period: &Period| {
        let used = &usage[*period];
        WindowView {
            period: period.name().to_owned(),
            ends_at: used.window.end,
            ceiling: ceilings.of(*period),
            spent: used.spent,
            reserved: NonZeroU64::new(reserved),
            refused_at: used.refused_at,
        }
    };
    Period::ALL.iter().map(view).collect()
}
