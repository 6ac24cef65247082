//! The command line.
//!
//! Results go to standard output, and the log to standard error. `RUST_LOG` sets the log level. The `--help` of each
//! command lists its exit codes.
//!
//! Uses [`engine`]. Tests: `engine/node/tests`.

mod answer;
mod backup;
mod broker;
mod budgets;
mod changes;
mod check;
mod checks;
mod client;
mod config;
mod conversations;
mod document;
mod events;
mod exit;
mod explain;
mod fallback;
mod fleet;
mod guard;
mod init;
mod integrations;
mod lead;
mod leases;
mod lock;
mod nats;
mod offline;
mod output;
mod parent;
mod recover;
mod reload;
mod retire;
mod run;
mod schedules;
mod seat_drop;
mod seat_letters;
mod seat_log;
mod seat_pauses;
mod seats;
mod secrets;
mod signals;
mod stop;
mod store;
mod values;
mod variables;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use crewlet_state::observe::log;

use self::client::Asks;
use self::exit::{EXIT_CODES, Exit};

/// Invalid arguments, or an invalid environment variable.
const USAGE: u8 = 2;

/// Crewlet: a crew of agents, coordinated over NATS JetStream.
#[derive(Parser)]
#[command(name = "crewlet", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Copies the records of a running fleet into a directory, or verifies such a copy.
    #[command(after_help = backup::AFTER_HELP)]
    Backup(backup::BackupArgs),
    /// Runs a NATS server, or a cluster of them, on loopback until SIGINT or SIGTERM.
    #[command(after_help = broker::AFTER_HELP)]
    Broker(broker::Args),
    /// Lists the tokens that the company and its seats have spent.
    #[command(after_help = EXIT_CODES)]
    Budgets(budgets::Args),
    /// Lists what changed in the fleet, including the changes of nodes that have crashed since.
    #[command(after_help = EXIT_CODES)]
    Changes(changes::Args),
    /// Checks company documents and node files, without a node.
    #[command(after_help = check::AFTER_HELP)]
    Check(check::Args),
    /// Shows and changes the company's configuration.
    #[command(after_help = EXIT_CODES)]
    Config(Asks<config::Command>),
    /// Prints the completions of a shell. `source <(crewlet completions bash)` loads them.
    Completions {
        /// The shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Lists, shows and erases the conversations of seats.
    #[command(after_help = EXIT_CODES)]
    Conversations(Asks<conversations::Command>),
    /// Stops a node: it gives up its seats, and its process ends.
    #[command(after_help = EXIT_CODES)]
    Drain(stop::DrainArgs),
    /// Lists what happened on the nodes, the newest first.
    #[command(after_help = EXIT_CODES)]
    Events(events::Args),
    /// Says why a node serves, waits or sheds its work, or what a seat needs to work.
    #[command(after_help = EXIT_CODES)]
    Explain(explain::Args),
    /// Lists the nodes, and what needs attention in the fleet.
    #[command(after_help = EXIT_CODES)]
    Fleet(fleet::Args),
    /// Writes the files of a new cluster, adds or removes a node, or renews the certificates.
    #[command(after_help = init::AFTER_HELP)]
    Init(init::Args),
    /// Lists how far each integration's webhook is registered, and disconnects or connects one.
    #[command(after_help = EXIT_CODES)]
    Integrations(integrations::Args),
    /// Prints a new join credential for client nodes. Add its line to the credentials file of each member.
    #[command(after_help = EXIT_CODES)]
    JoinCredential {
        /// The PEM file of the CA that has signed the members' certificates
        ca: std::path::PathBuf,
    },
    /// Lists the leases of a class, bars a holder's renewals, or ends a lease by force.
    #[command(after_help = EXIT_CODES)]
    Leases(leases::Args),
    /// Makes a member the leader of all buckets.
    #[command(after_help = EXIT_CODES)]
    Lead(retire::Args),
    /// Says whether the fleet can do without a node now.
    #[command(after_help = EXIT_CODES)]
    OkToStop(stop::CheckArgs),
    /// Makes the last member of a lost cluster the source of a new one.
    #[command(after_help = recover::AFTER_HELP)]
    Recover(recover::Args),
    /// Makes a node on this machine read its certificates, tokens and keys again, and reports the result.
    #[command(after_help = reload::AFTER_HELP)]
    Reload(reload::Args),
    /// Removes a stopped member from the brokers' cluster, once its replacement runs.
    #[command(after_help = EXIT_CODES)]
    Retire(retire::Args),
    /// Fills the empty store of a running fleet from a backup.
    #[command(after_help = backup::AFTER_HELP)]
    Restore(backup::RestoreArgs),
    /// Lists the messages that the company's schedules have sent.
    #[command(after_help = EXIT_CODES)]
    Schedules(Asks<schedules::Command>),
    /// Sends messages to seats, shows their replies, and drops or replays deliveries.
    #[command(after_help = EXIT_CODES)]
    Seats(Asks<seats::Command>),
    /// Sets and lists the secrets that `${NAME}` in a configuration stands for.
    #[command(after_help = EXIT_CODES)]
    Secrets(Asks<secrets::Command>),
    /// Shows the size of each bucket, or sets how long outcomes stay.
    #[command(after_help = EXIT_CODES)]
    Store(store::Args),
    /// Runs a command while it holds a lease.
    #[command(after_help = lock::AFTER_HELP)]
    Lock(lock::Args),
    /// Runs a node of the fleet.
    #[command(after_help = run::AFTER_HELP)]
    Run(run::Args),
    /// Kills a process group when the process that started it dies.
    #[command(name = crewlet_state::support::group::GUARD, hide = true)]
    Guard,
    /// Starts the command of `crewlet lock`, and kills it when its lease ends.
    #[command(name = lock::guard::NAME, hide = true)]
    LockGuard(lock::guard::Args),
}

