//! Three nodes on an injected clock: activations, applies that work, fail or hang, kills, and a control plane that goes away.
//!
//! Every node polls, re-stamps its report and decides as the real one does. The properties are what an operator relies on.

use std::time::Duration;

use coordproto::record::status::ApplyStatus;
use proptest::prelude::*;

use super::track::{Event, Tracker};
use super::{ATTEMPTS_MAX, Posture, Report, Timing};

const NODES: usize = 3;

/// When the deadlines of the stages turn a hang into a failure, in seconds.
const HANG_ENDS: u64 = 150;

/// An apply of a good rollout takes this long at most. An older apply, a poll and this one fit into the grace.
const GOOD_APPLY_MAX: u64 = 13;

/// What a revision does on one node, and after how many seconds.
#[derive(Clone, Copy, Debug)]
enum Apply {
    Works(u64),
    Fails(u64),
    Hangs,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A new epoch, and whether its nudge reaches the nodes.
    Activate([Apply; NODES], bool),
    Kill(usize),
    Start(usize),
    /// One node cannot read the control plane for so many seconds.
    CutOff(usize, u64),
    Pass(u64),
}

struct Process {
    tracker: Tracker,
    apply: Option<(u64, u64, bool)>,
    poll_at: u64,
    stamp_at: u64,
    posture: Posture,
}

#[derive(Default)]
struct Node {
    process: Option<Process>,
    /// The epoch on its disk, and the epoch of an apply that has not ended.
    active: u64,
    begun: Option<u64>,
    cut_off_until: u64,
    report: Option<(u64, ApplyStatus, u64)>,
    /// Attempts at each epoch, which begin at 1.
    attempts: Vec<usize>,
}

struct Fleet {
    now: u64,
    /// What every epoch does; epoch 1 is the first.
    epochs: Vec<[Apply; NODES]>,
    nodes: [Node; NODES],
    killed_at: Option<u64>,
    random: u32,
}

impl Fleet {
    /// Three nodes that serve epoch 1.
    fn new() -> Fleet {
        let nodes = std::array::from_fn(|_| Node { active: 1, attempts: vec![1], ..Node::default() });
        let epochs = vec![[Apply::Works(0); NODES]];
        let mut fleet = Fleet { now: 100, epochs, nodes, killed_at: None, random: 1 };
        (0..NODES).for_each(|node| fleet.start(node));
        fleet
    }

    fn jittered(&mut self) -> u64 {
        self.random = self.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.now + Timing::default().jittered(self.random).as_secs()
    }

    fn start(&mut self, index: usize) {
        let now = Duration::from_secs(self.now);
        let node = &mut self.nodes[index];
        if node.process.is_some() {
            return;
        }
        let mut tracker = Tracker::new(index.to_string(), Timing::default());
        tracker.note(Event::Applied(node.active), now);
        if let Some(epoch) = node.begun.take() {
            tracker.note(Event::Failed { epoch, error: "the process ended".into() }, now);
        }
        let poll_at = self.now;
        let stamp_at = self.now;
        node.process = Some(Process { tracker, apply: None, poll_at, stamp_at, posture: Posture::Serve });
    }

    fn step(&mut self, step: Step, check: &mut impl FnMut(&Fleet)) {
        match step {
            Step::Activate(applies, nudged) => {
                self.epochs.push(applies);
                for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).filter(|_| nudged) {
                    process.poll_at = self.now;
                }
            }
            Step::Kill(node) => {
                let killed = self.nodes[node].process.take();
                self.killed_at = killed.map(|_| self.now).or(self.killed_at);
            }
            Step::Start(node) => self.start(node),
            Step::CutOff(node, seconds) => self.nodes[node].cut_off_until = self.now + seconds,
            Step::Pass(seconds) => {
                for _ in 0..seconds {
                    (0..NODES).for_each(|node| self.tick(node));
                    check(self);
                    self.now += 1;
                }
            }
        }
    }

    /// One second of one node.
    fn tick(&mut self, index: usize) {
        let next_poll = self.jittered();
        let next_stamp = self.jittered();
        let now = Duration::from_secs(self.now);
        let current = self.epochs.len() as u64;
        let reads =
            self.nodes[index].process.as_ref().is_some_and(|process| process.poll_at.min(process.stamp_at) <= self.now);
        let reports = if reads { self.reports() } else { vec![] };
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return };
        if let Some((epoch, _, works)) = process.apply.take_if(|(_, ends, _)| *ends <= self.now) {
            node.begun = None;
            let (event, status) = match works {
                true => (Event::Applied(epoch), ApplyStatus::Ok),
                false => (Event::Failed { epoch, error: "no such image".into() }, ApplyStatus::Error),
            };
            process.tracker.note(event, now);
            node.active = if works { epoch } else { node.active };
            node.report = Some((epoch, status, self.now));
        }
        let polls = process.poll_at <= self.now && process.apply.is_none();
        if polls || process.stamp_at <= self.now {
            let cut_off = self.now < node.cut_off_until;
            let read = if cut_off { Event::ReportsUnknown } else { Event::Reports(reports) };
            process.tracker.note(read, now);
            let read = if cut_off { Event::PointerUnknown } else { Event::Pointer(Some(current)) };
            process.tracker.note(read, now);
            if !cut_off {
                let (epoch, status, _) = node.report.unwrap_or((node.active, ApplyStatus::Ok, 0));
                node.report = Some((epoch, status, self.now));
            }
            process.stamp_at = if process.stamp_at <= self.now { next_stamp } else { process.stamp_at };
        }
        if polls {
            process.poll_at = next_poll;
            if let Some(epoch) = process.tracker.due() {
                let (takes, works) = match self.epochs[epoch as usize - 1][index] {
                    Apply::Works(after) => (after, true),
                    Apply::Fails(after) => (after, false),
                    Apply::Hangs => (HANG_ENDS, false),
                };
                process.tracker.note(Event::Began(epoch), now);
                process.apply = Some((epoch, self.now + takes, works));
                node.begun = Some(epoch);
                node.attempts.resize(node.attempts.len().max(epoch as usize), 0);
                node.attempts[epoch as usize - 1] += 1;
            }
        }
        process.posture = process.tracker.decide(now).posture;
    }

    /// The reports that the bucket still has.
    fn reports(&self) -> Vec<Report> {
        let rows = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.report?)));
        let fresh = rows.filter(|(_, (_, _, at))| self.now - at <= 60);
        let row = |(index, (epoch, status, at)): (usize, (u64, ApplyStatus, u64))| Report {
            node: index.to_string(),
            epoch,
            status,
            age: Duration::from_secs(self.now - at),
        };
        fresh.map(row).collect()
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.process.as_ref()?)))
    }

    fn out_of_rotation(&self) -> Vec<usize> {
        self.running().filter(|(_, process)| !process.posture.is_ready()).map(|(index, _)| index).collect()
    }

    fn converged(&self) -> bool {
        let current = Some(self.epochs.len() as u64);
        self.running()
            .all(|(_, process)| process.tracker.inputs().applied == current && process.posture == Posture::Serve)
    }
}

