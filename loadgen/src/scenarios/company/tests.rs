mod calls;

use engine::env::{Env, Instant};

use super::tenures::Left;
use super::*;
use crate::nodes::account::{Account, Delivery, Interruption};
use crate::nodes::provider::Call;

const S: Duration = Duration::from_secs(1);

/// A run in which seat 0 has worked two turns, and a killed process has begun a third that another node repeated.
struct Story {
    now: Instant,
    account: Account,
    records: Records,
}

impl Story {
    fn new() -> Story {
        let delivery = |seat| Delivery { seat, sent: Env::seeded(1).now(), accepted: true, started: None };
        let account = Account { deliveries: [0, 0, 0, 0, 1].map(delivery).into(), ..Account::default() };
        let mut story = Story { now: Env::seeded(1).now(), account, records: Records::default() };
        story.call("node-1.1", "From a:\n#0\n\nFrom b:\n#1", 0, Some(100));
        story.call("node-1.1", "#2", 1, Some(20));
        story.call("node-2.1", "#2", 2, Some(3));
        let (process, killed) = (Some("node-1.1".to_owned()), story.now + S * 2);
        story.account.interruptions.push(Interruption { process, seat: None, from: killed, to: killed });
        story.records.ended = [(0, story.now + S), (1, story.now + S), (2, story.now + S * 3)].into();
        story.records.waiting = [3, 4].into();
        story.spends(103);
        story.records.histories = vec![vec![1, 3], vec![]];
        story
    }

    fn call(&mut self, key: &str, asked: &str, second: u32, tokens: Option<u64>) {
        self.round(key, asked, second, tokens, false);
    }

    fn round(&mut self, key: &str, asked: &str, second: u32, tokens: Option<u64>, calls_tools: bool) {
        let (key, asked, from) = (key.to_owned(), asked.to_owned(), self.now + S * second);
        self.account.add(Call { key, calls_tools, bytes: 10, to: from + S, tokens, ..Call::unanswered(asked, from) });
    }

    fn spends(&mut self, tokens: u64) {
        self.records.spent = Some([(None, tokens), (Some(0), tokens)].into());
    }

    /// The checks with a wrong answer.
    fn wrong(&self) -> Vec<(&'static str, u64)> {
        wrong(self.account.judge(&self.records))
    }
}

fn wrong(checks: Vec<Check>) -> Vec<(&'static str, u64)> {
    checks.into_iter().filter(|check| check.wrong > 0).map(|check| (check.name, check.wrong)).collect()
}

#[test]
fn account_of_a_right_run_finds_nothing() {
    let mut story = Story::new();
    assert_eq!(story.wrong(), []);
    story.spends(123);
    assert_eq!(story.wrong(), [], "the killed process has charged its last turn");
}

#[test]
fn account_finds_each_planted_mistake() {
    let found = |plant: fn(&mut Story)| {
        let mut story = Story::new();
        plant(&mut story);
        story.wrong()
    };
    assert_eq!(found(|story| story.records.waiting = [3].into()), [("lost", 1)]);
    assert_eq!(found(|story| story.records.dead = [3].into()), [("lost", 1)], "a dead letter");
    assert_eq!(found(|story| story.account.interruptions.clear()), [("repeated", 1), ("spend", 2)]);
    assert_eq!(
        found(|story| story.records.waiting = [0, 3, 4].into()),
        [("repeated", 1)],
        "its first turn was complete"
    );
    assert_eq!(found(|story| story.records.histories[0] = vec![3, 1]), [("late", 1)]);
    assert_eq!(found(|story| story.spends(102)), [("spend", 2)], "a charge is missing");
    assert_eq!(found(|story| story.spends(144)), [("spend", 2)], "more than a round too much");
    // A failed call works nothing, and runs beside the turn before it.
    assert_eq!(found(|story| story.call("node-3.1", "#3", 2, None)), [("beside", 1)]);
}

