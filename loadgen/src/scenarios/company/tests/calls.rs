//! The checks of tool calls, each with a planted mistake.

use std::io::Write;

use nodeproto::record::outcome::{CallResult, End, Outcome, ToolCall};

use super::*;
use crate::nodes::tool::{Entry, Work};

fn entry(id: &str, messages: &[usize], step: usize, ended: bool) -> Entry {
    let work = Work { messages: messages.to_vec(), step };
    Entry { process: "node-1.1".to_owned(), id: id.to_owned(), work, ended, fence: None }
}

fn outcome(calls: &[(&str, CallResult)]) -> Outcome {
    let mut outcome = Outcome::new(End::Done, Timestamp::UNIX_EPOCH);
    outcome.calls = calls.iter().map(|(id, result)| ToolCall::new((*id).to_owned(), "work", *result)).collect();
    outcome
}

/// A turn with two deliveries. Its first call finished, and its node was killed in the second.
struct Killed {
    account: Account,
    calls: Calls,
    outcomes: BTreeMap<usize, Outcome>,
}

fn found(plant: impl Fn(&mut Killed)) -> Vec<(&'static str, u64)> {
    let deliveries =
        [0, 0].map(|seat| Delivery { seat, sent: Env::seeded(1).now(), accepted: true, started: None }).into();
    let account = Account { deliveries, results: ["a".to_owned()].into(), ..Account::default() };
    let mut calls = Calls::default();
    for (id, step, ended) in [("a", 0, false), ("a", 0, true), ("b", 1, false)] {
        calls.add(entry(id, &[0, 1], step, ended));
    }
    calls.hit.push(("kill", calls.running(&["node-1.1".to_owned()], 0)));
    let outcomes = [0, 1].map(|number| (number, outcome(&[("a", CallResult::Ok), ("b", CallResult::Unknown)]))).into();
    let mut run = Killed { account, calls, outcomes };
    plant(&mut run);
    wrong(run.calls.judge(&run.account, &run.outcomes))
}

#[test]
fn call_cut_off_and_named_unknown_is_right() {
    assert_eq!(found(|_| {}), []);
    assert_eq!(found(|run| run.calls.add(entry("b", &[0, 1], 1, true))), [], "a frozen node's server went on");
}

#[test]
fn call_that_runs_twice_is_found_by_its_id_and_by_its_message() {
    assert_eq!(found(|run| run.calls.add(entry("a", &[], 0, false))), [("calls", 1)]);
    let repeated_turn = found(|run| {
        run.calls.add(entry("c", &[1], 0, false));
        run.outcomes.get_mut(&1).unwrap().add_call(ToolCall::new("c".to_owned(), "work", CallResult::Unknown));
    });
    assert_eq!(repeated_turn, [("calls", 1)]);
}

#[test]
fn outcome_that_misnames_a_call_is_found() {
    use CallResult::{Error, Ok, Unknown};
    for calls in [
        &[("a", Ok)][..],
        &[("a", Ok), ("b", Ok)],
        &[("a", Ok), ("b", Error)],
        &[("a", Unknown), ("b", Unknown)],
        &[("a", Ok), ("b", Unknown), ("never-ran", Ok)],
    ] {
        assert_eq!(found(|run| drop(run.outcomes.insert(1, outcome(calls)))), [("unknown", 1)], "{calls:?}");
    }
}

#[test]
fn delivery_without_the_outcome_done_is_found() {
    assert_eq!(found(|run| drop(run.outcomes.remove(&1))), [("outcomes", 1)]);
    assert_eq!(found(|run| run.outcomes.get_mut(&1).unwrap().end = End::OutOfRounds), [("outcomes", 1)]);
}

#[test]
fn faults_that_hit_no_call_fail_the_run() {
    assert_eq!(found(|run| run.calls.hit = vec![("kill", 0), ("freeze", 0)]), [("hit", 1)]);
}

#[test]
fn line_that_is_half_written_counts_once_it_is_whole() {
    let dir = tempfile::tempdir().unwrap();
    let mut calls = Calls::create(&dir.path().join("calls")).unwrap();
    let mut file = std::fs::File::options().append(true).open(dir.path().join("calls")).unwrap();
    let line = format!("{}\n", json!(entry("a", &[0], 0, false)));
    for (part, begun) in [(&line[..9], 0), (&line[9..], 1)] {
        file.write_all(part.as_bytes()).unwrap();
        calls.read().unwrap();
        assert_eq!(calls.begun(), begun);
    }
}
