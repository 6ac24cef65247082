//! The timed gate: compares the brokers' CPU for each operation with that of a base commit, in one run.
//!
//! Arguments select the rows whose names contain one of them. Uses [`benches::timed`]. See `benches/README.md`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use benches::baseline::is_written;
use benches::plant::planted;
use benches::timed::base::{BASE, Base, layout};
use benches::timed::judge::{CALIBRATIONS, Measured, is_advice, limit, regressions, summary};
use benches::timed::rows::{LIMITS, ROWS, Row, chosen};
use benches::timed::stand::{WORKER, check_clock, measure};
use benches::timed::worker;
use engine::env::Env;
use tokio::runtime::Builder;

fn main() -> ExitCode {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if arguments == [WORKER] {
        let Err(why) = worker::main() else { return ExitCode::SUCCESS };
        eprintln!("worker: {why}");
        return ExitCode::FAILURE;
    }
    match gate(&arguments) {
        Ok(failed) if failed.is_empty() => ExitCode::SUCCESS,
        Ok(failed) => {
            eprintln!("gate: FAILED\n  {}", failed.join("\n  "));
            ExitCode::FAILURE
        }
        Err(why) => {
            eprintln!("gate: CANNOT JUDGE\n  {why}");
            ExitCode::from(2)
        }
    }
}

/// Returns the rows that failed.
fn gate(arguments: &[String]) -> Result<Vec<String>, String> {
    let rows = chosen(arguments)?;
    let planted = planted()?;
    if let Some(planted) = planted.as_ref().filter(|planted| rows.iter().all(|row| row.name != **planted)) {
        return Err(format!("{planted}: planted, and not among the chosen rows"));
    }
    check_clock()?;
    let tree = std::env::current_exe().map_err(|error| format!("this program's own path: {error}"))?;
    let named = engine::input::variable(BASE).map_err(|error| error.to_string())?;
    let base: PathBuf = if planted.is_some() && named.is_none() {
        // A gain since the release would hide the planted loss.
        println!("gate: the base is the working tree without the plant");
        tree.clone()
    } else {
        let base = Base::find(named.as_deref())?;
        println!("gate: the base is {}, commit {}", base.name, base.commit);
        let program = base.worker(&tree)?;
        if is_written()? {
            return calibrate(&base, &program, layout(&tree)?.1, &rows).map(|()| Vec::new());
        }
        program
    };
    compare([&base, &tree], &rows, planted.as_deref())
}

fn compare(programs: [&Path; 2], rows: &[Row], planted: Option<&str>) -> Result<Vec<String>, String> {
    let table = LIMITS.read()?;
    let limit_of = |name: &str| match table.of(name) {
        Some(&[limit]) => Ok(limit),
        _ => Err(format!("{name}: no limit in {}; calibrate with CREWLET_BASELINE=write", LIMITS.file)),
    };
    let limits = rows.iter().map(|row| limit_of(row.name)).collect::<Result<Vec<_>, _>>()?;
    if let Some(planted) = planted {
        println!("gate: planted: {planted}");
    }
    let env = Env::system();
    let mut runs = 0;
    let began = env.now();
    let failed = regressions(&rows.iter().map(|row| row.name).collect::<Vec<_>>(), |names| {
        runs += 1;
        if runs > 1 {
            println!("gate: run {runs}, on new brokers, of the rows above their limits");
        }
        let rows: Vec<Row> = rows.iter().filter(|row| names.contains(&row.name)).copied().collect();
        let limited = |row: Measured| {
            let limit = limit_of(row.name)?;
            println!("{}", row.line(Some(limit)));
            Ok((row, limit))
        };
        run(&env, programs, &rows, planted)?.into_iter().map(limited).collect()
    })?;
    if failed.is_empty() {
        println!("gate: {}, in {} s", summary(&limits, ROWS.len()), env.now().since(began).as_secs());
    }
    Ok(failed)
}

/// Runs the base against itself, and writes the limits of these rows.
fn calibrate(base: &Base, program: &Path, profile: &str, rows: &[Row]) -> Result<(), String> {
    let env = Env::system();
    let mut table = LIMITS.read()?;
    let mut runs = Vec::new();
    for number in 1..=CALIBRATIONS {
        println!("gate: calibration {number} of {CALIBRATIONS}, the base against itself");
        for row in run(&env, [program; 2], rows, None)? {
            println!("{}", row.line(None));
            runs.push(row);
        }
    }
    let mut limits = Vec::new();
    for row in ROWS {
        if rows.contains(&row) {
            let limit = limit(runs.iter().filter(|run| run.name == row.name).copied());
            println!("gate: {}: at most +{limit} %{}", row.name, if is_advice(limit) { ", advice" } else { "" });
            limits.push((row.name.to_owned(), vec![limit]));
        } else {
            limits.extend(table.of(row.name).map(|kept| (row.name.to_owned(), kept.to_vec())));
        }
    }
    table.rows = limits;
    table.made_on = vec![("base".to_owned(), base.commit.clone()), ("profile".to_owned(), profile.to_owned())];
    LIMITS.write(&table)?;
    println!("gate: wrote {} limits to {}", rows.len(), LIMITS.file);
    Ok(())
}

/// One run on new brokers, with new workers.
fn run(env: &Env, programs: [&Path; 2], rows: &[Row], planted: Option<&str>) -> Result<Vec<Measured>, String> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| format!("a runtime: {error}"))?;
    println!("{}", Measured::heading());
    runtime.block_on(Box::pin(measure(env, programs, rows, planted)))
}
