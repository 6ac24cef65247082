//! The table of every combination of inputs, and single situations.

use std::time::Duration;

use super::gate::Probe;
use super::track::{Event, Tracker};
use super::*;

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const NOW: Duration = s(1_000);
const EPOCH: u64 = 41;

fn report(node: &str, epoch: u64, status: ApplyStatus, age: Duration) -> Report {
    Report { node: node.into(), epoch, status, age }
}

/// What the failed attempts, the lag and the peers' reports mean together, for a node that is behind.
///
/// Rows: no failure and a short lag, no failure and a confirmed lag, one or two failures, three failures.
/// Columns: no report that counts, a failure reported, an apply reported.
const BEHIND: [[Posture; 3]; 4] = {
    use Posture::{Isolated, Shed, Stuck, Wait};
    [[Wait, Wait, Wait], [Wait, Isolated, Shed], [Isolated, Isolated, Shed], [Isolated, Isolated, Stuck]]
};

/// Every way to have reports, with their column in [`BEHIND`].
fn all_reports() -> Vec<(Reports, usize)> {
    use ApplyStatus::{Degraded, Error, Ok};
    let silent = [
        vec![],
        vec![report("n1", EPOCH - 1, Ok, s(0))],
        vec![report("n1", EPOCH + 1, Ok, s(0))],
        vec![report("n1", EPOCH, Ok, s(60) + Duration::from_millis(1))],
        vec![report("n1", EPOCH, Error, s(61)), report("n3", EPOCH - 1, Error, s(1))],
    ];
    let failed = [
        vec![report("n1", EPOCH, Error, s(60))],
        vec![report("n1", EPOCH, Degraded, s(0))],
        vec![report("n1", EPOCH, Error, s(0)), report("n3", EPOCH, Ok, s(61))],
        vec![report("n1", EPOCH, Degraded, s(0)), report("n3", EPOCH - 1, Ok, s(0))],
    ];
    let applied = [
        vec![report("n1", EPOCH, Ok, s(0))],
        vec![report("n1", EPOCH, Ok, s(60))],
        vec![report("n1", EPOCH, Error, s(0)), report("n3", EPOCH, Ok, s(0))],
        vec![report("n1", EPOCH, Ok, s(0)), report("n3", EPOCH, Degraded, s(0))],
    ];
    let columns = [silent.to_vec(), failed.to_vec(), applied.to_vec()].into_iter().enumerate();
    let mut all = Vec::new();
    for (column, cases) in columns {
        for rows in cases {
            // The same reports, read now, and read before: the time since the read adds to their ages.
            let read_before = rows.iter().all(|row| row.age >= s(1)).then(|| {
                let rows = rows.iter().map(|row| Report { age: row.age - s(1), ..row.clone() }).collect();
                Reports { read_at: NOW - s(1), rows }
            });
            all.extend(read_before.map(|reports| (reports, column)));
            all.push((Reports { read_at: NOW, rows }, column));
        }
    }
    all
}

/// Every lag: when the epoch was seen, what runs, and whether the lag is confirmed.
fn all_lags() -> Vec<(Duration, Option<Attempt>, bool)> {
    let under = s(45) - Duration::from_millis(1);
    let mut lags = Vec::new();
    for (late, confirmed) in [(s(0), false), (under, false), (s(45), true), (s(900), true)] {
        let seen_at = NOW - late;
        lags.push((seen_at, None, confirmed));
        // An attempt at the current epoch adds no lag of its own; an older one that still runs does.
        lags.push((seen_at, Some(Attempt { epoch: EPOCH, since: seen_at }), confirmed));
        lags.push((seen_at, Some(Attempt { epoch: EPOCH - 1, since: NOW - under }), confirmed));
        lags.push((seen_at, Some(Attempt { epoch: EPOCH - 1, since: NOW - s(45) }), true));
    }
    lags
}

