//! `cargo test-all`: runs the same tests as `cargo test --workspace`, in less time.
//!
//! Tests with real brokers mostly wait, but they fail if other work takes their CPU. Compilers and simulations only compute.
//! So one test program runs at a time, as soon as it is built, and the work that only computes runs beside it at the lowest
//! priority. Uses cargo and `nice`. Tests: in this file and in `program`.

mod program;

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use self::program::{Job, Program};

/// The steps that failed.
type Failures = Vec<String>;

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        eprintln!("error: `cargo test-all` takes no arguments. To choose tests, use `cargo test --workspace NAME`.");
        return ExitCode::from(2);
    }
    let failures = run_all();
    if failures.is_empty() {
        println!("all tests passed");
        return ExitCode::SUCCESS;
    }
    for failure in failures {
        eprintln!("failed: {failure}");
    }
    ExitCode::FAILURE
}

fn run_all() -> Failures {
    // Tests start the programs and examples of other packages, so those come first. So does the test program that waits longest.
    let mut first_build = command(env!("CARGO"));
    first_build.args(["build", "--workspace", "--bins", "--examples", "--test", "node"]);
    if let Err(failure) = run("the build of the programs", &mut first_build) {
        return vec![failure];
    }

    let (foreground, foreground_jobs) = mpsc::channel();
    let (background, background_jobs) = mpsc::channel();
    let mut failures = thread::scope(|scope| {
        let build = scope.spawn(move || build_tests(&foreground, &background));
        let in_background = scope.spawn(|| run_in_background(background_jobs));
        let mut failures = run_in_foreground(foreground_jobs);
        if let Err(error) = build.join().expect("the build's thread ends") {
            failures.push(format!("the build of the tests: {error}"));
        }
        failures.extend(in_background.join().expect("the background's thread ends"));
        failures
    });

    let mut doc_tests = command(env!("CARGO"));
    doc_tests.args(["test", "--workspace", "--doc"]);
    failures.extend(run("the doc tests", &mut doc_tests).err());
    failures
}

/// Builds all test programs, and queues their jobs.
fn build_tests(foreground: &Sender<Job>, background: &Sender<Job>) -> io::Result<()> {
    let mut cargo = at_low_priority(env!("CARGO"));
    cargo.args(["test", "--workspace", "--no-run", "--message-format", "json-render-diagnostics"]);
    let mut build = cargo.stdout(Stdio::piped()).spawn()?;
    let messages = BufReader::new(build.stdout.take().expect("it is piped"));
    let mut programs = 0;
    let mut after_the_build = Vec::new();
    for message in messages.lines() {
        let Some(program) = Program::from_cargo_message(&message?)? else { continue };
        programs += 1;
        for job in program.into_jobs() {
            if job.only_computes {
                after_the_build.push(job);
            } else {
                foreground.send(job).map_err(io::Error::other)?;
            }
        }
    }
    let status = build.wait()?;
    // Until now, the compilers needed the idle time: the foreground waits for their programs.
    for job in after_the_build {
        background.send(job).map_err(io::Error::other)?;
    }
    if !status.success() {
        return Err(io::Error::other(status.to_string()));
    }
    if programs == 0 {
        return Err(io::Error::other("cargo reported no test program"));
    }
    Ok(())
}

fn run_in_foreground(jobs: Receiver<Job>) -> Failures {
    let mut failures = Failures::new();
    for job in jobs {
        println!("     Running {job}");
        let mut test = test_command(&job);
        failures.extend(run(&job.to_string(), &mut test).err());
    }
    failures
}

/// Prints a job's output at its end, so that it stays in one piece.
fn run_in_background(jobs: Receiver<Job>) -> Failures {
    let mut failures = Failures::new();
    for job in jobs {
        match test_command(&job).output() {
            Ok(output) => {
                let heading = format!("\n         Ran {job}\n");
                let text = [heading.as_bytes(), &output.stdout, &output.stderr].concat();
                if let Err(error) = io::stdout().write_all(&text) {
                    failures.push(format!("the output of {job}: {error}"));
                }
                if !output.status.success() {
                    failures.push(format!("{job}: {}", output.status));
                }
            }
            Err(error) => failures.push(format!("{job}: {error}")),
        }
    }
    failures
}

fn test_command(job: &Job) -> Command {
    let Program { executable, package_dir, .. } = &job.program;
    let mut test = if job.only_computes { at_low_priority(executable) } else { command(executable) };
    test.args(job.filter).current_dir(package_dir).env("CARGO_MANIFEST_DIR", package_dir);
    test
}

fn run(step: &str, command: &mut Command) -> Result<(), String> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{step}: {status}")),
        Err(error) => Err(format!("{step}: {error}")),
    }
}

fn at_low_priority(program: &str) -> Command {
    let mut nice = command("nice");
    nice.args(["-n", "19", program]);
    nice
}

/// A command without the variables in which cargo describes this package. Some build scripts watch those, and would run again
/// after each plain `cargo test`.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of(executables: &[&str]) -> Receiver<Job> {
        let (queue, jobs) = mpsc::channel();
        for executable in executables {
            let program = Program {
                name: format!("test {executable}"),
                executable: (*executable).to_owned(),
                package_dir: ".".into(),
            };
            queue.send(Job { program, filter: &[], only_computes: false }).unwrap();
        }
        jobs
    }

    #[test]
    fn program_that_fails_or_is_missing_is_reported_and_the_next_still_runs() {
        for run_jobs in [run_in_foreground, run_in_background] {
            let failures = run_jobs(queue_of(&["false", "true", "/nonexistent"]));
            let steps: Vec<&str> = failures.iter().map(|failure| failure.split(':').next().unwrap()).collect();
            assert_eq!(steps, ["test false", "test /nonexistent"]);
        }
    }
}
