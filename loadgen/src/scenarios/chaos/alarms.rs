//! The check that every fault which a node raises, and everything that it does to its broker, has a cause.
//!
//! Uses [`crate::nodes::logs`]. Tests: in this file.

use std::ops::Range;
use std::time::Duration;

use engine::env::Instant;

use super::schedule::Kind;
use crate::nodes::account::Check;
use crate::nodes::load::Clock;
use crate::nodes::logs::Alarm;

/// How long after the fleet is whole a node may still finish a round that began before.
pub(super) const AFTERMATH: Duration = Duration::from_secs(20);

/// Something that the run did, or that happened to it.
pub(super) struct Cause {
    /// `None` for the start and the end of the fleet, the end of a process, and a crowded machine.
    pub(super) kind: Option<Kind>,
    pub(super) nodes: Vec<String>,
    pub(super) during: Range<Instant>,
}

impl Cause {
    fn explains(&self, alarm: &Alarm) -> bool {
        let hits_the_node = self.nodes.iter().any(|node| alarm.process.split('.').next() == Some(node));
        let fits = match (&*alarm.name, self.kind) {
            ("store_damaged" | "replica_differs" | "broker_store_set_aside", kind) => {
                hits_the_node && matches!(kind, Some(Kind::Damage | Kind::Clock))
            }
            ("records_lost" | "key_missing" | "database" | "store_unverified", _) => false,
            ("disk", kind) => hits_the_node && kind == Some(Kind::Disk),
            // A broker that gets no CPU answers no write either.
            ("broker_disk_hangs", kind) => hits_the_node && matches!(kind, Some(Kind::HungDisk | Kind::Freeze)),
            ("broker_server_restarting", kind) => {
                let ends_a_broker = [Kind::Kill, Kind::Freeze, Kind::Disk, Kind::HungDisk, Kind::Damage, Kind::Clock];
                hits_the_node && kind.is_some_and(|kind| ends_a_broker.contains(&kind))
            }
            (_, kind) => !kind.is_some_and(Kind::is_request),
        };
        fits && self.during.contains(&alarm.at)
    }
}

/// `processes` is the number of those whose logs were read.
pub(super) fn check(alarms: &[Alarm], causes: &[Cause], processes: usize, clock: Clock) -> Check {
    let unexplained = alarms.iter().filter(|alarm| !causes.iter().any(|cause| cause.explains(alarm)));
    let case = |Alarm { process, name, at }: &Alarm| format!("{process} logged {name} at {:.3}", clock.wall(*at));
    let cases: Vec<String> = unexplained.map(case).collect();
    let detail = format!("{} faults and actions in the nodes' logs, {} without a cause", alarms.len(), cases.len());
    Check::of("alarms", processes, cases, detail)
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn alarm_needs_a_cause_of_its_kind_time_and_node() {
        let env = Env::seeded(1);
        let at = |second| env.now() + Duration::from_secs(second);
        for (kind, process, name, second, is_explained) in [
            (Some(Kind::Kill), "n2.1", "member_unreachable", 15, true),
            (Some(Kind::Kill), "n2.1", "member_unreachable", 25, false),
            (Some(Kind::Backup), "n2.1", "member_unreachable", 15, false),
            (Some(Kind::Damage), "n1.2", "store_damaged", 15, true),
            (Some(Kind::Damage), "n2.1", "store_damaged", 15, false),
            (Some(Kind::PowerCut), "n1.2", "store_damaged", 15, false),
            (Some(Kind::Starved), "n1.1", "broker_disk_hangs", 15, false),
            (None, "n1.1", "overloaded", 15, true),
            (None, "n1.1", "broker_server_restarting", 15, false),
        ] {
            let alarm = Alarm { process: process.to_owned(), name: name.to_owned(), at: at(second) };
            let cause = Cause { kind, nodes: vec!["n1".to_owned()], during: at(10)..at(20) };
            let found = check(&[alarm], &[cause], 3, Clock::since(&env, env.now()));
            assert_eq!(found.wrong == 0, is_explained, "{kind:?} {process} {name} {second}");
        }
    }
}