/// Starts a runtime, runs the command of this process, and returns its exit code.
#[tokio::main]
pub async fn main() -> ExitCode {
    command().await
}

/// As [`main`], on the caller's runtime.
pub async fn run() -> ExitCode {
    command().await
}

/// A crate that polls a future compiles its body again, unless its type is erased.
#[inline(never)]
fn command() -> futures_util::future::LocalBoxFuture<'static, ExitCode> {
    Box::pin(read_and_dispatch())
}

async fn read_and_dispatch() -> ExitCode {
    let cli = arguments();
    if let Command::Run(args) = &cli.command
        && args.supervise
    {
        return parent::run(Some(args)).await;
    }
    // These commands have children, whose orphans come to process 1.
    if rustix::process::getpid().is_init() && matches!(cli.command, Command::Run(_) | Command::Broker(_)) {
        return parent::run(None).await;
    }
    if let Command::Run(args) = &cli.command {
        args.choose_log_format();
    }
    let exit = Box::pin(dispatch(cli)).await;
    log::flush();
    exit
}

/// Reads the command line, or ends the process with its error.
fn arguments() -> Cli {
    let matches = Cli::command().try_get_matches().unwrap_or_else(|error| {
        // An error quotes its argument, so take the error of the escaped arguments.
        let escaped = std::env::args_os().map(|argument| output::cell(&argument.to_string_lossy()));
        Cli::command().try_get_matches_from(escaped).err().unwrap_or(error).exit()
    });
    values::warn_of_void_flags(&matches);
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

async fn dispatch(cli: Cli) -> ExitCode {
    // The output belongs to the command, so log only warnings.
    let default = match cli.command {
        Command::Broker(_) => "info,async_nats=warn",
        // It prints what the user has to know. While it waits for a broker, connection warnings would repeat.
        Command::Lock(_) => "error",
        _ => "warn",
    };
    match cli.command {
        // A node's log follows its file.
        Command::Run(_) => {}
        // `RUST_LOG` may be meant for the command of `crewlet lock`, and must not keep it from running.
        Command::Lock(_) | Command::LockGuard(_) | Command::Guard => {
            log::start(log::filter(default).unwrap_or_else(|_| default.into()));
        }
        _ => {
            if let Err(exit) = start_log(default) {
                return exit;
            }
        }
    }
    match cli.command {
        Command::Backup(args) => ended(backup::backup(args)).await,
        Command::Broker(args) => broker::run(args).await,
        Command::Budgets(args) => ended(budgets::run(args)).await,
        Command::Changes(args) => ended(changes::run(args)).await,
        Command::Check(args) => ended(check::run(args)).await,
        Command::Config(args) => ended(config::run(args)).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "crewlet", &mut script);
            output::write(&String::from_utf8_lossy(&script));
            ExitCode::SUCCESS
        }
        Command::Conversations(args) => ended(conversations::run(args)).await,
        Command::Drain(args) => ended(stop::drain(args)).await,
        Command::Events(args) => ended(events::run(args)).await,
        Command::Explain(args) => ended(explain::run(args)).await,
        Command::Fleet(args) => ended(fleet::run(args)).await,
        Command::Integrations(args) => ended(integrations::run(args)).await,
        Command::Lead(args) => ended(lead::run(args)).await,
        Command::Leases(args) => ended(leases::run(args)).await,
        Command::OkToStop(args) => ended(stop::check(args)).await,
        Command::Init(args) => ended(async { init::run(args) }).await,
        Command::Recover(args) => ended(recover::run(args)).await,
        Command::JoinCredential { ca } => ended(async { init::join_credential(&ca) }).await,
        Command::Reload(args) => ended(reload::run(args)).await,
        Command::Store(args) => ended(store::run(args)).await,
        Command::Retire(args) => ended(retire::run(args)).await,
        Command::Restore(args) => ended(backup::restore(args)).await,
        Command::Schedules(args) => ended(schedules::run(args)).await,
        Command::Seats(args) => ended(seats::run(args)).await,
        Command::Secrets(args) => ended(secrets::run(args)).await,
        Command::Lock(args) => lock::run(args).await,
        Command::Guard => guard::run().await,
        Command::LockGuard(args) => lock::guard::run(args).await,
        Command::Run(args) => run::run(args).await,
    }
}

/// The exit code of a command that has printed its result and its errors.
async fn ended(command: impl Future<Output = Result<Exit, Exit>>) -> ExitCode {
    match Box::pin(command).await {
        Ok(exit) | Err(exit) => exit.into(),
    }
}

/// Starts the log with the filter of `RUST_LOG`, or else with this one.
fn start_log(default: &str) -> Result<(), ExitCode> {
    log::filter(default).map(log::start).map_err(|error| {
        log::say(&format!("crewlet: {error}"));
        ExitCode::from(USAGE)
    })
}
