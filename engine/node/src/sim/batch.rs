//! Runs seeds, each in a process of its own: statics of tokio and of the node would change a second run.
//!
//! `engine/node/src/sim/README.md` has the variables. Tests: in this file.

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use parking_lot::Mutex;

use super::checks::WRONG;
use super::world::{Plan, World};
use super::{MS, SECOND, drawn, seams};

/// The seeds of every test run, for most batches.
pub(super) const FIXED: Range<u64> = 1..41;

/// A batch of that size must reach each of these paths.
const RARE: [&str; 12] = [
    "bound_seat",
    "confirmed_pause",
    "earlier_leases_released",
    "inbox_unavailable",
    "lock_of_a_program",
    "node_stopped",
    "provider_answer_lost",
    "retry_through_another_node",
    "seat_without_budget",
    "shard_moved",
    "tool_call_unknown",
    "watchdog_ended_the_process",
];
const RARE_WITH_REPLICAS: [&str; 6] = [
    "late_commit",
    "refused_though_stored",
    "replica_with_holes",
    "stale_leader_read",
    "stale_replica_read",
    "vanished_write",
];

/// A run that takes this much real time hangs.
const RUN_WITHIN: Duration = Duration::from_secs(600);

fn variable(name: &str) -> Option<String> {
    engine::input::variable(name).unwrap()
}

fn number(name: &str, text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{name}: {text:?} is no whole number"))
}

/// In the process of a run: runs the script, prints the trace, and ends the process. Elsewhere it does nothing.
pub(super) fn serve(plan: fn(&Env, u8) -> Plan, script: impl AsyncFnOnce(&World) + Send + 'static) {
    let Some(given) = variable("SIM_RUN") else { return };
    let (seed, replicas) = given.split_once(' ').unwrap();
    let (seed, replicas, (runs, ended)) = (seed.parse().unwrap(), replicas.parse().unwrap(), mpsc::channel::<()>());
    let run = move || {
        let _runs = runs;
        seams::enter(seed);
        let draws = Env::seeded(seed);
        let world = World::new(plan(&draws, replicas), draws);
        // The message of a panic is on standard error, which fails the run.
        let _panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.drive(script(&world))));
        let reached = Vec::from_iter(world.brokers.net().reached.clone()).join(" ");
        world.note(format_args!("{reached}"));
        std::io::stdout().write_all(world.brokers.net().trace.take().unwrap().as_bytes()).unwrap();
        std::fs::remove_dir_all(&world.dir).unwrap();
        std::process::exit(0);
    };
    tasks::thread("sim", run).unwrap();
    panic!("the run has not ended: {:?}", ended.recv_timeout(RUN_WITHIN));
}

pub(super) struct Run {
    trace: String,
    pub(super) failure: Option<String>,
}

impl Run {
    /// Runs a test of this program as the process of a seed.
    pub(super) fn of(test: &str, seed: u64, replicas: u64) -> Run {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([test, "--exact", "--nocapture", "--quiet", "--test-threads=1"]).env_clear();
        let output =
            command.env("SIM_RUN", format!("{seed} {replicas}")).env("TMPDIR", std::env::temp_dir()).output().unwrap();
        let (trace, errors) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr));
        let has_started = trace.contains("node_started") || trace.contains("program_started");
        let has_run = errors.is_empty() && output.status.success() && has_started;
        let wrong = trace.lines().find(|line| line.contains(WRONG)).map(str::to_owned);
        Run { failure: if has_run { wrong } else { Some(format!("{}: {errors} {wrong:?}", output.status)) }, trace }
    }

    /// Writes the trace beside the test program, and says where.
    pub(super) fn keep(&self, name: &str) -> String {
        let path = std::env::current_exe().unwrap().parent().unwrap().with_file_name(format!("sim-{name}.txt"));
        std::fs::write(&path, &self.trace).unwrap();
        format!("the trace is in {}", path.display())
    }

    fn difference(&self, other: &Run) -> Option<String> {
        let [own, other] = [self, other].map(|run| run.trace.lines().chain(["the end"]));
        let (line, (own, other)) = (1..).zip(own.zip(other)).find(|(_, (own, other))| own != other)?;
        Some(format!("two runs differ in line {line}:\n  {own}\n  {other}"))
    }
}

#[derive(Default)]
struct Total {
    runs: u64,
    simulated: Duration,
    real: Duration,
    reached: BTreeSet<String>,
    failures: Vec<String>,
}

