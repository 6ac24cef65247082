//! A node that has booted: it starts its roles, serves, and stops the roles in order.
//!
//! Uses `hosting`, `duty_roles`, `presence` and [`crate::control`]. Tests: `engine/node/tests/node/run.rs`.

use std::time::Duration;

use coordproto::placement;
use crewlet_agents::mcp::Servers;
use crewlet_cluster::backup::gate;
use crewlet_cluster::custody;
use crewlet_state::observe::changes::Changes;
use crewlet_state::stage::Part;
use crewlet_state::support::race::unless;
use engine::env::{Env, Instant};
use engine::tasks::{self, Task};
use futures_util::future::{BoxFuture, FutureExt, join};
use nodeproto::record::change::Kind;
use sd_notify::NotifyState;
use tokio::sync::watch;

use super::boot::BootedNode;
use super::duty_roles::DutyRoles;
use super::hosting::SeatsRole;
use super::presence::{PresenceSources, PresenceTask};
use super::{DRAIN_MIN, RunError, extend_timeout, notify_manager, report_waiting_for};
use crate::control::{self, BootError, Control, Dependencies, Reconciler, Seed};
use crate::duties::runs;
use crate::http::Api;
use crate::http::services::Services;

/// How long the service manager waits for the rest of a stop, after the node has given up its seats.
const STOP_TIMEOUT_AFTER_SEATS: Duration = Duration::from_secs(60);

/// How long a stopping node may take to write its last entries to the fleet's list of changes.
const LAST_CHANGES_TIMEOUT: Duration = Duration::from_secs(2);

/// The roles and services of a node. The fields are in the order of [`RunningNode::stop`], so dropping the node ends
/// its parts in that order too.
pub(super) struct RunningNode<'a> {
    api: &'a Api,
    /// Becomes true when a stop is requested. The presence shows it to the fleet.
    draining: watch::Sender<bool>,
    /// The roles `ingress` and `workers`, and the duties that need no role.
    duties: DutyRoles,
    /// The role `seats`.
    seats: Option<SeatsRole>,
    /// The task of the control plane. It ends by itself only if the control plane cannot start.
    reconciler: BoxFuture<'static, Result<(), BootError>>,
    /// The role `data`. On a node without it, this hands the node's events to the data nodes.
    custody: custody::Handle,
    control: Control,
    /// Only a node with the role `seats` runs MCP servers.
    mcp_servers: Option<Servers>,
    presence: PresenceTask,
    /// The store, the database and the broker, which all of the above use.
    booted: BootedNode,
}

