//! The gauges of deliveries, dead letters, the budget and the last backup. At rest, each costs one request a round.
//!
//! Uses the slots `inbox`, `pauses` and `budgets`, and [`crewlet_cluster::backup::last`]. Tests: `gauges/tests.rs`.

use std::collections::HashSet;
use std::time::Duration;

use coordproto::window::{Period, Windows};
use crewlet_cluster::backup::last;
use crewlet_state::observe::metrics::fleet::{
    BUDGET_CEILING, BUDGET_RESERVED, BUDGET_SPENT, DEAD_LETTERS, DELIVERIES_WAITING, LAST_BACKUP_AGE,
    OLDEST_DELIVERY_AGE,
};
use crewlet_state::slots::inbox::{Census, DeadCensus};

use super::Parts;
use super::readings::{Reading, Readings, Topic};

pub(super) async fn deliveries(parts: &Parts, readings: &Readings) {
    let mut census = Census::default();
    loop {
        let began = parts.env.now();
        let counted = parts.fleet_store.inbox().count_waiting(&mut census).await;
        let known = counted.as_ref().ok().copied();
        let waiting = counted.map(|waiting| vec![(&DELIVERIES_WAITING, None, waiting as f64)]);
        readings.set(Topic::Deliveries, began, waiting.map_err(Into::into));
        let oldest = match known {
            Some(0) => Ok(vec![(&OLDEST_DELIVERY_AGE, None, 0.0)]),
            Some(_) => oldest(parts, &mut census).await,
            None => Ok(Vec::new()),
        };
        readings.set(Topic::OldestDelivery, began, oldest);
        parts.next_round(began).await;
    }
}

/// Deliveries wait on purpose for a paused seat, and for a week for a seat that left the company.
async fn oldest(parts: &Parts, census: &mut Census) -> Reading {
    let pauses = parts.fleet_store.pauses().list().await?;
    let paused: HashSet<_> = pauses.into_iter().map(|row| row.record.handle).collect();
    let applied = parts.company();
    let has_left = |seat: &str| applied.as_ref().is_some_and(|applied| !applied.company.roles.contains_key(seat));
    let left_out = |seat: &str| paused.contains(seat) || has_left(seat);
    let longest = parts.fleet_store.inbox().longest_wait(census, left_out).await?;
    Ok(vec![(&OLDEST_DELIVERY_AGE, None, longest.unwrap_or(Duration::ZERO).as_secs_f64())])
}

pub(super) async fn dead_letters(parts: &Parts, readings: &Readings) {
    let mut census = DeadCensus::default();
    loop {
        let began = parts.env.now();
        let counted = parts.fleet_store.inbox().count_dead(&mut census).await;
        let dead = counted.map(|dead| vec![(&DEAD_LETTERS, None, dead as f64)]);
        readings.set(Topic::DeadLetters, began, dead.map_err(Into::into));
        parts.next_round(began).await;
    }
}

pub(super) async fn budget(parts: &Parts, readings: &Readings) {
    loop {
        let began = parts.env.now();
        let applied = parts.company();
        let ceiling = |period: Period| {
            let tokens = applied.as_ref()?.company.budget.of(period)?;
            Some((&BUDGET_CEILING, Some(period.name()), tokens.get() as f64))
        };
        readings.set(Topic::Ceilings, began, Ok(Period::ALL.into_iter().filter_map(ceiling).collect()));
        drop(applied);
        readings.set(Topic::Spend, began, spend(parts).await);
        parts.next_round(began).await;
    }
}

async fn spend(parts: &Parts) -> Reading {
    let Some(applied) = parts.runtime.current() else { return Ok(Vec::new()) };
    let now = parts.fleet_store.time(&parts.env);
    let windows = Windows::at(now, &applied.company.time_zone)?;
    let usage = parts.fleet_store.budgets().meter(None, &windows, now).await?;
    let spent = Period::ALL.map(|period| (&BUDGET_SPENT, Some(period.name()), usage[period].spent as f64));
    Ok(spent.into_iter().chain([(&BUDGET_RESERVED, None, usage.day.reserved as f64)]).collect())
}

pub(super) async fn backup(parts: &Parts, readings: &Readings) {
    loop {
        let began = parts.env.now();
        let age = last::age(&parts.env, &parts.fleet_store).await;
        let age = age.map(|age| vec![(&LAST_BACKUP_AGE, None, age.map_or(f64::INFINITY, |age| age.as_secs_f64()))]);
        readings.set(Topic::Backup, began, age.map_err(Into::into));
        parts.next_round(began).await;
    }
}
