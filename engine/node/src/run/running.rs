//! A node at work: it starts its roles, serves, and stops them in one order.
//!
//! Uses `hosting`, `presence` and [`crate::duties`]. Tests: `engine/node/tests/node/run.rs`.

use std::time::Duration;

use coordproto::placement;
use coordproto::record::change::Kind;
use engine::env::Instant;
use engine::tasks::{self, Task};
use futures_util::future::{BoxFuture, FutureExt, MaybeDone, OptionFuture, join, maybe_done};
use sd_notify::NotifyState;
use tokio::sync::{oneshot, watch};

use super::boot::Booted;
use super::hosting::Hosting;
use super::presence::{About, stay_present};
use super::{DRAIN_MIN, LAST_WRITE_WITHIN, RunError, STOP_WITHIN, extend_timeout, tell, wait_for};
use crate::cluster::backup::gate;
use crate::cluster::custody;
use crate::control::stage::Part;
use crate::control::{self, BootError, Control, Dependencies, Seed};
use crate::duties::{self, Parts, runs};
use crate::http::Api;
use crate::http::services::Services;
use crate::mcp::Servers;
use crate::observe::changes::Changes;
use crate::plane::on;
use crate::support::race::unless;

/// The parts of a node, in the order of their stop. Dropping the sender of a pair stops its part.
pub(super) struct Running<'a> {
    api: &'a Api,
    draining: watch::Sender<bool>,
    /// The roles `ingress` and `workers`.
    duties: (watch::Sender<()>, MaybeDone<BoxFuture<'static, ()>>),
    /// The role `seats`.
    hosting: Option<Hosting>,
    reconciler: BoxFuture<'static, Result<(), BootError>>,
    /// The role `data`, or the way to the nodes that have it.
    custody: custody::Handle,
    control: Control,
    servers: Option<Servers>,
    presence: (oneshot::Sender<()>, Task<()>),
    booted: Booted,
}