#[test]
fn every_combination_of_inputs_has_its_posture() {
    let failure = Failure { error: "no such image".into(), at: NOW - s(2) };
    let reports: Vec<_> = [(None, 0)].into_iter().chain(all_reports().into_iter().map(|(r, c)| (Some(r), c))).collect();
    let mut judged = 0;
    for pointer in [Pointer::Unknown, Pointer::Absent, Pointer::Epoch(EPOCH)] {
        for applied in [None, Some(EPOCH - 2), Some(EPOCH), Some(EPOCH + 1)] {
            for before in Posture::ALL {
                for failed in 0..=ATTEMPTS_MAX + 1 {
                    for (seen_at, running, confirmed) in all_lags() {
                        for (reports, column) in &reports {
                            let inputs = Inputs {
                                timing: Timing::default(),
                                pointer,
                                seen_at,
                                applied,
                                failures: vec![failure.clone(); failed],
                                running,
                                reports: reports.clone(),
                                before,
                                next_poll: NOW + s(9),
                            };
                            let kept = match before {
                                Posture::Shed | Posture::Stuck => before,
                                _ => Posture::Serve,
                            };
                            let row = match failed {
                                0 => usize::from(confirmed),
                                1 | 2 => 2,
                                _ => 3,
                            };
                            let want = match pointer {
                                Pointer::Unknown => kept,
                                Pointer::Absent => Posture::Serve,
                                Pointer::Epoch(_) if applied >= Some(EPOCH) => Posture::Serve,
                                Pointer::Epoch(_) if reports.is_none() && row > 0 => kept,
                                Pointer::Epoch(_) => BEHIND[row][*column],
                            };
                            let decision = decide(&inputs, NOW);
                            assert_eq!(decision.posture, want, "{inputs:?}");
                            assert!(decision.explain("n2").starts_with("n2 "));
                            judged += 1;
                        }
                    }
                }
            }
        }
    }
    assert_eq!(judged, 3 * 4 * 5 * 5 * 16 * reports.len());
}

/// The node `n2`, which serves epoch 40, and a clock.
struct Node {
    tracker: Tracker,
    now: Duration,
}

impl Node {
    fn serving(epoch: u64) -> Node {
        let mut node = Node { tracker: Tracker::new("n2", Timing::default()), now: NOW };
        node.at(0, Event::Applied(epoch)).at(0, Event::Pointer(Some(epoch))).at(0, Event::Reports(vec![]));
        node
    }

    /// Lets `after` seconds pass, then notes the event.
    fn at(&mut self, after: u64, event: Event) -> &mut Node {
        self.now += s(after);
        self.tracker.note(event, self.now);
        self
    }

    fn peers(&mut self, epoch: u64, status: ApplyStatus) -> &mut Node {
        self.at(0, Event::Reports(vec![report("n1", epoch, status, s(0)), report("n2", epoch, ApplyStatus::Ok, s(0))]))
    }

    fn fails(&mut self, epoch: u64, after: u64) -> &mut Node {
        self.at(0, Event::Began(epoch)).at(after, Event::Failed { epoch, error: "${JIRA} is not set".into() })
    }

    fn posture(&mut self) -> Posture {
        self.tracker.decide(self.now).posture
    }

    fn explain(&mut self) -> String {
        self.tracker.decide(self.now).explain("n2")
    }
}

#[test]
fn a_running_attempt_is_no_failure() {
    let mut node = Node::serving(40);
    node.at(5, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok).at(0, Event::Began(41));
    assert_eq!(node.posture(), Posture::Wait);
    assert_eq!(node.at(40, Event::PollAt(NOW)).posture(), Posture::Wait);
    assert_eq!(node.at(0, Event::Applied(41)).posture(), Posture::Serve);
}

