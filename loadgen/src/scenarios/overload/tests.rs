//! Plants one wrong value in a good run, and expects the check that finds it.

use std::time::Duration;

use engine::env::{Env, Instant};

use super::OverloadArgs;
use super::figures::{Messages, OVERLOAD, RECOVERED, Reply};
use super::verdict::{Leases, Seen, exit};
use crate::nodes::account::{Account, Delivery, text};
use crate::nodes::load::Clock;
use crate::nodes::logs::Logs;
use crate::nodes::provider::Call;
use crate::support::exit::Exit::{self, Failed, Missed, Unavailable};

struct Story {
    origin: Instant,
    clock: Clock,
    seen: Seen,
    account: Account,
    logs: Logs,
}

fn reply(status: u16, error: &str, has_retry_after: bool) -> Reply {
    Reply::Status { status, error: (!error.is_empty()).then(|| error.to_owned()), has_retry_after }
}

impl Story {
    /// A run with every figure at its limit. The overload lasts from second 10 to 20.
    fn good() -> Story {
        let (env, (seen, account, logs)) = (Env::seeded(1), Default::default());
        let mut story = Story { origin: env.now(), clock: Clock::since(&env, env.now()), seen, account, logs };
        let leases = Leases::from(["node:b", "seat:0"].map(|name| (name.to_owned(), ("b".to_owned(), 2))));
        story.seen = Seen { leases: Some((leases.clone(), leases)), is_worked: true, is_whole: true, ..story.seen };
        let figures = &mut story.seen.figures;
        (figures.requests_per_second_before, figures.requests_per_second_after) = (Some(1000.0), Some(1200.0));
        (figures.sustainable_per_second, figures.scheduled) = (Some(2.0), 100);
        story.messages(OVERLOAD).accepted = 89;
        story.messages(OVERLOAD).add(&reply(503, "overloaded", true));
        story.messages(RECOVERED).accepted = 1;
        story.seen.listed.see("seat:0", "b", 2);
        story.seen.listed.see("seat:0", "b", 2);
        story.log("b", 2, r#"seat_claimed seat="seat-000" token=2"#);
        story.log("a", 1, r#"seat_claimed seat="seat-000" token=1"#);
        story.log("b", 9, r#"fault_raised kind="no_quorum""#);
        story.log("b", 11, r#"fault_raised kind="overloaded""#);
        story.send(true).turn(0, 11);
        story.send(false);
        story
    }

    fn at(&self, second: u64) -> Instant {
        self.origin + Duration::from_secs(second)
    }

    fn log(&mut self, process: &str, second: u64, event: &str) {
        let at = self.clock.wall(self.at(second));
        self.logs.add(&format!("loadgen starts {process}\n{at}  INFO crewlet_agents::seats: {event}\n"), self.clock);
    }

    fn messages(&mut self, phase: &str) -> &mut Messages {
        self.seen.figures.messages.entry(phase.to_owned()).or_default()
    }

    fn send(&mut self, accepted: bool) -> &mut Story {
        self.account.deliveries.push(Delivery { seat: 0, sent: self.origin, accepted, started: None });
        self
    }

    fn turn(&mut self, message: usize, second: u64) {
        let (asked, from, to) = (text(message), self.at(second), self.at(second + 2));
        self.account.add(Call { to, tokens: Some(1), ..Call::unanswered(asked, from) });
    }

    fn at_end(&mut self) -> &mut Leases {
        &mut self.seen.leases.as_mut().unwrap().1
    }

    fn judge(mut self) -> (Vec<&'static str>, Option<Exit>) {
        let phases = [("restart", 0), (OVERLOAD, 10), ("backlog", 20)];
        let phases = phases.map(|(name, from)| (name, self.at(from), self.at(from + 10)));
        self.seen.add_logs(self.logs, &phases);
        let checks = self.seen.judge(&self.account);
        (checks.iter().filter(|check| check.wrong > 0).map(|check| check.name).collect(), exit(&checks))
    }
}

#[track_caller]
fn fails(check: &str, exit: Exit, plant: impl FnOnce(&mut Story)) {
    let mut story = Story::good();
    plant(&mut story);
    assert_eq!(story.judge(), (vec![check], Some(exit)));
}

#[tokio::test(start_paused = true)]
async fn run_at_every_limit_passes() {
    assert_eq!(Story::good().judge(), (Vec::new(), None));
}

#[tokio::test(start_paused = true)]
async fn message_lost_or_worked_twice_or_beside_another_fails() {
    fails("lost", Failed, |story| story.account.deliveries[1].accepted = true);
    fails("lost", Failed, |story| story.seen.dead.extend([0]));
    fails("repeated", Failed, |story| story.turn(0, 15));
    fails("beside", Failed, |story| story.send(true).turn(2, 12));
}

#[tokio::test(start_paused = true)]
async fn token_that_does_not_grow_fails() {
    fails("tokens", Failed, |story| story.log("c", 3, r#"seat_claimed seat="seat-000" token=2"#));
    fails("tokens", Failed, |story| story.seen.listed.see("seat:0", "b", 1));
    fails("tokens", Failed, |story| story.logs = Logs::default());
}

#[tokio::test(start_paused = true)]
async fn lease_that_changed_or_is_unknown_fails() {
    for name in ["node:b", "seat:0"] {
        fails("leases", Failed, |story| story.at_end().get_mut(name).unwrap().0.push('x'));
        fails("leases", Failed, |story| story.at_end().get_mut(name).unwrap().1 += 1);
        fails("leases", Failed, |story| drop(story.at_end().remove(name)));
    }
    fails("leases", Failed, |story| story.seen.leases = None);
}

#[tokio::test(start_paused = true)]
async fn overload_without_retry_after_or_with_no_quorum_fails() {
    for status in [429, 503] {
        fails("retry_after", Failed, |story| story.messages(OVERLOAD).add(&reply(status, "busy", false)));
    }
    for second in [11, 25] {
        fails("no_quorum", Failed, |story| story.log("b", second, r#"fault_raised kind="no_quorum" subject="""#));
    }
}

#[tokio::test(start_paused = true)]
async fn fleet_that_does_not_recover_fails() {
    fails("request_rate", Missed, |story| story.seen.figures.requests_per_second_after = Some(1201.0));
    fails("request_rate", Missed, |story| story.seen.figures.requests_per_second_after = None);
    fails("accepts", Missed, |story| story.messages(RECOVERED).add(&reply(503, "overloaded", true)));
    fails("ends", Failed, |story| story.seen.wrong_ends.push("b ended by itself".to_owned()));
    fails("waits", Failed, |story| {
        story.send(true).seen.is_worked = false;
        story.seen.overdue.push("a message waits".to_owned());
    });
}

#[tokio::test(start_paused = true)]
async fn overload_that_was_not_sent_proves_nothing() {
    fails("offered", Unavailable, |story| story.messages(OVERLOAD).accepted -= 1);
    fails("offered", Unavailable, |story| story.seen.figures.probe_worked = Some(0));
}

#[test]
fn message_in_doubt_counts_as_unknown() {
    let mut messages = Messages::default();
    for reply in [reply(503, "unavailable", true), reply(503, "", true), reply(408, "timeout", false), Reply::Missing] {
        messages.add(&reply);
    }
    assert_eq!((messages.unknown, messages.refused, messages.without_retry_after), (4, 0, 0));
}

#[test]
fn batches_cover_every_node_once() {
    let args = |line| crate::cli::tests::parse::<OverloadArgs>(line).unwrap();
    assert_eq!((args("").kill(), args("").batches().count()), (10, 5));
    assert_eq!(args("--nodes 5 --batch 2").batches().collect::<Vec<_>>(), [0..2, 2..4, 4..5]);
}
