//! `loadgen`: puts load on the coordination store and checks its answers.

use std::process::ExitCode;

use loadgen::{Cli, hide_progress, start_log};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "rollout")]
    if loadgen::is_node() {
        return run(crewlet::cli::run());
    }
    let cli = Cli::of_process();
    if let Err(exit) = start_log(&cli) {
        return exit;
    }
    if cli.is_quiet() {
        hide_progress();
    }
    run(loadgen::main(cli))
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