#[test]
fn a_shedding_node_stays_so_during_each_retry_and_is_stuck_after_the_third() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok);
    for posture in [Posture::Shed, Posture::Shed, Posture::Stuck] {
        assert_eq!(node.tracker.due(), Some(41));
        node.at(9, Event::Began(41));
        assert_eq!(
            (node.posture() == Posture::Wait, node.tracker.due()),
            (node.tracker.inputs().failures.is_empty(), None)
        );
        node.at(1, Event::Failed { epoch: 41, error: "no".into() });
        assert_eq!(node.posture(), posture);
    }
    assert_eq!(node.tracker.due(), None);
    node.at(0, Event::Pointer(Some(42)));
    assert_eq!((node.posture(), node.tracker.due()), (Posture::Wait, Some(42)));
    assert_eq!(node.peers(42, ApplyStatus::Ok).posture(), Posture::Wait);
    assert_eq!(node.at(3, Event::Applied(42)).posture(), Posture::Serve);
}

#[test]
fn a_hang_is_late_on_every_newer_epoch_until_it_ends() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).at(0, Event::Began(41));
    for epoch in 42..50 {
        node.at(10, Event::Pointer(Some(epoch))).peers(epoch, ApplyStatus::Ok);
        let late = node.now - NOW;
        assert_eq!(node.posture(), if late < s(45) { Posture::Wait } else { Posture::Shed }, "{late:?}");
    }
    // The failure counts against epoch 41 only, and epoch 49 has a grace of its own.
    node.at(1, Event::Failed { epoch: 41, error: "deadline".into() });
    assert_eq!((node.posture(), node.tracker.due()), (Posture::Wait, Some(49)));
}

#[test]
fn a_ghost_stops_counting_after_a_minute() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok).fails(41, 1);
    assert_eq!(node.posture(), Posture::Shed);
    assert_eq!(node.at(59, Event::Pointer(Some(41))).posture(), Posture::Shed);
    assert_eq!(node.at(1, Event::Pointer(Some(41))).posture(), Posture::Isolated);
}

#[test]
fn an_unreadable_plane_changes_only_what_an_apply_changes() {
    let mut node = Node::serving(40);
    assert_eq!(node.at(0, Event::PointerUnknown).posture(), Posture::Serve);
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok).fails(41, 1);
    assert_eq!(node.posture(), Posture::Shed);
    node.at(15, Event::ReportsUnknown);
    assert_eq!(node.posture(), Posture::Shed);
    node.at(15, Event::PointerUnknown);
    assert_eq!((node.posture(), node.tracker.due()), (Posture::Shed, None));
    assert_eq!(node.at(0, Event::Applied(41)).posture(), Posture::Serve);
}

#[test]
fn an_outage_before_the_first_attempt_uses_up_no_grace() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).at(5, Event::PointerUnknown).at(60, Event::Pointer(Some(41)));
    assert_eq!(node.peers(41, ApplyStatus::Ok).posture(), Posture::Wait);
    // An apply that hangs through an outage stays late.
    node.at(0, Event::Began(41)).at(5, Event::PointerUnknown).at(60, Event::Pointer(Some(41)));
    assert_eq!(node.peers(41, ApplyStatus::Ok).posture(), Posture::Shed);
}

#[test]
fn an_attempt_without_a_verdict_does_not_count() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok).at(0, Event::Began(41));
    node.at(5, Event::Undecided(41));
    assert_eq!((node.posture(), node.tracker.due()), (Posture::Wait, Some(41)));
}

#[test]
fn crashes_before_the_first_read_count() {
    let mut node = Node { tracker: Tracker::new("n2", Timing::default()), now: NOW };
    node.at(0, Event::Applied(40));
    for _ in 0..ATTEMPTS_MAX {
        node.at(0, Event::Failed { epoch: 41, error: "the process ended".into() });
    }
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok);
    assert_eq!((node.posture(), node.tracker.due()), (Posture::Stuck, None));
    assert_eq!(node.at(0, Event::Pointer(Some(42))).tracker.due(), Some(42));
}

#[test]
fn a_late_reply_moves_no_epoch_back() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(42))).fails(42, 1).at(0, Event::Pointer(Some(41)));
    assert_eq!((node.tracker.inputs().pointer, node.tracker.inputs().failures.len()), (Pointer::Epoch(42), 1));
}

