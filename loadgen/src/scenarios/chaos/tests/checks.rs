//! Each check with a planted defect in its observations.

use std::time::Duration;

use engine::env::{Env, Instant};
use nodeproto::fault::Kind as Named;

use crate::nodes::account::{Account, Check, Delivery, Interruption};
use crate::nodes::load::Clock;
use crate::nodes::logs::Logs;
use crate::nodes::provider::Call;
use crate::nodes::tool::{Entry as ToolCall, Fence, Work};
use crate::scenarios::chaos::checks::{Activation, Evidence, Seen, Sighting, model, probes, require_evidence};
use crate::scenarios::chaos::schedule::{Fault, Kind, Way};
use crate::scenarios::chaos::timeline::{Entry, Figures, Recovery};

const S: Duration = Duration::from_secs(1);

/// A seat moves from `n1.1` to `n2.1` at second 20, and company 2 replaces company 1 at second 30.
struct Story {
    origin: Instant,
    clock: Clock,
    account: Account,
    calls: Vec<ToolCall>,
    logs: Logs,
    seen: Seen,
}

impl Story {
    fn new() -> Story {
        let env = Env::seeded(1);
        let origin = env.now();
        let (account, calls, logs, seen) = Default::default();
        let mut story = Story { origin, clock: Clock::since(&env, origin), account, calls, logs, seen };
        story.seen.activations =
            [(5, 1), (9, 2)].map(|(epoch, company)| Activation { epoch, company: Some(company) }).into();
        story.seen.listed = [(0, 1, "n1".to_owned()), (0, 2, "n2".to_owned())].into();
        story.log("n1.1", 0, "config_applied epoch=5 revision=\"a\"");
        story.log("n2.1", 0, "config_applied epoch=5 revision=\"a\"");
        story.claim("n1.1", 1, 1);
        story.turn("n1.1", (2, 3), 1);
        story.tool("n1.1", 4, 1);
        story.claim("n2.1", 20, 2);
        story.log("n2.1", 30, "config_applied epoch=9 revision=\"b\"");
        story.turn("n2.1", (29, 35), 1);
        story.turn("n2.1", (36, 37), 2);
        story
    }

    fn log(&mut self, process: &str, second: u32, event: &str) {
        let at = self.clock.wall(self.origin + S * second);
        self.logs.add(
            &format!("\nloadgen starts {process}\n{at}  INFO crewlet_agents::seats::claims: {event}\n"),
            self.clock,
        );
    }

    fn claim(&mut self, process: &str, second: u32, token: u64) {
        self.log(process, second, &format!("seat_claimed seat=\"seat-000\" token={token}"));
    }

    /// A message, and the provider's call for it.
    fn turn(&mut self, process: &str, (sent, called): (u32, u32), company: u64) {
        let (asked, from) = (format!("#{}", self.account.deliveries.len()), self.origin + S * called);
        self.account.deliveries.push(Delivery { seat: 0, sent: self.origin + S * sent, accepted: true, started: None });
        self.account.add(Call {
            key: process.to_owned(),
            model: model(company),
            bytes: 1,
            ..Call::unanswered(asked, from)
        });
    }

    fn tool(&mut self, process: &str, second: u32, token: u64) {
        let fence = Some(Fence { seat: "seat-000".to_owned(), token, at: self.clock.wall(self.origin + S * second) });
        let work = Work { messages: Vec::new(), step: 0 };
        self.calls.push(ToolCall { process: process.to_owned(), id: String::new(), work, ended: false, fence });
    }

    fn evidence(&self) -> Evidence<'_> {
        let Story { account, calls, logs, seen, clock, .. } = self;
        Evidence { account, calls, logs, seen, clock: *clock }
    }

    fn checks(&self) -> [Check; 3] {
        let evidence = self.evidence();
        [evidence.holder(), evidence.tokens(), evidence.company()]
    }
}

/// The checks that are wrong after `plant`.
fn found(plant: impl Fn(&mut Story)) -> Vec<&'static str> {
    let mut story = Story::new();
    plant(&mut story);
    let mut checks = story.checks();
    checks.iter_mut().for_each(require_evidence);
    checks.iter().filter(|check| check.wrong > 0).map(|check| check.name).collect()
}

#[test]
fn right_run_has_evidence_and_no_wrong_answer() {
    assert_eq!(
        Story::new().checks().map(|check| (check.wrong, check.evidence)),
        [(0, Some(4)), (0, Some(2)), (0, Some(1))]
    );
}

#[test]
fn call_of_an_earlier_holder_is_found_unless_it_has_just_woken() {
    assert_eq!(found(|story| story.turn("n1.1", (24, 25), 1)), ["holder"]);
    assert_eq!(found(|story| story.tool("n1.1", 25, 1)), ["holder"]);
    assert_eq!(found(|story| story.turn("n3.1", (24, 25), 1)), ["holder"], "it never claimed the seat");
    let woken = |until: u32| {
        found(|story| {
            let (process, from) = (Some("n1.1".to_owned()), story.origin + S * 5);
            story.account.frozen.push(Interruption { process, seat: None, from, to: story.origin + S * until });
            story.tool("n1.1", 25, 1);
        })
    };
    assert_eq!((woken(26), woken(24)), (vec![], vec!["holder"]));
}