impl Total {
    /// The last line of a trace has its time, and the paths that the run has reached.
    fn add(&mut self, run: &Run, took: Duration) {
        let mut last = run.trace.lines().last().unwrap_or_default().split(' ');
        self.simulated += MS * last.next().unwrap().parse().unwrap_or(0);
        self.reached.extend(last.map(str::to_owned));
        (self.runs, self.real) = (self.runs + 1, self.real + took);
    }
}

#[test]
fn seeds_keep_every_promise() {
    let test = "sim::batch::seeds_keep_every_promise";
    Batch { test, trace_prefix: "", fixed: FIXED, rare: &RARE, rare_with_replicas: &RARE_WITH_REPLICAS }
        .run(drawn::plan, drawn::run);
}

/// A test that runs one script with many seeds.
pub(super) struct Batch<'a> {
    /// The test's full name.
    pub(super) test: &'a str,
    /// What stands before the seed in the name of a trace.
    pub(super) trace_prefix: &'a str,
    /// The seeds of every test run.
    pub(super) fixed: Range<u64>,
    /// The paths that a batch of that size must reach.
    pub(super) rare: &'a [&'a str],
    pub(super) rare_with_replicas: &'a [&'a str],
}

impl Batch<'_> {
    pub(super) fn run(&self, plan: fn(&Env, u8) -> Plan, script: impl AsyncFnOnce(&World) + Send + 'static) {
        serve(plan, script);
        let (env, setting) = (Env::system(), |name| variable(name).map(|text| number(name, &text)));
        let until = setting("SIM_MINUTES")
            .map(|minutes| env.now() + SECOND * 60 * u32::try_from(minutes).expect("SIM_MINUTES"));
        let seeds = match variable("SIM_SEED") {
            Some(text) => {
                let (first, last) =
                    text.split_once('-').filter(|(first, _)| !first.is_empty()).unwrap_or((&text, &text));
                number("SIM_SEED", first)..number("SIM_SEED", last).saturating_add(1)
            }
            None if until.is_some() => env.random() >> 24..u64::MAX,
            None => self.fixed.clone(),
        };
        let (replicas, is_twice) = (setting("SIM_REPLICAS"), setting("SIM_TWICE").is_some_and(|twice| twice > 0));
        assert!(!seeds.is_empty(), "SIM_SEED: give a seed below 2^64 - 1, or a rising range such as 1-200");
        assert!(matches!(replicas, None | Some(1 | 3)), "SIM_REPLICAS: give 1 or 3");
        let (left, total) = (Mutex::new(seeds.clone()), Mutex::new(Total::default()));
        let next =
            || left.lock().next().filter(|seed| *seed == seeds.start || until.is_none_or(|until| env.now() < until));
        let work = || {
            while let Some(seed) = next() {
                let (replicas, began) = (replicas.unwrap_or(if seed % 5 == 0 { 1 } else { 3 }), env.now());
                let run = Run::of(self.test, seed, replicas);
                total.lock().add(&run, env.now().since(began));
                let again = (is_twice || seed == seeds.start).then(|| Run::of(self.test, seed, replicas));
                let failure = again.and_then(|again| run.difference(&again)).or_else(|| run.failure.clone());
                if failure.is_some() || seeds.end == seeds.start + 1 {
                    let (result, kept) =
                        (failure.as_deref().unwrap_or("passed"), run.keep(&format!("{}{seed}", self.trace_prefix)));
                    println!("SIM_SEED={seed} SIM_REPLICAS={replicas}: {result}; {kept}");
                }
                total.lock().failures.extend(failure.map(|_| seed.to_string()));
            }
        };
        std::thread::scope(|scope| {
            (0..std::thread::available_parallelism().unwrap().get()).for_each(|_| drop(scope.spawn(work)))
        });
        let Total { runs, simulated, real, reached, failures } = total.into_inner();
        let (first, speed) = (seeds.start, simulated.div_duration_f64(real));
        println!(
            "{runs} seeds from {first}: {} simulated seconds, {speed:.0} times the real time of their runs",
            simulated.as_secs()
        );
        assert!(failures.is_empty(), "these seeds failed: {}", failures.join(" "));
        let rare = self.rare.iter().chain(self.rare_with_replicas.iter().filter(|_| replicas != Some(1)));
        let missed: Vec<_> = rare.filter(|path| !reached.contains(**path)).collect();
        assert!(missed.is_empty() || runs < self.fixed.end - self.fixed.start, "no seed has reached {missed:?}");
    }
}
