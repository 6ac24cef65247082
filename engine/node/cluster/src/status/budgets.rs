//! What the company and each seat have spent, beside their ceilings.
//!
//! Uses the budgets' slot. Tests: `engine/node/tests/http/config.rs`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use coordproto::record::budget::BudgetScope;
use coordproto::tally::{Ceilings, Usage};
use coordproto::window::{Period, Windows};
use nodeproto::api::budgets::{BudgetView, WindowView};

use super::Sources;

/// The budgets with a ceiling or a spend. `None` without a company.
pub async fn read(sources: Sources<'_>) -> Result<Option<Vec<BudgetView>>, engine::Error> {
    let Some(applied) = sources.runtime.current() else { return Ok(None) };
    let company = &applied.company;
    let now = sources.fleet_store.time(sources.env);
    let windows = Windows::at(now, &company.time_zone)?;
    let used = sources.fleet_store.budgets().meters(&windows, now).await?;
    let mut used: BTreeMap<BudgetScope, Usage> = used.into_iter().collect();
    let ceilings = company.roles.iter().map(|(handle, role)| (BudgetScope::Seat(handle.as_str().into()), role.budget));
    let mut scopes: BTreeMap<BudgetScope, Ceilings> = ceilings.collect();
    scopes.insert(BudgetScope::Org, company.budget);
    for scope in used.keys() {
        // A removed seat has spent tokens, and no ceiling.
        scopes.entry(scope.clone()).or_default();
    }
    let unspent = coordproto::tally::used(None, &windows);
    let view = |(scope, ceilings): (BudgetScope, Ceilings)| {
        let usage = used.remove(&scope);
        let capped = Period::ALL.iter().any(|period| ceilings.of(*period).is_some());
        (scope == BudgetScope::Org || capped || usage.is_some()).then(|| BudgetView {
            seat: match scope {
                BudgetScope::Org => None,
                BudgetScope::Seat(handle) => Some(handle.into()),
            },
            windows: window_views(&usage.unwrap_or(unspent), &ceilings),
        })
    };
    Ok(Some(scopes.into_iter().filter_map(view).collect()))
}

fn window_views(usage: &Usage, ceilings: &Ceilings) -> Vec<WindowView> {
    let view = |period: &Period| {
        let used = &usage[*period];
        WindowView {
            period: period.name().to_owned(),
            ends_at: used.window.end,
            ceiling: ceilings.of(*period),
            spent: used.spent,
            reserved: NonZeroU64::new(used.reserved),
            refused_at: used.refused_at,
        }
    };
    Period::ALL.iter().map(view).collect()
}