fn good() -> impl Strategy<Value = Apply> {
    (0..=GOOD_APPLY_MAX).prop_map(Apply::Works)
}

fn bad() -> impl Strategy<Value = Apply> {
    prop_oneof![(0..40_u64).prop_map(Apply::Fails), Just(Apply::Hangs)]
}

fn each(apply: impl Strategy<Value = Apply>) -> impl Strategy<Value = [Apply; NODES]> {
    prop::array::uniform3(apply)
}

/// Activations of `applies`, between kills, starts, outages and time.
fn steps(applies: impl Strategy<Value = [Apply; NODES]>) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (applies, any::<bool>()).prop_map(|(applies, nudged)| Step::Activate(applies, nudged)),
        1 => (0..NODES).prop_map(Step::Kill),
        2 => (0..NODES).prop_map(Step::Start),
        1 => (0..NODES, 0..200_u64).prop_map(|(node, seconds)| Step::CutOff(node, seconds)),
        6 => (0..90_u64).prop_map(Step::Pass),
    ];
    prop::collection::vec(step, 1..25)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// An apply that a kill ended counts as failed, so that node may be out until it has applied the epoch.
    #[test]
    fn a_good_rollout_fails_no_readiness(steps in steps(each(good()))) {
        let mut fleet = Fleet::new();
        for step in steps {
            fleet.step(step, &mut |fleet| {
                for (index, process) in fleet.running() {
                    let crashed = !process.tracker.inputs().failures.is_empty();
                    assert!(process.posture.is_ready() || crashed, "node {index} at {} s", fleet.now);
                }
            });
        }
    }

    #[test]
    fn a_revision_that_is_bad_everywhere_leaves_every_node_serving(steps in steps(each(bad()))) {
        let mut fleet = Fleet::new();
        for step in steps {
            fleet.step(step, &mut |fleet| {
                assert!(fleet.out_of_rotation().is_empty());
                assert!(fleet.running().all(|(_, process)| process.tracker.inputs().applied == Some(1)));
            });
        }
    }

    #[test]
    fn a_revision_that_is_bad_on_one_node_takes_out_that_node(
        applies in each(good()), bad in bad(), broken in 0..NODES, nudged: bool,
    ) {
        let mut fleet = Fleet::new();
        let mut applies = applies;
        applies[broken] = bad;
        fleet.step(Step::Activate(applies, nudged), &mut |_| ());
        fleet.step(Step::Pass(HANG_ENDS * 4), &mut |fleet| {
            assert!(fleet.out_of_rotation().iter().all(|node| *node == broken));
        });
        prop_assert_eq!(fleet.out_of_rotation(), [broken]);
        prop_assert_eq!(fleet.nodes[broken].process.as_ref().map(|process| process.posture), Some(Posture::Stuck));
        prop_assert_eq!(fleet.nodes[broken].attempts[1], ATTEMPTS_MAX);
    }

    /// Any history, then one revision that works everywhere.
    #[test]
    fn a_fix_heals_every_node_without_a_restart(
        steps in steps(each(prop_oneof![good(), bad()])), fix in each(good()), nudged: bool,
    ) {
        let mut fleet = Fleet::new();
        for step in steps {
            fleet.step(step, &mut |fleet| {
                // For a minute a killed peer still counts. A node that cannot read the control plane keeps its posture.
                let cut_off = fleet.nodes.iter().any(|node| fleet.now < node.cut_off_until + 20);
                let excused = cut_off || fleet.killed_at.is_some_and(|at| fleet.now <= at + 80);
                let running = fleet.running().count();
                assert!(excused || running == 0 || fleet.out_of_rotation().len() < running, "dark at {} s", fleet.now);
            });
        }
        fleet.nodes.iter_mut().for_each(|node| node.cut_off_until = 0);
        fleet.step(Step::Activate(fix, nudged), &mut |_| ());
        fleet.step(Step::Pass(HANG_ENDS + 18 + GOOD_APPLY_MAX + 1), &mut |_| ());
        prop_assert!(fleet.converged());
        for node in &fleet.nodes {
            // A start repeats an attempt that a kill ended, so only living processes keep the bound.
            prop_assert!(fleet.killed_at.is_some() || node.attempts.iter().all(|count| *count <= ATTEMPTS_MAX));
        }
    }
}
