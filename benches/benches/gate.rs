//! The timed gate: compares the CPU and the time of each operation with those of a base commit, in one run.
//!
//! Arguments select the rows whose names contain one of them. Uses [`benches::timed`]. See `benches/README.md`.

use std::path::Path;
use std::process::ExitCode;

use benches::base::{Base, Layout};
use benches::baseline::is_written;
use benches::plant::{Plant, planted};
use benches::results::Results;
use benches::timed::base_worker::worker_of;
use benches::timed::judge::{CALIBRATIONS, GATE, Judged, Limits, Measured, judge, limits, results};
use benches::timed::rows::{LIMITS, ROWS, Row, chosen, take_newer};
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
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(results)) => results.publish(),
        Err(why) => Results::cannot_judge(GATE, why).publish(),
    }
}

/// `None` if the run wrote the limits.
fn gate(arguments: &[String]) -> Result<Option<Results>, String> {
    let mut rows = chosen(arguments)?;
    let planted = planted()?;
    if let Some(planted) = planted.as_ref().filter(|planted| rows.iter().all(|row| row.name != planted.name)) {
        return Err(format!("{planted}: planted, and not among the chosen rows"));
    }
    check_clock()?;
    let tree = std::env::current_exe().map_err(|error| format!("this program's own path: {error}"))?;
    let base = match Base::named()? {
        // A gain since the release would hide the planted loss.
        None if planted.is_some() => None,
        None => Some(Base::last_release()?),
        named => named,
    };
    let base_name = base.as_ref().map_or_else(|| "the working tree without the plant".to_owned(), Base::to_string);
    println!("gate: the base is {base_name}");
    let newer = base.as_ref().map_or(Ok(Vec::new()), |base| take_newer(&mut rows, base))?;
    if rows.is_empty() {
        return Err("the base has none of these rows: set CREWLET_BASE to a later commit".to_owned());
    }
    let base_program = base.as_ref().map_or_else(|| Ok(tree.clone()), worker_of)?;
    if let Some(base) = &base
        && is_written()?
    {
        return calibrate(base, &base_program, &rows).map(|()| None);
    }
    let judged = compare([&base_program, &tree], &rows, planted.as_ref())?;
    let mut results = results(&judged, ROWS.len(), base_name);
    results.notes.extend(newer.iter().map(|row| format!("{}: left out, because the base lacks this row", row.name)));
    Ok(Some(results))
}

fn compare(programs: [&Path; 2], rows: &[Row], planted: Option<&Plant>) -> Result<Vec<Judged>, String> {
    let table = LIMITS.read()?;
    let limits_of = |name: &str| {
        let found = table.of(name).and_then(|limits| Limits::try_from(limits).ok());
        found.ok_or_else(|| format!("{name}: no limits in {}; calibrate with CREWLET_BASELINE=write", LIMITS.file))
    };
    rows.iter().try_for_each(|row| limits_of(row.name).map(drop))?;
    if let Some(planted) = planted {
        println!("gate: planted: {planted}");
    }
    let env = Env::system();
    let mut runs = 0;
    judge(&rows.iter().map(|row| row.name).collect::<Vec<_>>(), |names| {
        runs += 1;
        if runs > 1 {
            println!("gate: run {runs}, on new brokers, of the rows above their limits");
        }
        let rows: Vec<Row> = rows.iter().filter(|row| names.contains(&row.name)).copied().collect();
        let limited = |row: Measured| {
            let limits = limits_of(row.name)?;
            println!("{}", row.line(Some(limits)));
            Ok((row, limits))
        };
        run(&env, programs, &rows, planted)?.into_iter().map(limited).collect()
    })
}

/// Runs the base against itself, and writes the limits of these rows.
fn calibrate(base: &Base, program: &Path, rows: &[Row]) -> Result<(), String> {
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
    let mut new_rows = Vec::new();
    for row in ROWS {
        if rows.contains(&row) {
            let limits = limits(&Vec::from_iter(runs.iter().filter(|run| run.name == row.name).copied()));
            new_rows.push((row.name.to_owned(), limits.to_vec()));
        } else {
            new_rows.extend(table.of(row.name).map(|kept| (row.name.to_owned(), kept.to_vec())));
        }
    }
    table.rows = new_rows;
    let profile = Layout::of_this_program()?.profile;
    table.made_on = vec![("base".to_owned(), base.commit.clone()), ("profile".to_owned(), profile)];
    LIMITS.write(&table)?;
    println!("gate: wrote the limits of {} rows to {}", rows.len(), LIMITS.file);
    Ok(())
}

/// One run on new brokers, with new workers.
fn run(env: &Env, programs: [&Path; 2], rows: &[Row], planted: Option<&Plant>) -> Result<Vec<Measured>, String> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| format!("a runtime: {error}"))?;
    println!("{}", Measured::heading());
    let planted = planted.map(|plant| (plant.name.as_str(), plant.loss));
    runtime.block_on(Box::pin(measure(env, programs, rows, planted)))
}