impl<'a> Running<'a> {
    pub(super) fn start(mut booted: Booted, seed: Option<Seed>, api: &'a Api) -> Result<Running<'a>, RunError> {
        let node = &booted.node;
        let about = &booted.about;
        let deps = &booted.deps;
        let Dependencies { env, plane, local, keyring, .. } = deps;
        let has_role = |role| about.roles.iter().any(|own| own == role);
        let present = api.presence().subscribe();
        let servers = has_role(placement::SEATS).then(|| Servers::new(env.clone()));
        let options = control::Options {
            boot_within: booted.by.since(env.now()),
            seed,
            starts_servers: servers.is_some(),
            parts: servers.iter().map(|servers| Box::new(servers.clone()) as Box<dyn Part>).collect(),
            ..control::Options::new(node)
        };
        let (reconciler, control) = control::new(deps.clone(), options);
        // Before the control plane runs, which records the first event.
        let custody = custody::start(deps.events(node), has_role(custody::ROLE), api.faults().clone(), present.clone());

        let draining = watch::Sender::new(false);
        let (leave, left) = oneshot::channel();
        let mut says = About {
            node: booted.announced.clone(),
            posture: Some(control.watch()),
            draining: Some(draining.subscribe()),
            keyring: Some(keyring.clone()),
            keys_changed: Some(keyring.changes()),
            faults: Some(api.faults().watch()),
            ..About::default()
        };
        let host = |servers| Hosting::start(&booted, control.clone(), api, servers, draining.subscribe(), &mut says);
        let hosting = servers.clone().map(host).transpose().map_err(RunError::Watchdog)?;
        let runs = tasks::spawn(runs::answer(env.clone(), plane.broadcast().clone(), local.clone(), node.clone()));
        if has_role(custody::ROLE) {
            let keep = runs::keep_copies(env.clone(), plane.broadcast().clone(), local.clone(), node.clone());
            booted.tasks.push(tasks::spawn(keep));
        }
        booted.tasks.push(tasks::spawn(control::watch_references(control.clone(), api.faults().clone())));
        let stay = on!(plane, store => stay_present(env.clone(), store.clone(), says, api.presence(), left).boxed());
        let presence = (leave, tasks::spawn(stay));
        let reconciler = tasks::spawn(reconciler.run()).join().boxed();
        booted.tasks.extend([runs, tasks::spawn(record_presence(control.changes().clone(), present.clone()))]);

        let (mut parts, hand_over) = Parts::of(&control);
        let polls = control.clone();
        let roles = about.roles.clone();
        parts.faults = api.faults().clone();
        parts.sources = api.sources().clone();
        parts.is_non_member = booted.announced.client == Some(true)
            || booted.announced.brokers.as_ref().is_some_and(|members| !members.is_empty() && !members.contains(node));
        parts.backups = booted.backups.take().map(|schedule| (booted.site.clone(), schedule));
        let duties = async move {
            unless(parts.stop.changed(), polls.polled()).await;
            duties::run(parts, &roles, booted.has_api, present).await;
        };
        let duties = (hand_over, maybe_done(duties.boxed()));
        api.serve(Services::all(control.clone(), booted.members.clone()));
        Ok(Running { api, draining, duties, hosting, reconciler, custody, control, servers, presence, booted })
    }

    /// Serves until `stop` or an operator's request. Returns when load balancers will have noticed the drain.
    pub(super) async fn serve(
        &mut self,
        started: impl FnOnce(&Control),
        stop: impl Future<Output = Duration>,
    ) -> Result<Instant, BootError> {
        let api = self.api;
        let control = &self.control;
        let Booted { deps, site, about, .. } = &self.booted;
        wait_for(api, "its first look at the fleet's configuration");
        let serve = async {
            control.polled().await;
            api.wait_for(None);
            tracing::info!(node = control.node(), "node_started");
            tell(&[NotifyState::Ready, NotifyState::Status("serves")]);
            started(control);
            // Until a company is applied, a restore may begin.
            unless(deps.runtime.watch().wait_for(Option::is_some), Box::pin(gate::watch(site, api.faults()))).await;
            std::future::pending::<()>().await;
        };
        let (linger, why) = tokio::select! {
            ended = &mut self.reconciler => return ended.map(|()| deps.env.now()),
            // A duty's panic continues here, and ends the node.
            _ = join(serve, &mut self.duties.1) => unreachable!("it never ends"),
            linger = stop => (linger, "it got a signal".to_owned()),
            by = control.asked_to_drain() => (DRAIN_MIN, format!("{by} asked for it")),
        };
        let seats_within = Duration::from_secs(about.drain_seconds) + on!(&deps.plane, store => store.lease_ttl()) / 3;
        tell(&[NotifyState::Stopping, extend_timeout(seats_within + STOP_WITHIN)]);
        api.drain();
        self.draining.send_replace(true);
        tracing::info!(linger_s = linger.as_secs(), why, "node_draining");
        control.changes().note_process(Kind::NodeDrains, &why);
        Ok(deps.env.now() + linger)
    }

    pub(super) async fn stop(self, served: Result<Instant, BootError>) -> Result<(), RunError> {
        let Booted { deps: Dependencies { env, local, .. }, server, monitor, members, .. } = self.booted;
        let control = self.control;
        drop(self.duties.0);
        OptionFuture::from(self.hosting.map(Hosting::stop)).await;
        self.duties.1.await;
        if let Ok(leave_at) = served {
            env.sleep_until(leave_at).await;
        }
        drop(self.reconciler);
        control.stopped().await;
        self.custody.stop().await;
        if served.is_ok() {
            control.changes().note_process(Kind::NodeLeft, "");
        }
        if !matches!(env.within(env.now() + LAST_WRITE_WITHIN, control.changes().write()).await, Ok(Ok(()))) {
            tracing::debug!("changes_not_written");
        }
        self.api.disconnect();
        drop(control);
        if let Some(servers) = self.servers {
            servers.stop().await;
        }
        drop((monitor, self.presence.0));
        self.presence.1.join().await;
        if let Some(members) = members {
            Box::pin(members.step_down(self.api.faults())).await;
        }
        let stopped = OptionFuture::from(server.map(engine::broker::NodeBroker::stop)).await;
        local.close().await;
        tracing::info!("node_stopped");
        served?;
        Ok(stopped.unwrap_or(Ok(()))?)
    }
}

/// Records each time when the node enters the fleet's list of nodes.
async fn record_presence(changes: Changes, mut present: watch::Receiver<bool>) {
    while present.wait_for(|present| *present).await.is_ok() {
        changes.note_process(Kind::NodeJoined, "");
        if present.wait_for(|present| !*present).await.is_err() {
            return;
        }
    }
}
