//! The role `seats`: the seat host, its watchdog, and its answers to other nodes.
//!
//! Uses [`crate::seats`] and `seat`. Tests: in this file, and `engine/node/tests/node/run/seats.rs`.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordproto::placement::Node;
use engine::tasks::{self, Task};
use tokio::sync::watch;

use super::boot::Booted;
use super::presence::About;
use super::seat;
use crate::control::{Control, Dependencies};
use crate::http::{Api, SeatHost};
use crate::mcp::Servers;
use crate::observe::activity::Activity;
use crate::observe::waits::holder;
use crate::plane::on;
use crate::seats::watchdog::{Beat, Watchdog};
use crate::seats::{self, Host};

pub(super) struct Hosting {
    watchdog: Watchdog,
    seats: seats::Handle,
    host: Task<()>,
    _tasks: [Task<()>; 2],
}

impl Hosting {
    /// Starts the host, and adds its state to what the node says about itself.
    pub(super) fn start(
        Booted { node, about, deps: Dependencies { env, plane, runtime, .. }, .. }: &Booted,
        control: Control,
        api: &Api,
        servers: Servers,
        draining: watch::Receiver<bool>,
        says: &mut About,
    ) -> io::Result<Hosting> {
        let seats = seats::Handle::default();
        let activity = Activity::new(env.clone());
        let beat = Beat::new(env.clone());
        let status = seats.status();
        let turns = activity.turns();
        let waits = api.waits();
        let most = about.max_concurrent as usize;
        says.servers = Some(servers.rows());
        says.status = Some(status.clone());
        says.turns = Some(turns.clone());
        says.waits = Some(waits.clone());
        says.waits_changed = Some(waits.changes());
        says.activity = Some(activity.clone());
        api.watch_seats(SeatHost { host: seats.clone(), beat: beat.clone(), activity: activity.clone() });
        let options = seats::Options {
            about: Node {
                roles: about.roles.iter().cloned().collect(),
                labels: about.labels.clone(),
                ..Node::default()
            },
            worker: seat::worker(&control, servers, most, activity, &seats, api),
            turn_within: Duration::from_secs(about.drain_seconds),
        };
        let faults = api.faults().clone();
        let held_back =
            move || held_back(*status.borrow(), *draining.borrow(), faults.alone_cannot_read(), *turns.borrow(), most);
        let answering = tasks::spawn(holder::answer(waits.clone(), plane.broadcast().clone(), node.clone(), held_back));
        let watchdog = Watchdog::start(beat.clone(), on!(plane, store => store.lease_ttl()))?;
        let deps = seats::Dependencies { env: env.clone(), runtime: runtime.clone(), posture: control.watch(), beat };
        let mut company = runtime.watch();
        let mut present = api.presence().subscribe();
        let handle = seats.clone();
        let may_start = async move {
            control.polled().await;
            // Without a company or a presence, this node would take a share that it cannot work.
            drop(company.wait_for(Option::is_some).await);
            drop(present.wait_for(|present| *present).await);
        };
        let host = on!(plane, store => tasks::spawn(Host::new(store.clone(), deps, options, handle).run(may_start)));
        let faults = api.faults().clone();
        let mut changes = api.faults().watch();
        let cannot_read = seats.cannot_read.clone();
        let following = tasks::spawn(async move {
            while changes.changed().await.is_ok() {
                cannot_read.store(faults.alone_cannot_read(), Ordering::Relaxed);
            }
        });
        Ok(Hosting { watchdog, seats, host, _tasks: [answering, following] })
    }

    /// Gives up every seat, after its running turn.
    pub(super) async fn stop(self) {
        drop(self.watchdog);
        self.seats.drain();
        self.host.join().await;
    }
}

/// Why a node starts no turn now.
fn held_back(
    host: seats::Status,
    drains: bool,
    cannot_read: bool,
    turns: usize,
    max_concurrent: usize,
) -> Option<String> {
    if !host.posture.admits_work() {
        Some(format!("it cannot apply the company, and has the posture {}", host.posture.name()))
    } else if drains {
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
        let host = seats::Status { seats: 0, withdrawn: true, posture: coordproto::posture::Posture::Serve };
        assert_eq!(held_back(host, true, false, 0, 4).as_deref(), Some("it stops"));
        assert_eq!(held_back(host, false, true, 0, 4).as_deref(), Some("it cannot read the store"));
        assert!(held_back(host, false, false, 0, 4).is_some_and(|why| why.contains("earlier process")));
    }
}
