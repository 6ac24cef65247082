//! Reservations: calls in flight cannot pass a ceiling.

use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::slots::budgets::{Budgets, Caps, Terms};
use engine::store::Store;
use futures_util::future::join_all;

use crate::Fixture;

/// Four processes reserve at once, beside plain charges. The seats of refused calls keep nothing.
pub async fn exactly_the_reservations_that_fit_are_held<S: Store>(t: Fixture<S>) {
    let mut processes = Vec::new();
    for _ in 0..4 {
        processes.push(Budgets::open(&t.store, &t.settings()).await.expect("the bucket opens"));
    }
    let now = "2026-09-23T12:00:00Z".parse().unwrap();
    let windows = Windows::at(now, &Zone::parse("timezone", "UTC").unwrap()).unwrap();
    let caps = Caps { org: Ceilings::parse([("day", 1099)]).unwrap(), ..Caps::default() };
    let sums = async || {
        let meters = processes[0].meters(&windows, now).await.unwrap();
        meters.iter().fold((0, 0), |sum, (_, meter)| (sum.0 + meter.day.spent, sum.1 + meter.day.reserved))
    };
    for (fit, spent) in [(10, 30), (5, 560)] {
        let reserve = async |at: usize| {
            let (budgets, seat) = (&processes[at % 4], format!("s{at}"));
            let terms = Terms::new(Some(&seat), 100, caps);
            let (held, charged) =
                tokio::join!(budgets.reserve(&terms, &windows, now), budgets.post_charge(&seat, 1, &windows));
            charged.unwrap();
            held.unwrap()
        };
        let held = Vec::from_iter(join_all((0..30).map(reserve)).await.into_iter().flatten());
        assert_eq!((held.len() as u64, sums().await), (fit, (2 * spent, 2 * fit * 100)));
        let settle = async |(at, held): (usize, _)| processes[at % 4].settle(held, 50, &windows, now).await.unwrap();
        join_all(held.into_iter().enumerate().map(settle)).await;
        assert_eq!(sums().await, (2 * (spent + fit * 50), 0));
    }
}