impl<'a> RunningNode<'a> {
    /// Starts every part without waiting. Each part waits by itself for the first poll, a company or the presence.
    pub(super) fn start(mut booted: BootedNode, seed: Option<Seed>, api: &'a Api) -> Result<RunningNode<'a>, RunError> {
        let mcp_servers = booted.has_role(placement::SEATS).then(|| Servers::new(booted.deps.env.clone()));
        let (reconciler, control) = new_control_plane(&booted, seed, mcp_servers.as_ref());

        // Custody starts before the reconciler, which records the node's first event.
        let custody = start_custody(&booted, api);

        // The seats start before the presence, so that the node's first record describes them.
        let draining = watch::Sender::new(false);
        let mut presence_sources = PresenceSources::new(&booted, &control, api, draining.subscribe());
        let seats = match mcp_servers.clone() {
            Some(servers) => {
                let seats =
                    SeatsRole::start(&booted, &control, api, servers, draining.subscribe(), &mut presence_sources);
                Some(seats.map_err(RunError::Watchdog)?)
            }
            None => None,
        };

        let run_queries = spawn_run_queries(&booted);
        if booted.has_role(custody::ROLE) {
            booted.tasks.push(spawn_run_copies(&booted));
        }
        booted.tasks.push(tasks::spawn(control::watch_references(control.clone(), api.faults().clone())));

        let presence = PresenceTask::start(&booted, api, presence_sources);
        let reconciler = tasks::spawn(reconciler.run()).join().boxed();
        let join_records = tasks::spawn(record_joins(control.changes().clone(), api.presence().subscribe()));
        booted.tasks.extend([run_queries, join_records]);

        let duties = DutyRoles::new(&mut booted, &control, api);
        api.serve(Services::all(control.clone(), booted.members.clone()));
        Ok(RunningNode { api, draining, duties, seats, reconciler, custody, control, mcp_servers, presence, booted })
    }

    /// Serves until `stop` completes or an operator asks for a drain, and then begins the drain.
    ///
    /// Returns the time by which load balancers will have noticed the drain.
    pub(super) async fn serve(
        &mut self,
        started: impl FnOnce(&Control),
        stop: impl Future<Output = Duration>,
    ) -> Result<Instant, RunError> {
        let api = self.api;
        let control = &self.control;
        let BootedNode { deps, site, .. } = &self.booted;
        report_waiting_for(api, "its first look at the fleet's configuration");
        let serve = async {
            control.polled().await;
            api.wait_for(None);
            tracing::info!(node = control.node(), "node_started");
            notify_manager(&[NotifyState::Ready, NotifyState::Status("serves")]);
            started(control);
            // An operator can begin a restore for as long as the fleet has no company.
            unless(deps.runtime.watch().wait_for(Option::is_some), Box::pin(gate::watch(site, api.faults()))).await;
            std::future::pending::<()>().await;
        };
        let (linger, why) = tokio::select! {
            ended = &mut self.reconciler => return Ok(ended.map(|()| deps.env.now())?),
            in_use = self.presence.id_in_use() => {
                api.drain();
                return Err(in_use.into());
            }
            // The panic of a duty propagates here, and ends the node.
            _ = join(serve, self.duties.run()) => unreachable!("it never ends"),
            linger = stop => (linger, "it got a signal".to_owned()),
            by = control.asked_to_drain() => (DRAIN_MIN, format!("{by} asked for it")),
        };
        self.begin_drain(linger, &why);
        Ok(deps.env.now() + linger)
    }

    /// Announces the stop to the service manager, to load balancers and to the fleet.
    fn begin_drain(&self, linger: Duration, why: &str) {
        let turn_timeout = Duration::from_secs(self.booted.node_settings.drain_seconds);
        let lease_ttl = self.booted.deps.fleet_store.lease_ttl();
        let seats_timeout = turn_timeout + lease_ttl / 3;
        notify_manager(&[NotifyState::Stopping, extend_timeout(seats_timeout + STOP_TIMEOUT_AFTER_SEATS)]);
        self.api.drain();
        self.draining.send_replace(true);
        tracing::info!(linger_s = linger.as_secs(), why, "node_draining");
        self.control.changes().note_process(Kind::NodeDrains, why);
    }

    /// Stops each part before the parts that it uses. `served` is the result of [`RunningNode::serve`].
    pub(super) async fn stop(self, served: Result<Instant, RunError>) -> Result<(), RunError> {
        let BootedNode { deps: Dependencies { env, local, .. }, broker, monitor, members, .. } = self.booted;
        let control = self.control;

        // 1. Hand the work to other nodes. The duties end while the seats finish their turns.
        let duties_ended = self.duties.request_stop();
        if let Some(seats) = self.seats {
            seats.stop().await;
        }
        duties_ended.await;

        // 2. Keep serving the API until load balancers have noticed the drain.
        if let Ok(noticed_at) = served {
            env.sleep_until(noticed_at).await;
        }

        // 3. Stop the control plane, and hand over the last events and changes.
        drop(self.reconciler);
        control.stopped().await;
        self.custody.stop().await;
        if served.is_ok() {
            control.changes().note_process(Kind::NodeLeft, "");
        }
        write_last_changes(&env, control.changes()).await;

        // 4. Close the API except for its probes, and stop the MCP servers.
        self.api.disconnect();
        drop(control);
        if let Some(mcp_servers) = self.mcp_servers {
            mcp_servers.stop().await;
        }

        // 5. Leave the fleet.
        drop(monitor);
        self.presence.stop().await;
        if let Some(members) = members {
            Box::pin(members.step_down(self.api.faults())).await;
        }

        // 6. Stop the broker, and close the database.
        let broker_stopped = match broker {
            Some(broker) => broker.stop().await,
            None => Ok(()),
        };
        local.close().await;
        tracing::info!("node_stopped");
        served?;
        Ok(broker_stopped?)
    }
}

/// The MCP servers follow the company, so they are a part of each apply.
fn new_control_plane(booted: &BootedNode, seed: Option<Seed>, mcp_servers: Option<&Servers>) -> (Reconciler, Control) {
    let options = control::Options {
        boot_within: booted.boot_deadline.since(booted.deps.env.now()),
        seed,
        starts_servers: mcp_servers.is_some(),
        parts: mcp_servers.into_iter().map(|servers| Box::new(servers.clone()) as Box<dyn Part>).collect(),
        ..control::Options::new(&booted.node)
    };
    control::new(booted.deps.clone(), options)
}

fn start_custody(booted: &BootedNode, api: &Api) -> custody::Handle {
    let events = booted.deps.events(&booted.node);
    let keeps_log = booted.has_role(custody::ROLE);
    custody::start(events, keeps_log, api.faults().clone(), api.presence().subscribe())
}

/// Answers other nodes' questions about the scheduled runs in this node's database.
fn spawn_run_queries(booted: &BootedNode) -> Task<()> {
    let Dependencies { env, fleet_store, local, .. } = &booted.deps;
    tasks::spawn(runs::answer(env.clone(), fleet_store.broadcast().clone(), local.clone(), booted.node.clone()))
}

/// Stores copies of other nodes' scheduled runs.
fn spawn_run_copies(booted: &BootedNode) -> Task<()> {
    let Dependencies { env, fleet_store, local, .. } = &booted.deps;
    tasks::spawn(runs::keep_copies(env.clone(), fleet_store.broadcast().clone(), local.clone(), booted.node.clone()))
}

/// Records a change each time that the node enters the fleet's list of nodes.
async fn record_joins(changes: Changes, mut present: watch::Receiver<bool>) {
    while present.wait_for(|present| *present).await.is_ok() {
        changes.note_process(Kind::NodeJoined, "");
        if present.wait_for(|present| !*present).await.is_err() {
            return;
        }
    }
}

async fn write_last_changes(env: &Env, changes: &Changes) {
    let written = env.within(env.now() + LAST_CHANGES_TIMEOUT, changes.write()).await;
    if !matches!(written, Ok(Ok(()))) {
        tracing::debug!("changes_not_written");
    }
}
