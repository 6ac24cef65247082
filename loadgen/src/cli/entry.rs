//! The synchronous entry of the program. Its caller compiles none of the scenarios again.
//!
//! Uses `dispatch`. Tests: `loadgen/tests/scenarios`.

use std::process::ExitCode;

use super::Cli;
use super::log::start_log;
use crate::support::console::hide_progress;

/// Reads the command line, starts the log and a runtime, and runs the command. Returns its exit code.
pub fn run_process() -> ExitCode {
    #[cfg(feature = "rollout")]
    if crate::nodes::node::is_node() {
        return run(crewlet::cli::run());
    }
    let cli = Cli::of_process();
    if let Err(exit) = start_log(&cli) {
        return exit;
    }
    if cli.is_quiet() {
        hide_progress();
    }
    run(super::dispatch::main(cli))
}

fn run(command: impl Future<Output = ExitCode>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "runtime_not_started");
            return ExitCode::FAILURE;
        }
    };
    let exit = runtime.block_on(command);
    // The run has ended, so its remaining tasks are dropped.
    runtime.shutdown_background();
    exit
}
