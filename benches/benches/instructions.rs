//! The instruction gate: counts the instructions of every pure path with callgrind, and compares them with the checked-in
//! counts, or with those of a base commit.
//!
//! It needs valgrind, and `gungraun-runner` in the same version as the library. It starts itself again as a gungraun
//! benchmark, and checks the output: see [`benches::instructions`].

use std::process::{Command, ExitCode, Stdio};

use benches::baseline::is_written;
use benches::instructions::{Expected, GATE, INSTRUCTIONS, here, read};
use benches::paths::ALL;
use benches::plant::planted;
use benches::results::Results;

/// The allocator of the programs. With the C library's, a count depends on what else the heap holds, down to the length of this
/// program's path.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Marks the gungraun process, with the process id of its parent. Any other value has no effect.
const COUNTING: &str = "CREWLET_COUNTING";

mod counting {
    use benches::paths::ALL;
    use benches::plant::{PLANT, planted};
    use benches::work::Work;
    use gungraun::{Callgrind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group};

    /// Prepares a path. The first run happens before the counting.
    fn ready(number: usize) -> Box<dyn Work> {
        let path = ALL[number];
        let planted = planted().expect("the gate has looked at it");
        if planted.is_some_and(|planted| planted.name == path.name) { path.planted().ready() } else { path.ready() }
    }

    #[library_benchmark]
    #[benches::path(iter = 0..ALL.len(), setup = ready)]
    fn counted(mut work: Box<dyn Work>) -> Box<dyn Work> {
        work.run();
        work
    }

    library_benchmark_group!(name = pure, benchmarks = counted);

    gungraun::main!(
        config = LibraryBenchmarkConfig::default()
            .pass_through_env(PLANT)
            .tool(Callgrind::with_args(["--cache-sim=no"]));
        library_benchmark_groups = pure
    );

    pub(super) fn run() {
        main();
    }
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let parent = std::os::unix::process::parent_id().to_string();
    if std::env::var(COUNTING).is_ok_and(|by| by == parent) || arguments.any(|argument| argument == "--gungraun-run") {
        counting::run();
        return ExitCode::SUCCESS;
    }
    match gate() {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(results)) => results.publish(),
        Err(why) => Results::cannot_judge(GATE, why).publish(),
    }
}

/// `None` if the run wrote the table.
fn gate() -> Result<Option<Results>, String> {
    if let Some(planted) = planted()? {
        println!("{GATE}: planted: {planted}");
        if ALL.iter().all(|path| path.name != planted.name) {
            return Err(format!("{planted}: planted, and no path whose instructions are counted"));
        }
    }
    let mut table = INSTRUCTIONS.read()?;
    let counted = count()?;
    if is_written()? {
        table.made_on = here();
        table.rows = counted.iter().map(|&(name, count)| (name.to_owned(), vec![count as f64])).collect();
        return INSTRUCTIONS.write(&table).map(|()| None);
    }
    let results = Expected::find(table, &here())?.judge(&counted);
    for figure in &results.figures {
        let change = figure.ratio.map_or_else(|| "NEW".to_owned(), |ratio| format!("{:+.2} %", 100.0 * (ratio - 1.0)));
        println!("{:42} {:>12} {change:>10}", figure.name, figure.tree);
    }
    Ok(Some(results))
}

/// Counts every path with gungraun.
fn count() -> Result<Vec<(&'static str, u64)>, String> {
    let program = std::env::current_exe().map_err(|error| format!("this program's own path: {error}"))?;
    let mut counting = Command::new(program);
    counting
        .arg("--bench")
        .env(COUNTING, std::process::id().to_string())
        .env("GUNGRAUN_OUTPUT_FORMAT", "json")
        .stderr(Stdio::inherit());
    let output = counting.output().map_err(|error| format!("start the counting: {error}"))?;
    if !output.status.success() {
        return Err(format!("the counting ended with {}", output.status));
    }
    let counts = read(&String::from_utf8_lossy(&output.stdout))?;
    let of = |number: usize| {
        let found = counts.iter().find(|(counted, _)| *counted == number);
        found.map(|(_, count)| *count).ok_or_else(|| format!("{}: nothing was counted", ALL[number].name))
    };
    (0..ALL.len()).map(|number| Ok((ALL[number].name, of(number)?))).collect()
}
