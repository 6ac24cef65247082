//! Work that one node does for the whole fleet. A new duty is one module here, and its row in `ALL`.
//!
//! `maintenance.rs` is an example. Uses `crewlet_state::fleet_store::duty`. Tests: named in each module.

pub(crate) mod backups;
pub(crate) mod expiry;
pub(crate) mod gauges;
pub mod ingress;
pub(crate) mod integrations;
pub(crate) mod maintenance;
mod parts;
pub(crate) mod runs;
pub(crate) mod schedule;

use crewlet_state::support::race::unless;
use engine::tasks;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;

use self::parts::Duty;
pub use self::parts::Parts;

/// Every duty: the nodes that compete for it, when they begin, and its function.
const ALL: &[(On, After, Run)] = &[
    (On::Role("ingress"), After::Company, |parts| Box::pin(ingress::run(parts))),
    (On::Role("workers"), After::Company, |parts| Box::pin(schedule::run(parts))),
    (On::Role("workers"), After::Company, |parts| Box::pin(maintenance::run(parts))),
    (On::Role("workers"), After::Poll, |parts| Box::pin(integrations::run(parts))),
    (On::Backups, After::Company, |parts| Box::pin(backups::run(parts))),
    (On::Api, After::Presence, |parts| Box::pin(gauges::run(parts))),
];

type Run = fn(&Parts) -> BoxFuture<'_, ()>;

enum On {
    Role(&'static str),
    /// Nodes that serve `/metrics`.
    Api,
    /// Nodes whose file has `backup`.
    Backups,
}

enum After {
    /// The usual choice. Until a company is applied, a restore may begin, and a duty would keep its fencing token from before.
    Company,
    /// The node is in the fleet's list of nodes.
    Presence,
    /// The node has read which company is active.
    Poll,
}

/// Runs this node's duties until [`Parts::stop`]. Call it after the first poll: before that, the company is the one on disk.
pub(crate) async fn run(parts: Parts, roles: &[String], has_api: bool, present: watch::Receiver<bool>) {
    let own = ALL.iter().filter(|(on, ..)| match on {
        On::Role(role) => roles.iter().any(|own| own == role),
        On::Api => has_api,
        On::Backups => parts.backups.is_some(),
    });
    let start = |(_, after, run): &'static (On, After, Run)| {
        let mut company = parts.runtime.watch();
        let parts = parts.clone();
        let mut present = present.clone();
        let begins = async move {
            match after {
                After::Company => drop(company.wait_for(Option::is_some).await),
                After::Presence => drop(present.wait_for(|present| *present).await),
                After::Poll => {}
            }
        };
        tasks::spawn(async move {
            unless(parts.stop.clone().changed(), begins).await;
            run(&parts).await;
        })
    };
    let running: Vec<_> = own.map(start).map(tasks::Task::join).collect();
    join_all(running).await;
}
