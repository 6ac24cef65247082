//! `crewlet lock`: runs a command while it holds a lease.
//!
//! Uses a node's API, or [`engine::Coordination`]. Tests: `engine/node/tests/node/lock_cli.rs`, `engine/node/tests/node/together/lock.rs`.

pub(super) mod guard;
mod job;
mod link;
mod remote;
mod signals;
mod tenure;
mod tree;
mod way;

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use crewlet_state::observe::log;
use engine::coordination::Connect;
use engine::env::Env;
use engine::{Acquire, Error};
use rustix::process::Signal;

use self::remote::Claim;
use self::signals::Signals;
use self::tenure::Tenure;
use self::way::Way;
use super::USAGE;
use super::client::Client;
use super::exit::{self, Exit, OF_LOCK};
use super::output::cell;
use super::values::duration;
use crate::client::leases::Nodes;

/// The nodes or the brokers gave no trustworthy answer.
const UNKNOWN: u8 = OF_LOCK + Exit::Unknown as u8;
/// The lease was lost while the command ran.
const LOST: u8 = OF_LOCK + 5;
/// Another owner holds the lease.
const HELD: u8 = OF_LOCK + Exit::Refused as u8;
/// The command could not be started.
const NOT_STARTED: u8 = 127;

/// The environment variable with the fencing token.
const TOKEN: &str = "CREWLET_TOKEN";

pub(crate) const AFTER_HELP: &str = "\
The command finds its fencing token in CREWLET_TOKEN. It ends before the lease does, with all its children: by SIGTERM, and \
at the lease's end by SIGKILL. In a terminal it reads input, and obeys Ctrl-C, Ctrl-Z and fg. A stopped job does not renew \
its lease.

It asks a node, unless --url or CREWLET_URL names the brokers. --api beats CREWLET_URL. CREWLET_API_TOKEN has the API token; \
the node of `crewlet run` on this machine needs none.

Exit codes:
  the command's own, or 128 + N if signal N ended it
  2    invalid arguments, or the node rejects the API token or is too old
  123  another owner holds the lease
  124  unknown: the nodes or the brokers gave no trustworthy answer
  125  the lease was lost, and the command was ended
  127  the command cannot be started

Examples:
  crewlet lock backup --wait 10m -- backup --all
  crewlet lock report --api https://n1:8080 --api https://n2:8080 -- ./report.sh
  crewlet lock lock:report --url nats://127.0.0.1:4222 -- ./report.sh";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The name of the lease, for example `report` or `job:report`. A name without a class gets the class `lock`.
    name: String,
    /// How long the lease stays held after this program dies or loses its connection.
    #[arg(long, default_value = "30s", value_parser = duration)]
    ttl: Duration,
    /// How long to wait while another owner holds the lease.
    #[arg(long, default_value = "0s", value_parser = duration)]
    wait: Duration,
    /// The command to run, with its arguments.
    #[arg(required = true, last = true)]
    command: Vec<String>,
    #[command(flatten)]
    way: way::Args,
}

/// Runs the command and returns its exit code.
pub(crate) async fn run(args: Args) -> ExitCode {
    let in_terminal = job::is_in_terminal();
    match Box::pin(locked(args, in_terminal)).await {
        Ok(status) => {
            // A shell ends its script or loop only if the signal itself has ended its child.
            if in_terminal && status.signal() == Some(Signal::INT.as_raw()) {
                log::flush();
                signals::suffer(Signal::INT);
            }
            exit::code_of(status).into()
        }
        Err(Failed { status, why }) => {
            if !why.is_empty() {
                log::say(&format!("crewlet lock: {why}"));
            }
            status.into()
        }
    }
}

struct Failed {
    status: u8,
    why: String,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        let status = if matches!(error, Error::BadArgument(_)) { USAGE } else { UNKNOWN };
        Failed { status, why: error.to_string() }
    }
}

async fn locked(args: Args, in_terminal: bool) -> Result<ExitStatus, Failed> {
    let Args { name, ttl, wait, command, way } = args;
    let name = if name.contains(':') { name } else { format!("lock:{name}") };
    if let Some(warning) = crate::http::names::lookalike(&name) {
        log::warn(&warning);
    }
    let env = Env::system();
    let way = way.choose().map_err(|why| Failed { status: USAGE, why })?;
    let failed = |error: io::Error| Failed { status: NOT_STARTED, why: error.to_string() };
    let mut signals = Signals::listen(in_terminal).map_err(failed)?;
    let mut claim = None;
    let lease = async {
        match way {
            Way::Brokers(url, nats) => {
                let connect = nats.connect(&url).map_err(Error::from)?;
                Box::pin(from_brokers(&env, connect, &name, (ttl, wait))).await
            }
            Way::Nodes(connections) => {
                // The client has printed its error.
                let clients =
                    connections.iter().map(|to| Client::new(to).map(|client| client.node)).collect::<Result<_, _>>();
                let clients = clients.map_err(|_| Failed { status: USAGE, why: String::new() })?;
                let claim = claim.insert(Claim::new(Nodes::new(&env, clients, &name), ttl)?);
                claim.acquire(&name, wait).await.map(Tenure::Remote)
            }
        }
    };
    let lease = tokio::select! {
        lease = lease => lease?,
        received = signals.next() => {
            if let Some(claim) = claim {
                claim.undo().await;
            }
            return Ok(ExitStatus::from_raw(received.signal.as_raw()));
        }
    };
    let ended = Box::pin(job::run(&env, &command, (&lease, ttl), &mut signals, in_terminal)).await;
    let cause = lease.failure().map(|why| format!(": {}", cell(&why))).unwrap_or_default();
    if lease.is_held()
        && let Err(unknown) = lease.release().await
    {
        log::say(&format!("crewlet lock: {unknown}"));
    }
    let ended = ended.map_err(|error| Failed { status: NOT_STARTED, why: format!("{}: {error}", command[0]) })?;
    ended.ok_or_else(|| Failed { status: LOST, why: format!("{name}: the lease was lost{cause}") })
}

async fn from_brokers(
    env: &Env,
    connect: Connect,
    name: &str,
    (ttl, wait): (Duration, Duration),
) -> Result<Tenure, Failed> {
    let coordination = connect.await?;
    // A claim that is cancelled at once could use up a fencing token.
    if !wait.is_zero()
        && let Ok(lease) = env.within(env.now() + wait, coordination.wait_for(name, ttl)).await
    {
        return Ok(Tenure::Direct(lease?));
    }
    // The wait can end before the first reply, so ask once more.
    match coordination.acquire(name, ttl).await? {
        Acquire::Held(lease) => Ok(Tenure::Direct(lease)),
        Acquire::Refused(by) => Err(Failed { status: HELD, why: cell(&format!("{name}: {by}")) }),
    }
}
