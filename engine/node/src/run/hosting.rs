//! The role `seats`: starts and stops the seat host, its watchdog, and two small tasks beside it.
//!
//! Uses [`crewlet_agents::seats`], and `seat` for the work on each seat. Tests: in this file, and
//! `engine/node/tests/node/run/seats.rs`.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordproto::placement::PlacementNode;
use crewlet_agents::mcp::Servers;
use crewlet_agents::seats::watchdog::{Beat, Watchdog};
use crewlet_agents::seats::{self, Host};
use crewlet_state::observe::activity::Activity;
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::waits::holder;
use engine::tasks::{self, Task};
use tokio::sync::watch;

use super::boot::BootedNode;
use super::presence::PresenceSources;
use super::seat;
use crate::control::{Control, Dependencies};
use crate::http::{Api, SeatHost};

/// The running parts of the role `seats`.
pub(super) struct SeatsRole {
    watchdog: Watchdog,
    host: seats::Handle,
    host_task: Task<()>,
    _wait_queries: Task<()>,
    _read_faults: Task<()>,
}

impl SeatsRole {
    /// Starts the seat host, and adds its state to the sources of the node's presence.
    ///
    /// # Errors
    /// The system cannot create the watchdog's thread.
    pub(super) fn start(
        booted: &BootedNode,
        control: &Control,
        api: &Api,
        mcp_servers: Servers,
        draining: watch::Receiver<bool>,
        presence: &mut PresenceSources,
    ) -> io::Result<SeatsRole> {
        let Dependencies { env, fleet_store, .. } = &booted.deps;
        let host = seats::Handle::default();
        let activity = Activity::new(env.clone());
        let beat = Beat::new(env.clone());
        presence.add_seats(&host, &mcp_servers, &activity, api.waits());
        api.watch_seats(SeatHost { host: host.clone(), beat: beat.clone(), activity: activity.clone() });

        let max_concurrent = booted.node_settings.max_concurrent as usize;
        let running_turns = activity.turns();
        let worker = seat::worker(control, mcp_servers, max_concurrent, activity, &host, api);
        let wait_queries = spawn_wait_queries(booted, api, host.status(), draining, running_turns);
        let watchdog = Watchdog::start(beat.clone(), fleet_store.lease_ttl())?;
        let host_task = spawn_host(booted, control.clone(), api, host.clone(), worker, beat);
        let read_faults = spawn_read_faults(api.faults().clone(), &host);
        Ok(SeatsRole { watchdog, host, host_task, _wait_queries: wait_queries, _read_faults: read_faults })
    }

    /// Gives up every seat, after its running turn.
    pub(super) async fn stop(self) {
        drop(self.watchdog);
        self.host.drain();
        self.host_task.join().await;
    }
}

fn spawn_host(
    booted: &BootedNode,
    control: Control,
    api: &Api,
    handle: seats::Handle,
    worker: seats::Worker,
    beat: Beat,
) -> Task<()> {
    let Dependencies { env, fleet_store, runtime, .. } = &booted.deps;
    let settings = &booted.node_settings;
    let options = seats::Options {
        about: PlacementNode {
            roles: settings.roles.iter().cloned().collect(),
            labels: settings.labels.clone(),
            ..PlacementNode::default()
        },
        worker,
        turn_within: Duration::from_secs(settings.drain_seconds),
    };
    let deps = seats::Dependencies { env: env.clone(), runtime: runtime.clone(), posture: control.watch(), beat };
    let mut company = runtime.watch();
    let mut present = api.presence().subscribe();
    let may_start = async move {
        control.polled().await;
        // Without a company or a presence, this node would take a share of the seats that it cannot work.
        drop(company.wait_for(Option::is_some).await);
        drop(present.wait_for(|present| *present).await);
    };
    tasks::spawn(Host::new(fleet_store.clone(), deps, options, handle).run(may_start))
}

/// Answers other nodes that ask why one of this node's seats waits.
fn spawn_wait_queries(
    booted: &BootedNode,
    api: &Api,
    status: watch::Receiver<seats::Status>,
    draining: watch::Receiver<bool>,
    running_turns: watch::Receiver<usize>,
) -> Task<()> {
    let faults = api.faults().clone();
    let max_concurrent = booted.node_settings.max_concurrent as usize;
    let reason = move || {
        why_no_turn_starts(
            *status.borrow(),
            *draining.borrow(),
            faults.alone_cannot_read(),
            *running_turns.borrow(),
            max_concurrent,
        )
    };
    let broadcast = booted.deps.fleet_store.broadcast().clone();
    tasks::spawn(holder::answer(api.waits().clone(), broadcast, booted.node.clone(), reason))
}

/// Tells the host whether this node alone cannot read the store. The host then gives up its seats.
fn spawn_read_faults(faults: Faults, host: &seats::Handle) -> Task<()> {
    let mut fault_changes = faults.watch();
    let cannot_read = host.cannot_read.clone();
    tasks::spawn(async move {
        while fault_changes.changed().await.is_ok() {
            cannot_read.store(faults.alone_cannot_read(), Ordering::Relaxed);
        }
    })
}

/// Why this node starts no turn of any seat now. `None` if it does start turns.
fn why_no_turn_starts(
    host: seats::Status,
    is_draining: bool,
    cannot_read: bool,
    turns: usize,
    max_concurrent: usize,
) -> Option<String> {
    if !host.posture.admits_work() {
        Some(format!("it cannot apply the company, and has the posture {}", host.posture.name()))
    } else if is_draining {
        Some("it stops".to_owned())
    } else if cannot_read {
        Some("it cannot read the store".to_owned())
    } else if host.withdrawn {
        Some("it has just started, and waits until the leases of its earlier process end".to_owned())
    } else {
        (turns >= max_concurrent).then(|| format!("it has reached its node.max_concurrent of {max_concurrent}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withdrawn_node_names_its_cause() {
        let host = seats::Status { seats: 0, withdrawn: true, posture: nodeproto::posture::Posture::Serve };
        assert_eq!(why_no_turn_starts(host, true, false, 0, 4).as_deref(), Some("it stops"));
        assert_eq!(why_no_turn_starts(host, false, true, 0, 4).as_deref(), Some("it cannot read the store"));
        assert!(why_no_turn_starts(host, false, false, 0, 4).is_some_and(|why| why.contains("earlier process")));
    }
}
