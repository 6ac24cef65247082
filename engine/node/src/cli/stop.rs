//! `crewlet ok-to-stop` and `crewlet drain`: whether a node may stop, and its stop.
//!
//! Uses `client`. Tests: `engine/node/tests/http/operate.rs`.

use nodeproto::api::node::{MayStop, StopCheck};
use reqwest::Method;

use super::client::{Client, CommandResult, Connection, Request, segment};
use super::exit::Exit;
use super::output::{print, tell};

#[derive(clap::Args)]
pub(crate) struct CheckArgs {
    /// The node's id
    node: String,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Args)]
pub(crate) struct DrainArgs {
    /// The node's id
    node: String,
    /// Stops the node without the checks of `crewlet ok-to-stop`
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `crewlet ok-to-stop`.
pub(crate) async fn check(CheckArgs { node, connection }: CheckArgs) -> CommandResult<Exit> {
    let path = format!("/query/nodes/{}/stop", segment(&node));
    let answer = Client::new(&connection)?.get(&path, &[]).await?;
    print(connection.output, &answer, describe);
    Ok(match answer.read.may_stop {
        MayStop::Yes => Exit::Done,
        MayStop::No => Exit::MustNotStop,
        MayStop::Unknown => Exit::Unknown,
    })
}

fn describe(StopCheck { node, may_stop, reasons }: &StopCheck) -> String {
    let result = match may_stop {
        MayStop::Yes => format!("yes: the fleet does not need {node} now\n"),
        MayStop::No => format!("no: {node} must not stop now\n"),
        MayStop::Unknown => format!("unknown whether {node} may stop now\n"),
    };
    reasons.iter().fold(result, |text, reason| text + &format!("  {}\n", reason.why))
}

/// Runs `crewlet drain`.
pub(crate) async fn drain(DrainArgs { node, force, connection }: DrainArgs) -> CommandResult<Exit> {
    let path = format!("/nodes/{}/drain", segment(&node));
    let query = [("force", force.to_string())];
    let request = Request { query: &query, ..Request::default() };
    Client::new(&connection)?.ask::<()>(Method::POST, &path, request).await?;
    tell!("{node} gives up its seats. Its process ends when their turns are over.");
    Ok(Exit::Done)
}
