//! Converts between counters and the receipt of a charge, which shows them beside their ceilings.
//!
//! Tests: `engine/node/src/http/services/charges/tests.rs`, `engine/tests/engine/budget/ids.rs`.

use std::num::NonZeroU64;

use jiff::SignedDuration;

use super::{CeilingRefusal, Ceilings, Usage, WindowUsage};
use crate::record::budget::BudgetScope;
use crate::record::charge::{ChargeReceipt, Spent, SpentWindow};
use crate::window::{ByPeriod, Period, Windows, Zone};

impl Spent {
    /// The counters of the company and of a seat, beside their ceilings.
    pub fn new(company: (&Usage, &Ceilings), seat: Option<(&Usage, &Ceilings)>) -> Spent {
        let windows = |(usage, ceilings): (&Usage, &Ceilings)| {
            let window = |period: &Period| SpentWindow {
                period: period.name().to_owned(),
                ends_at: usage[*period].window.end,
                ceiling: ceilings.of(*period),
                spent: usage[*period].spent,
                reserved: NonZeroU64::new(usage[*period].reserved),
                refused_at: usage[*period].refused_at,
            };
            Period::ALL.iter().map(window).collect()
        };
        Spent { company: windows(company), seat: seat.map(windows) }
    }
}

impl ChargeReceipt {
    /// The counters of the seat, or of the company if the charge had no seat; or the scope that refused it, and why.
    ///
    /// `None` for a stored receipt that lacks a window which it should have.
    pub fn result(&self, zone: &Zone) -> Option<Result<Usage, (BudgetScope, CeilingRefusal)>> {
        let Spent { company, seat } = &self.spent;
        let Some(full) = &self.refused_by else {
            let windows = seat.as_ref().unwrap_or(company);
            let used = |period| find(windows, period)?.used(period, zone);
            return Some(Ok(ByPeriod {
                day: used(Period::Day)?,
                week: used(Period::Week)?,
                month: used(Period::Month)?,
            }));
        };
        let (scope, windows) = match &full.seat {
            Some(handle) => (BudgetScope::Seat(handle.as_str().into()), seat.as_ref()?),
            None => (BudgetScope::Org, company),
        };
        let period = Period::ALL.into_iter().find(|period| period.name() == full.period)?;
        let shown = find(windows, period)?;
        let refusal =
            CeilingRefusal { window: shown.used(period, zone)?.window, used: shown.spent, limit: shown.ceiling? };
        Some(Err((scope, refusal)))
    }
}

fn find(windows: &[SpentWindow], period: Period) -> Option<&SpentWindow> {
    windows.iter().find(|window| window.period == period.name())
}

impl SpentWindow {
    fn used(&self, period: Period, zone: &Zone) -> Option<WindowUsage> {
        let last_instant = self.ends_at.checked_sub(SignedDuration::from_nanos(1)).ok()?;
        let window = Windows::at(last_instant, zone).ok()?[period];
        let reserved = self.reserved.map_or(0, NonZeroU64::get);
        Some(WindowUsage { window, spent: self.spent, reserved, refused_at: self.refused_at })
    }
}
