//! A fleet of real nodes in this process. Their number stays, and a new revision of the company changes the number of seats.
//!
//! [`messages`] gives the seats their turns, and [`renewals`] times the nodes' renewals. Uses [`crate::nodes::in_process`].
//! Tests: `loadgen/tests/scenarios/size.rs`.

mod messages;
mod renewals;

use std::sync::Arc;
use std::time::Duration;

use crewlet::control::Control;
use engine::Coordination;
use engine::coordination::keeper::seats_per_burst;
use engine::tasks::{self, Task};
use serde_json::{Map, Value, json};

use self::messages::Messages;
use super::Resize;
use crate::harness::run::Run;
use crate::harness::target::{Target, Unavailable};
use crate::measure::traffic::Source;
use crate::nodes::in_process;
use crate::support::limits;
use crate::support::rate::Rate;

/// The first part of the names of a real fleet's buckets.
pub(super) const PREFIX: &str = "crewlet";

/// The open files of a node: its connection, its database, and both ends of its connections to the provider.
const FILES: u64 = 40;

/// How often the nodes' own counts of their seats are read. This needs no request.
const COUNT_EVERY: Duration = Duration::from_millis(250);

/// The wait after a listing that did not confirm those counts.
const LIST_AGAIN: Duration = Duration::from_secs(2);

/// How long a new number of seats may take.
const UP_WITHIN: Duration = Duration::from_secs(180);

/// The settings of the fleet.
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) nodes: usize,
    pub(super) heartbeat: Duration,
    /// Messages to each seat.
    pub(super) turns: Rate,
}

pub(super) struct Nodes {
    run: Arc<Run>,
    options: Options,
    /// The generator's own connection.
    observer: Coordination,
    controls: Vec<Control>,
    messages: Arc<Messages>,
    seats: usize,
    load: Option<Load>,
}

/// What runs while the fleet has one size.
struct Load {
    /// Its own end.
    run: Arc<Run>,
    sending: Task<()>,
    _timing: Vec<Task<()>>,
}

fn handle(seat: usize) -> String {
    format!("s{seat}")
}

/// Starts the nodes, does `work` with them, and stops them. `None` if the run ended before they served.
pub(super) async fn with<T>(
    run: &Arc<Run>,
    target: &Target,
    options: Options,
    work: impl AsyncFnOnce(&mut Nodes) -> Result<T, Unavailable>,
) -> Result<Option<T>, Unavailable> {
    let brokers = target.members().map_or(0, |(members, _)| members.len() as u8);
    limits::ensure((options.nodes, "nodes", FILES), brokers).map_err(std::io::Error::other)?;
    let lease_ttl = options.heartbeat * 3;
    let dir = tempfile::tempdir()?;
    // This connection creates the buckets.
    let observer = engine::connect_to(target.access.clone()).node("loadgen").prefix(PREFIX).lease_ttl(lease_ttl);
    let observer = Box::pin(observer.into_future()).await?;
    let settings = |number| in_process::settings(number, &target.access, lease_ttl, dir.path());
    let mut settings: Vec<_> = (0..options.nodes).map(settings).collect();
    let messages = Arc::new(Messages::start(run, &mut settings).await?);
    let work = async |controls: &[Control]| {
        let run = run.clone();
        let controls = controls.to_vec();
        let of_nodes = controls.iter().map(|control| (Source::Nodes, control.deps().fleet_store.connection()));
        let all = of_nodes.chain([(Source::Generator, observer.connection())]);
        run.traffic.watch(all.filter_map(|(source, connection)| Some((source, connection?.clone()))).collect());
        let mut nodes = Nodes { run, options, observer, controls, messages, seats: 0, load: None };
        let done = work(&mut nodes).await;
        nodes.pause().await;
        nodes.run.traffic.watch(Vec::new());
        done
    };
    Box::pin(in_process::with_nodes(run, settings, work)).await
}

impl Nodes {
    /// Sends no more messages, and waits until the nodes have answered the last ones.
    async fn pause(&mut self) {
        if let Some(Load { run, sending, .. }) = self.load.take() {
            run.end_at(run.env.now());
            run.drain(vec![sending]).await;
        }
    }

    /// How many seats the nodes hold, by their own counts.
    fn held(&self) -> u64 {
        let held = |control: &Control| control.deps().fleet_store.metrics().leases_held("seat");
        self.controls.iter().filter_map(held).sum()
    }

    /// Whether the company's seats and no others have a holder.
    async fn are_all_held(&self) -> Result<bool, engine::Error> {
        let leases = self.observer.list("seat").await?;
        let numbers = leases.iter().filter_map(|lease| lease.resource.name().strip_prefix("seat:s")?.parse().ok());
        let numbers: Vec<usize> = numbers.collect();
        Ok(numbers.len() == self.seats && numbers.iter().all(|seat| *seat < self.seats))
    }

    fn start(&mut self) {
        let run = self.run.part();
        let turns = self.options.turns;
        let time = |control: &Control| {
            tasks::spawn(renewals::time(run.clone(), control.deps().fleet_store.observe_renewals()))
        };
        let timing = self.controls.iter().map(time).collect();
        let sending = tasks::spawn(self.messages.clone().send_all(run.clone(), self.seats, turns));
        self.load = Some(Load { run, sending, _timing: timing });
    }
}

impl Resize for Nodes {
    fn seats(&self) -> usize {
        self.seats
    }

    fn burst(&self) -> usize {
        seats_per_burst(self.seats.div_ceil(self.options.nodes))
    }

    fn up_within(&self) -> Duration {
        UP_WITHIN
    }

    async fn resize(&mut self, seats: usize) -> Result<bool, Unavailable> {
        self.pause().await;
        let run = self.run.clone();
        let is_first = self.seats == 0;
        let by = run.env.now() + UP_WITHIN;
        let roles: Map<String, Value> = (0..seats).map(|seat| (handle(seat), json!({}))).collect();
        let company = json!({"name": "Size", "providers": {"main": self.messages.provider()}, "roles": roles});
        // An activation that failed may still take effect.
        self.seats = seats;
        match in_process::activate(&self.controls[0], company).await {
            Ok(()) => {}
            Err(error) if is_first => return Err(error),
            Err(error) => tracing::warn!(%error, "nodes_not_added"),
        }
        while run.env.now() < by && !run.before(run.env.now() + COUNT_EVERY).await {
            if self.held() != seats as u64 {
                continue;
            }
            match Box::pin(self.are_all_held()).await {
                Ok(true) => {
                    self.start();
                    return Ok(true);
                }
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "seats_unknown"),
            }
            run.before(run.env.now() + LIST_AGAIN).await;
        }
        Ok(false)
    }
}
