//! A fleet of real nodes in this process. Their number stays, and a new revision of the company changes the number of seats.
//!
//! [`messages`] gives the seats their turns, and [`renewals`] times the nodes' renewals. Uses [`crate::nodes::in_process`].
//! Tests: `loadgen/tests/scenarios/size.rs`.

mod messages;
mod renewals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet::control::Control;
use crewlet::plane::Plane;
use engine::tasks::{self, Task};
use engine::{Acquire, Coordination};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};

use self::messages::Messages;
use self::renewals::Marker;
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
    /// How many markers ever had a name.
    markers: usize,
    load: Option<Load>,
}

/// What runs while the fleet has one size.
struct Load {
    /// Its own end.
    run: Arc<Run>,
    sending: Task<()>,
    _timing: Task<()>,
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
    let (lease_ttl, dir) = (options.heartbeat * 3, tempfile::tempdir()?);
    // This connection creates the buckets.
    let observer = engine::connect_to(target.access.clone()).node("loadgen").prefix(PREFIX).lease_ttl(lease_ttl);
    let observer = Box::pin(observer.into_future()).await?;
    let settings = |number| in_process::settings(number, &target.access, lease_ttl, dir.path());
    let mut settings: Vec<_> = (0..options.nodes).map(settings).collect();
    let messages = Arc::new(Messages::start(run, &mut settings).await?);
    let work = async |controls: &[Control]| {
        let (run, controls) = (run.clone(), controls.to_vec());
        let of_nodes = controls.iter().filter_map(|control| match &control.deps().plane {
            Plane::Nats(node) => Some((Source::Nodes, node.clone())),
            Plane::Memory(_) => None,
        });
        run.traffic.watch(of_nodes.chain([(Source::Generator, observer.clone())]).collect());
        let mut nodes = Nodes { run, options, observer, controls, messages, seats: 0, markers: 0, load: None };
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
        let held = |control: &Control| match &control.deps().plane {
            Plane::Nats(node) => node.metrics().leases_held("seat"),
            Plane::Memory(_) => None,
        };
        self.controls.iter().filter_map(held).sum()
    }

    /// How many seats each owner holds, if the company's seats and no others have a holder.
    async fn holders(&self) -> Result<Option<BTreeMap<String, usize>>, engine::Error> {
        let (mut holders, mut is_beyond) = (BTreeMap::new(), false);
        for lease in self.observer.list("seat").await? {
            let seat = lease.resource.name().strip_prefix("seat:s").and_then(|seat| seat.parse::<usize>().ok());
            if let Some(seat) = seat {
                is_beyond |= seat >= self.seats;
                *holders.entry(lease.owner).or_default() += 1;
            }
        }
        Ok((!is_beyond && holders.values().sum::<usize>() == self.seats).then_some(holders))
    }

    /// A new marker for each node, once all seats have a holder.
    async fn markers(&mut self) -> Result<Option<Vec<Marker>>, engine::Error> {
        let Some(holders) = self.holders().await? else { return Ok(None) };
        let names = self.markers..;
        self.markers += self.controls.len();
        let marker = async |(control, name): (&Control, usize)| {
            let Plane::Nats(node) = &control.deps().plane else { return Ok(None) };
            let seats = holders.get(node.owner()).copied().unwrap_or_default();
            Ok::<_, engine::Error>(match node.acquire(&format!("seat:marker-{name}"), node.lease_ttl()).await? {
                Acquire::Held(lease) => Some(Marker::new(lease, seats)),
                Acquire::Refused(_) => None,
            })
        };
        join_all(self.controls.iter().zip(names).map(marker)).await.into_iter().collect()
    }

    fn start(&mut self, markers: Vec<Marker>) {
        let (run, Options { heartbeat, turns, .. }) = (self.run.part(), self.options);
        let timing = tasks::spawn(renewals::time(run.clone(), heartbeat, markers));
        let sending = tasks::spawn(self.messages.clone().send_all(run.clone(), self.seats, turns));
        self.load = Some(Load { run, sending, _timing: timing });
    }
}

impl Resize for Nodes {
    fn seats(&self) -> usize {
        self.seats
    }

    fn burst(&self) -> usize {
        self.seats.div_ceil(self.options.nodes)
    }

    fn up_within(&self) -> Duration {
        UP_WITHIN
    }

    async fn resize(&mut self, seats: usize) -> Result<bool, Unavailable> {
        self.pause().await;
        let (run, is_first) = (self.run.clone(), self.seats == 0);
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
            match Box::pin(self.markers()).await {
                Ok(Some(markers)) => {
                    self.start(markers);
                    return Ok(true);
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "seats_unknown"),
            }
            run.before(run.env.now() + LIST_AGAIN).await;
        }
        Ok(false)
    }
}
