//! Shows counters beside their ceilings, as the result of a charge has them. Tests: `engine/node/src/http/services/charges/tests.rs`.

use super::{Ceilings, Usage};
use crate::record::charge::{Spent, SpentWindow};
use crate::window::Period;

impl Spent {
    /// The counters of the company and of a seat, beside their ceilings.
    pub fn new(company: (&Usage, &Ceilings), seat: Option<(&Usage, &Ceilings)>) -> Spent {
        let windows = |(usage, ceilings): (&Usage, &Ceilings)| {
            let window = |period: &Period| SpentWindow {
                period: period.name().to_owned(),
                ends_at: usage[*period].window.end,
                ceiling: ceilings.of(*period),
                spent: usage[*period].spent,
                reserved: None,
                refused_at: usage[*period].refused_at,
            };
            Period::ALL.iter().map(window).collect()
        };
        Spent { company: windows(company), seat: seat.map(windows) }
    }
}