#[test]
fn epoch_after_a_restored_store_starts_a_new_count() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).fails(41, 1).at(0, Event::Began(41)).at(0, Event::Restored(26));
    assert_eq!((node.posture(), node.tracker.due()), (Posture::Wait, None), "the attempt still runs");
    node.at(1, Event::Undecided(0));
    assert_eq!((node.tracker.due(), node.tracker.inputs().failures.len()), (Some(26), 0));
    assert_eq!(node.at(1, Event::Applied(26)).posture(), Posture::Serve);
    assert_eq!(node.at(1, Event::Pointer(Some(27))).tracker.due(), Some(27));
}

#[test]
fn an_explanation_names_cause_peers_and_next_step() {
    let mut node = Node::serving(40);
    let poll = |node: &mut Node| {
        let at = node.now + s(9);
        node.at(0, Event::PollAt(at)).explain()
    };
    assert_eq!(poll(&mut node), "n2 serves epoch 40, the current one.");
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok);
    assert_eq!(poll(&mut node), "n2 waits: it saw epoch 41 0 s ago. First attempt in 9 s; shed if it fails.");
    node.at(0, Event::Began(41)).at(3, Event::Pointer(Some(41)));
    assert_eq!(
        poll(&mut node),
        "n2 waits: it has been applying epoch 41 for 3 s. If that takes 42 s more, it is shed."
    );
    node.at(0, Event::Failed { epoch: 41, error: "x".into() }).fails(41, 1);
    let shed = "n2 is shed: epoch 41 failed twice (${JIRA} is not set), n1 has it. Third attempt in 9 s, then stuck. \
                Set it, then `crewlet config reload`.";
    assert_eq!(poll(&mut node), shed);
    assert_eq!(
        node.at(0, Event::PointerUnknown).explain(),
        "n2 stays shed: the control plane cannot be read. Next read in 9 s."
    );
    node.at(0, Event::Pointer(Some(41))).fails(41, 1);
    let stuck = "n2 is stuck: epoch 41 failed 3 times (${JIRA} is not set), n1 has it. \
                 It waits for the next activation. Set it, then `crewlet config reload`.";
    assert_eq!(poll(&mut node), stuck);
    node.peers(41, ApplyStatus::Error);
    let isolated = "n2 is isolated: epoch 41 failed 3 times (${JIRA} is not set), no node has it. It serves epoch 40. \
                    It waits for the next activation. Set it, then `crewlet config reload`.";
    assert_eq!(poll(&mut node), isolated);
}

#[test]
fn a_decision_travels_as_json() {
    let mut node = Node::serving(40);
    node.at(0, Event::Pointer(Some(41))).peers(41, ApplyStatus::Ok).fails(41, 2);
    let decision = node.tracker.decide(node.now);
    let value = serde_json::to_value(&decision).unwrap();
    assert_eq!(value["posture"], "shed");
    assert_eq!(value["rule"], "peer_applied");
    assert_eq!(value["evidence"]["reports"][0]["age"], 2.0);
    assert_eq!(value["next"]["step"], "attempt");
    assert_eq!(serde_json::from_value::<Decision>(value).unwrap(), decision);
}

#[test]
fn a_poll_is_jittered_by_a_fifth() {
    let timing = Timing::default();
    assert_eq!([0, u32::MAX].map(|random| timing.jittered(random)), [s(12), s(18)]);
    assert_eq!((timing.grace(), timing.report_age_max()), (s(45), s(60)));
    assert_eq!(timing.read_within(), Duration::from_millis(1_875));
}

#[test]
fn an_apply_of_the_first_company_waits() {
    let mut node = Node { tracker: Tracker::new("n2", Timing::default()), now: NOW };
    assert_eq!(node.at(0, Event::Pointer(None)).posture(), Posture::Serve);
    node.at(0, Event::Pointer(Some(1))).at(0, Event::Began(1));
    let posture = node.at(5, Event::Reports(vec![])).posture();
    assert_eq!(posture, Posture::Wait);
    assert_eq!(Probe { draining: false, configured: false, posture, idle: None }.not_ready(), Some("unconfigured"));
}
