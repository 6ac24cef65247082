//! `crewlet broker`: runs NATS servers for other programs.
//!
//! When the cluster is ready, it prints one line: the URLs with user and password, as `--url` takes them.
//!
//! Uses [`engine::broker`]. Tests: `engine/node/tests/node/broker_cli.rs`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use engine::broker::{BrokerError, ClusterOptions, DataLocation, EmbeddedCluster, SyncInterval};
use engine::env::Env;

use super::exit::Exit;
use super::signals::Interrupts;

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
When it serves, one line on standard output has its URLs, user and password included, as another program's --url takes \
them. The first SIGINT or SIGTERM ends it in order, a second one at once.

Exit codes:
  0    ended as asked
  1    the broker, or too many of its members, ended or could not be started
  2    invalid arguments
  3    no nats-server to run, a port in use, or the directory is another broker's or of another size
  4    not ready in time
  130  interrupted before it was ready, or again before it had stopped (143: terminated)

Examples:
  crewlet broker
  crewlet broker --members 3 --store-dir /var/lib/crewlet-broker";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The number of NATS servers to start.
    #[arg(long, value_name = "N", default_value = "1", value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|n| n.parse::<u8>()))]
    members: u8,
    /// Store the data in this directory and keep it, with the ports and the password. Without this flag, the data is deleted at
    /// the end.
    #[arg(long, value_name = "DIR")]
    store_dir: Option<PathBuf>,
    /// Store the data in memory. It is lost at the end.
    #[arg(long, conflicts_with = "store_dir")]
    memory: bool,
    /// When the servers sync writes to disk. `always`: before they acknowledge a write. A duration (`10s`, `2m`, `500ms`):
    /// at that interval, and a power failure can lose acknowledged writes.
    #[arg(long, value_name = "always|DURATION", default_value = "always", value_parser = sync_interval)]
    sync_interval: SyncInterval,
}

/// Reads `always` or a duration.
fn sync_interval(text: &str) -> Result<SyncInterval, String> {
    if text.trim().eq_ignore_ascii_case("always") {
        return Ok(SyncInterval::Always);
    }
    let rule = |why: String| format!("{why}; give `always` or a duration with its unit, `10s` for instance");
    match super::values::duration(text).map_err(|error| rule(error.rule))? {
        interval if interval >= Duration::from_millis(1) => Ok(SyncInterval::Every(interval)),
        _ => Err(rule("at least 1ms".to_owned())),
    }
}

/// Runs the command and returns its exit code.
pub(crate) async fn run(args: Args) -> ExitCode {
    let mut interrupts = match Interrupts::listen() {
        Ok(interrupts) => interrupts,
        Err(error) => {
            tracing::error!(%error, "signals_unavailable");
            return Exit::Failed.into();
        }
    };
    let store = match (args.store_dir, args.memory) {
        (Some(dir), _) => DataLocation::Kept(dir),
        (None, true) => DataLocation::Memory,
        (None, false) => DataLocation::Temporary,
    };
    let settings = ClusterOptions { store, sync: args.sync_interval, ..ClusterOptions::new(args.members) };

    let started = tokio::select! {
        started = Box::pin(EmbeddedCluster::start(settings, Env::system())) => started,
        // Dropping the unfinished start kills and reaps the servers.
        signal = interrupts.next() => {
            tracing::info!("broker_start_interrupted");
            return signal.status().into();
        }
    };
    let cluster = match started {
        Ok(cluster) => cluster,
        Err(error) => return failed(&error),
    };
    let printed = writeln!(io::stdout(), "{}", cluster.access().exposed()).and_then(|()| io::stdout().flush());
    if let Err(error) = printed {
        tracing::error!(%error, "broker_address_not_printed");
        return Exit::Failed.into();
    }

    let outcome = tokio::select! {
        _ = interrupts.next() => ExitCode::SUCCESS,
        () = majority_lost(&cluster) => {
            tracing::error!(note = "too few members are left to serve", "broker_majority_lost");
            Exit::Failed.into()
        }
    };
    tokio::select! {
        stopped = cluster.stop() => match stopped {
            Ok(()) => outcome,
            Err(error) => failed(&error),
        },
        // Dropping the unfinished stop kills and reaps the remaining servers.
        signal = interrupts.next() => signal.status().into(),
    }
}

/// Waits until the running members are no longer a majority.
async fn majority_lost(cluster: &EmbeddedCluster) {
    let mut exits = cluster.exit_feed();
    let members = cluster.members();
    let lost = |_: &Vec<_>| members.iter().filter(|member| member.is_running()).count() <= members.len() / 2;
    if exits.wait_for(lost).await.is_err() {
        // Unreachable: the cluster owns the sender.
        std::future::pending().await
    }
}

/// Prints the error to standard error at any log level, and returns the exit code.
fn failed(error: &BrokerError) -> ExitCode {
    crewlet_state::observe::log::say(&format!("crewlet broker: {error}"));
    match error {
        BrokerError::Settings(_) => Exit::Usage,
        BrokerError::Binary(_)
        | BrokerError::InUse { .. }
        | BrokerError::OtherSize { .. }
        | BrokerError::Port { .. } => Exit::Refused,
        BrokerError::NotReady { .. } => Exit::Unknown,
        _ => Exit::Failed,
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_interval_has_a_unit_and_is_positive() {
        assert_eq!(sync_interval("always"), Ok(SyncInterval::Always));
        assert_eq!(sync_interval("10s"), Ok(SyncInterval::Every(Duration::from_secs(10))));
        assert_eq!(sync_interval("2m"), Ok(SyncInterval::Every(Duration::from_secs(120))));
        assert_eq!(sync_interval("500ms"), Ok(SyncInterval::Every(Duration::from_millis(500))));
        assert_eq!(sync_interval("1m30s"), Ok(SyncInterval::Every(Duration::from_secs(90))));
        for refused in ["30", "0s", "-5s", "1ns", "", "often", "1e3s"] {
            let error = sync_interval(refused).unwrap_err();
            assert!(error.ends_with("`10s` for instance"), "{refused}: {error}");
        }
    }
}