#[test]
fn interruption_of_another_seat_excuses_nothing() {
    let mut story = Story::new();
    story.account.interruptions[0].seat = Some(0);
    assert_eq!(story.wrong(), []);
    story.account.interruptions[0].seat = Some(1);
    assert_eq!(story.wrong(), [("repeated", 1), ("spend", 2)]);
}

#[test]
fn call_of_a_process_that_has_just_woken_may_run_beside_another() {
    let mut story = Story::new();
    story.call("node-3.1", "#3", 2, None);
    let (process, from) = (Some("node-3.1".to_owned()), story.now);
    story.account.frozen.push(Interruption { process, seat: None, from, to: from + S * 2 });
    assert_eq!(story.wrong(), []);
    story.account.frozen[0].to = from + S;
    assert_eq!(story.wrong(), [("beside", 1)]);
}

#[test]
fn interrupted_turn_with_tools_may_repeat_and_lose_one_round() {
    let found = |rounds: &[(&str, bool)], charged: u64| {
        let mut story = Story::new();
        story.account.turns.clear();
        story.records.waiting = [0, 1, 3, 4].into();
        for (second, (process, calls_tools)) in (0..).zip(rounds) {
            story.round(process, "#2", second, Some(10), *calls_tools);
        }
        story.spends(charged);
        story.wrong()
    };
    let goes_on = [("node-1.1", true), ("node-1.1", false), ("node-2.1", false)];
    assert_eq!(found(&goes_on, 20), []);
    assert_eq!(found(&goes_on, 10), [("spend", 2)], "two rounds are missing");
    let starts_again = [("node-1.1", true), ("node-1.1", false), ("node-2.1", true), ("node-2.1", false)];
    assert_eq!(found(&starts_again, 40), [("repeated", 1)]);
    assert_eq!(found(&[("node-2.1", true), ("node-2.1", false)], 10), [("spend", 2)], "no fault hit this process");
}

#[test]
fn slow_hand_over_is_a_figure_and_a_dark_seat_an_anomaly() {
    let (now, mut tenures) = (Env::seeded(1).now(), Tenures::default());
    tenures.left.insert("n1:a".to_owned(), Left::Drains);
    let mut see = |second: u32, owner: &str, epoch| {
        tenures.see(now + S * second, vec![("seat:a".to_owned(), owner.to_owned(), epoch, now + S * second)]);
        tenures.judge(S * 52).map(|check| (check.name, check.wrong, check.figure))
    };
    see(0, "n1:a", 1);
    assert_eq!(see(9, "n2:a", 2), [("dark", 0, None), ("hand_over", 0, Some(9_000_000_000))]);
    assert_eq!(see(62, "n3:a", 3)[0], ("dark", 1, None));
}

#[test]
fn seat_is_dark_from_the_end_of_its_holder_to_the_next_epoch() {
    let (now, mut tenures) = (Env::seeded(1).now(), Tenures::default());
    let mut see = |second: u32, owner: &str, epoch, left: Option<Left>| {
        let at = now + S * second;
        tenures.see(at, vec![("seat:a".to_owned(), owner.to_owned(), epoch, at)]);
        if let Some(left) = left {
            tenures.left.insert(owner.to_owned(), left);
        }
        (tenures.held(), tenures.longest().map(|longest| longest.as_secs()))
    };
    assert_eq!(see(0, "n1:a", 1, Some(Left::CutOff)), (1, [0, 0]));
    assert_eq!(see(30, "n1:a", 1, None), (0, [0, 30]), "the lease of a dead process");
    assert_eq!(see(48, "n2:a", 2, Some(Left::Drains)), (1, [0, 48]));
    assert_eq!(see(50, "n3:a", 3, None), (1, [2, 48]));
    assert_eq!(see(99, "n3:a", 3, None), (1, [2, 48]), "one epoch has no gap");
}

#[test]
fn other_program_that_is_not_executable_is_refused() {
    let text = tempfile::NamedTempFile::new().unwrap();
    let refused = super::node::other_program(text.path().to_str().unwrap());
    assert_eq!(refused, Err("the path of an executable file is expected".to_owned()));
    super::node::other_program(std::env::current_exe().unwrap().to_str().unwrap()).unwrap();
}
