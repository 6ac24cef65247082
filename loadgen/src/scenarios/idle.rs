//! `loadgen idle`: what the nodes of a company cost the brokers while nothing happens.
//!
//! All nodes run [in this process](in_process). They use the buckets of a real fleet, so the run takes only brokers that it starts
//! itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use crewlet::control::Control;
use engine::Coordination;
use engine::jetstream::CostMeter;
use engine::store::nats::NatsStore;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::measure::recorder::Outcome;
use crate::nodes::in_process;
use crate::results::report::Report;
use crate::support::duration::{self, count};
use crate::support::units::percent;

/// The measured phase.
const IDLE: &str = "idle";

const LEASE_TTL: Duration = Duration::from_secs(45);

/// How long all seats may take to get a holder.
const UP_WITHIN: Duration = Duration::from_secs(600);

/// How often the seats are listed, to see that none moves.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// How long the first and the last listing may take.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
Examples:
  loadgen idle
  loadgen idle --nodes 3 --seats 300";

/// Measures what a company's nodes cost the brokers while nothing happens.
#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub(crate) struct IdleArgs {
    /// Nodes, all in this process.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<1, 1_000>)]
    nodes: usize,
    /// Seats of the company.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<1, 100_000>)]
    seats: usize,
}

pub(crate) struct Idle {
    run: Arc<Run>,
    args: IdleArgs,
    brought_up: Mutex<Option<Duration>>,
}

/// The fencing token of each seat.
type Tokens = BTreeMap<String, u64>;

impl Idle {
    /// Lists the seats, and records the listing as an operation.
    async fn list_seats(&self, fleet: &Coordination) -> Result<Tokens, engine::Error> {
        let Run { env, recorder, .. } = &*self.run;
        let now = env.now();
        let started = recorder.op("list").arrival(now).start(now);
        let (listed, cost) = CostMeter::measure(tokens(fleet)).await;
        let outcome = if listed.is_ok() { Outcome::Ok } else { Outcome::Unknown };
        started.finish(outcome, env.now(), cost.requests);
        listed.inspect_err(|error| tracing::debug!(%error, "seats_unknown"))
    }

    /// Counts the seats that have another token than before as an anomaly. Returns whether there are any.
    fn have_moved(&self, before: &Tokens, now: &Tokens) -> bool {
        let moved = before.iter().filter(|(seat, token)| now.get(*seat) != Some(token)).count() as u64;
        if moved > 0 {
            tracing::error!(check = "idle", detail = format!("{moved} seats have moved"), "company_wrong");
            self.run.found.lock().company_wrong += moved;
        }
        moved > 0
    }

    /// Activates a company, waits until the nodes hold all seats, and then measures.
    async fn measure(&self, fleet: &Coordination, control: &Control) -> Result<(), Unavailable> {
        let run = &self.run;
        let began = self.run.env.now();
        let roles: Map<String, Value> =
            (0..self.args.seats).map(|seat| (format!("seat-{seat:05}"), json!({}))).collect();
        in_process::activate(control, json!({"name": "Idle", "roles": roles})).await?;
        while !matches!(self.list_seats(fleet).await, Ok(seats) if seats.len() >= self.args.seats) {
            if run.env.now().since(began) > UP_WITHIN {
                return Err(Unavailable::Client(format!(
                    "not all seats had a holder after {}",
                    duration::format(UP_WITHIN)
                )));
            }
            if run.before(run.env.now() + Duration::from_secs(1)).await {
                return Ok(());
            }
        }
        *self.brought_up.lock() = Some(run.env.now().since(began));
        // Within one TTL, the last hand-overs end and every node renews all its seats.
        if run.before(run.env.now() + LEASE_TTL).await {
            return Ok(());
        }
        let Some(seats) = run.final_read(ANSWERED_WITHIN, async || tokens(fleet).await).await else { return Ok(()) };
        let first = run.env.now();
        run.recorder.measure_from(first);
        run.end_at(first + run.duration);
        run.enter(IDLE);
        while !run.before(run.env.now() + LOOK_EVERY).await {
            if let Ok(now) = self.list_seats(fleet).await
                && self.have_moved(&seats, &now)
            {
                return Ok(());
            }
        }
        run.over().await;
        if !run.is_interrupted()
            && let Some(last) = run.final_read(ANSWERED_WITHIN, async || tokens(fleet).await).await
        {
            self.have_moved(&seats, &last);
        }
        Ok(())
    }
}

async fn tokens(fleet: &Coordination) -> Result<Tokens, engine::Error> {
    let seats = fleet.list("seat").await?;
    Ok(seats.into_iter().map(|lease| (lease.resource.name().to_owned(), lease.epoch)).collect())
}

impl Scenario for Idle {
    const NAME: &'static str = "idle";
    const CLIENTS: &'static str = "nodes";
    /// The database has four.
    const FILES: u64 = 6;

    type Args = IdleArgs;

    fn ops() -> Vec<&'static str> {
        vec!["list"]
    }

    fn clients(args: &IdleArgs) -> usize {
        args.nodes
    }

    fn new(args: IdleArgs, run: Arc<Run>) -> Idle {
        Idle { run, args, brought_up: Mutex::default() }
    }

    async fn work(&self, target: &Target, _: &NatsStore) -> Result<(), Unavailable> {
        self.run.enter("bring_up");
        // This connection creates the buckets.
        let fleet = engine::connect_to(target.access.clone()).node("loadgen").lease_ttl(LEASE_TTL);
        let fleet = Box::pin(fleet.into_future()).await?;
        let dir = tempfile::tempdir()?;
        let settings = |number| in_process::settings(number, &target.access, LEASE_TTL, dir.path());
        let measure = async |controls: &[Control]| self.measure(&fleet, &controls[controls.len() - 1]).await;
        Box::pin(in_process::with_nodes(&self.run, (0..self.args.nodes).map(settings).collect(), measure))
            .await
            .map(drop)
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let brought_up = self.brought_up.lock().map(duration::format);
        let cpu = self.run.brokers_cpu(IDLE).map(|(percent, _)| percent);
        vec![
            ("duration", duration::format(self.run.duration).into()),
            ("brought_up", json!(brought_up)),
            ("figures", json!({"brokers_cpu_percent": cpu})),
        ]
    }

    fn remarks(report: &Report) -> Vec<String> {
        let cpu = report.params.get("figures").and_then(|figures| figures["brokers_cpu_percent"].as_f64());
        cpu.map(|cpu| format!("brokers' CPU {} of a core", percent(cpu))).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn seat_with_another_token_or_without_a_holder_has_moved() {
        let run = crate::harness::run::tests::run(&Env::seeded(1), &Idle::ops(), LOOK_EVERY);
        let idle = Idle::new(IdleArgs { nodes: 1, seats: 2 }, run);
        let tokens = |a: u64, b: &[u64]| -> Tokens {
            [("a".to_owned(), a)].into_iter().chain(b.iter().map(|b| ("b".to_owned(), *b))).collect()
        };
        let before = tokens(1, &[1]);
        assert!(!idle.have_moved(&before, &before));
        assert!(idle.have_moved(&before, &tokens(1, &[2])));
        assert!(idle.have_moved(&before, &tokens(2, &[])));
        assert_eq!(idle.run.found.lock().company_wrong, 3);
    }
}