#[test]
fn token_or_epoch_that_does_not_grow_is_found() {
    assert_eq!(found(|story| story.claim("n2.2", 50, 2)), ["tokens"], "the next process of the same node");
    assert_eq!(found(|story| story.claim("n1.1", 50, 1)), ["tokens"], "an earlier token of its own");
    assert_eq!(found(|story| story.seen.listed.extend([(0, 2, "n3".to_owned())])), ["tokens"]);
    assert_eq!(found(|story| story.seen.activations.push(Activation { epoch: 9, company: None })), ["tokens"]);
}

#[test]
fn turn_under_a_replaced_company_is_found() {
    assert_eq!(found(|story| story.turn("n2.1", (31, 40), 1)), ["company"]);
    assert_eq!(found(|story| story.turn("n2.1", (31, 40), 0)), [""; 0], "an activation without a reply landed late");
}

#[test]
fn check_without_evidence_fails() {
    assert_eq!(found(|story| story.logs = Logs::default()), ["holder", "company"]);
}

#[test]
fn log_line_about_a_lost_store_interrupts_its_seat() {
    let mut story = Story::new();
    story.log("n2.1", 40, "inbox_unavailable seat=\"seat-007\" error=\"timeout\"");
    story.log("n2.1", 41, "budget_charge_unanswered error=timeout");
    story.log("n2.1", 42, "seat_released seat=\"seat-007\"");
    let read = story.logs.interruptions.iter().map(|it| (it.process.as_deref(), it.seat, it.to.since(story.origin)));
    assert_eq!(read.collect::<Vec<_>>(), [(Some("n2.1"), Some(7), S * 40), (Some("n2.1"), None, S * 41)]);
}

fn entry(kind: Kind, seconds: u64, named_ns: Option<u64>, recovery_ns: Option<u64>) -> Entry {
    let (nodes, detail, end_ns) = (vec!["n1".to_owned()], "hit".to_owned(), Some(seconds * 1_000_000_000));
    Entry { episode: 1, kind, nodes, detail, start_ns: 0, end_ns, named_ns, recovery_ns }
}

#[test]
fn fault_of_a_minute_without_a_name_is_found() {
    let judged = |kind, seconds, named| {
        let check = probes(&[entry(kind, seconds, named, None)]);
        (check.wrong, check.evidence)
    };
    assert_eq!(judged(Kind::Disk, 60, None), (1, Some(1)));
    assert_eq!(judged(Kind::Disk, 60, Some(1)), (0, Some(1)));
    assert_eq!([judged(Kind::Disk, 59, None), judged(Kind::Restore, 90, None)], [(0, Some(0)); 2]);
}

#[test]
fn probe_names_a_fault_only_with_its_kind_and_its_nodes() {
    let names = |by: &str, named, subject: &str, kind, nodes: &[&str]| {
        let sighting =
            Sighting { at: Env::seeded(1).now(), by: by.to_owned(), kind: named, subject: subject.to_owned() };
        sighting.names(kind, &nodes.iter().map(|node| (*node).to_owned()).collect::<Vec<_>>())
    };
    assert!(names("n2", Named::MemberUnreachable, "n1", Kind::Kill, &["n1"]));
    assert!(!names("n2", Named::MemberUnreachable, "n10", Kind::Kill, &["n1"]));
    assert!(!names("n2", Named::MemberUnreachable, "n1", Kind::Disk, &["n1"]));
    assert!(names("n1", Named::Disk, "", Kind::Disk, &["n1"]) && !names("n2", Named::Disk, "", Kind::Disk, &["n1"]));
    assert!(names("n2", Named::RouteMissing, "n3", Kind::Partial, &["n2", "n3"]));
    assert!(!names("n1", Named::RouteMissing, "n3", Kind::Partial, &["n2", "n3"]));
}

#[test]
fn recovery_of_a_kind_has_its_median_and_its_longest_time() {
    let kills = [Some(9), Some(1), None, Some(4)].map(|recovery| entry(Kind::Kill, 1, Some(2), recovery));
    let expected = Recovery { faults: 4, median_ns: Some(4), max_ns: Some(9), named_max_ns: Some(2) };
    assert_eq!(Figures::of(kills.into()).recovery, [(Kind::Kill, expected)].into());
}

#[test]
fn end_of_a_node_must_move_a_seat_only_if_it_held_a_checked_one() {
    let fault = |kind, way| Fault { kind, way, members: vec![2], buckets: &[], damage: None, after: S, length: S };
    let seen = Seen { listed: [(0, 1, "n1".to_owned())].into(), ..Seen::default() };
    let must_move = |fault: Fault, node: &str| seen.must_move_a_seat(&fault, &[node.to_owned()]);
    assert!(must_move(fault(Kind::Damage, Way::Node), "n1"));
    assert!(!must_move(fault(Kind::Damage, Way::Node), "n3"));
    assert!(!must_move(fault(Kind::Freeze, Way::Node), "n1"));
}
