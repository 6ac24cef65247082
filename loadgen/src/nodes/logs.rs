//! What the nodes' logs say: who claimed which seat with which token, who applied which epoch, and which turns were interrupted.
//!
//! `docs/reference/log-events.md` has the events. Tests: `tests/checks.rs`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use engine::env::Instant;
use jiff::Timestamp;
use testbed::node::LOG_MARK;

use crate::nodes::account::{Interruption, seat_number};
use crate::nodes::load::Clock;

/// With these events a node says that it lost a seat, the store or an answer. A running turn may then repeat or lose a round.
const INTERRUPTS: [&str; 6] = [
    "seat_lease_lost",
    "inbox_unavailable",
    "turn_not_recorded",
    "delivery_failed",
    "provider_answer_lost",
    "budget_charge_unanswered",
];

/// How long before such an event its turn may have ended: a write fails only at its deadline.
const NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// With these events a node says that it has acted on the brokers, or on its store.
const ACTIONS: [&str; 4] =
    ["broker_server_restarting", "broker_disk_hangs", "broker_store_set_aside", "broker_election_requested"];

/// A process has claimed a seat.
pub(crate) struct Claim {
    pub(crate) process: String,
    pub(crate) seat: usize,
    pub(crate) token: u64,
    pub(crate) at: Instant,
}

/// A process serves the company of an epoch.
pub(crate) struct Applied {
    pub(crate) process: String,
    pub(crate) epoch: u64,
    pub(crate) at: Instant,
}

/// A process has raised a fault of this kind, or logged this action.
pub(crate) struct Alarm {
    pub(crate) process: String,
    pub(crate) name: String,
    pub(crate) at: Instant,
}

#[derive(Default)]
pub(crate) struct Logs {
    pub(crate) claims: Vec<Claim>,
    pub(crate) applied: Vec<Applied>,
    pub(crate) interruptions: Vec<Interruption>,
    /// The kind of each fault that a node raised, and when.
    pub(crate) faults: Vec<(String, Instant)>,
    pub(crate) alarms: Vec<Alarm>,
    /// How often each process has patrolled its store. Only a log at the level `debug` shows that.
    pub(crate) patrols: BTreeMap<String, usize>,
}

impl Logs {
    /// Reads the log of every node below `dir`.
    pub(crate) fn read(dir: &Path, clock: Clock) -> io::Result<Logs> {
        let mut logs = Logs::default();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path().join("log");
            if path.is_file() {
                logs.add(&String::from_utf8_lossy(&fs::read(path)?), clock);
            }
        }
        Ok(logs)
    }

    /// Adds the log of one node.
    pub(crate) fn add(&mut self, log: &str, clock: Clock) {
        let mut process = "";
        for line in log.lines() {
            match line.strip_prefix(LOG_MARK) {
                Some(next) => process = next,
                None => self.add_line(process, line, clock).unwrap_or_default(),
            }
        }
    }

    /// A line has its time, its level, its target with a colon, its event, and its fields. `None` for any other text.
    fn add_line(&mut self, process: &str, line: &str, clock: Clock) -> Option<()> {
        let mut words = line.split_whitespace();
        let at = clock.instant(words.next()?.parse::<Timestamp>().ok()?);
        let event = words.by_ref().skip(1).find(|word| !word.ends_with(':'))?;
        let field = |name: &str| {
            words.clone().find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.trim_matches('"')))
        };
        let process = process.to_owned();
        let seat = field("seat").and_then(seat_number);
        match event {
            "seat_claimed" => {
                self.claims.push(Claim { process, seat: seat?, token: field("token")?.parse().ok()?, at })
            }
            "config_applied" => self.applied.push(Applied { process, epoch: field("epoch")?.parse().ok()?, at }),
            "fault_raised" => {
                self.faults.push((field("kind")?.to_owned(), at));
                self.alarms.push(Alarm { process, name: field("kind")?.to_owned(), at });
            }
            "broker_store_patrolled" => *self.patrols.entry(process).or_default() += 1,
            _ if ACTIONS.contains(&event) => self.alarms.push(Alarm { process, name: event.to_owned(), at }),
            _ if INTERRUPTS.contains(&event) => {
                let from = clock.instant(clock.wall(at) - NOTICED_WITHIN);
                self.interruptions.push(Interruption { process: Some(process), seat, from, to: at });
            }
            _ => {}
        }
        Some(())
    }
}
