//! `crewlet changes`: what changed in the fleet, on all nodes, the oldest first.
//!
//! Uses `client`. Tests: `engine/node/tests/http/operate.rs`.

use std::time::Duration;

use engine::env::Env;
use nodeproto::api::fleet::Changes;
use nodeproto::record::change::{Change, Kind};

use super::client::{Client, CommandResult, Connection};
use super::exit::Exit;
use super::output::{print, table, tell, time};
use super::values::duration;

/// How far the journals go back at most.
const RECORDED_FOR: Duration = Duration::from_secs(7 * 86_400);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// How far to look back, such as 90m, 1d or 1w. A week is recorded at most
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = duration)]
    since: Duration,
    #[command(flatten)]
    connection: Connection,
}

/// Runs the command.
pub(crate) async fn run(Args { since, connection }: Args) -> CommandResult<Exit> {
    if since > RECORDED_FOR {
        tell!("crewlet: warning: --since: changes are recorded for a week at most");
    }
    let since = Env::system().wall().saturating_sub(since).unwrap_or(jiff::Timestamp::MIN);
    let changes = Client::new(&connection)?.get("/query/changes", &[("since", since.to_string())]).await?;
    print(connection.output, &changes, describe);
    Ok(Exit::Done)
}

fn describe(answer: &Changes) -> String {
    let lines = answer.changes.iter().map(|one| [time(one.change.at), one.node.clone(), sentence(&one.change)]);
    table(["TIME", "NODE", "CHANGE"], lines)
}

fn sentence(change: &Change) -> String {
    let names = change.names.join(", ");
    let more = if change.more > 0 { format!(" and {} more", change.more) } else { String::new() };
    let what = match change.kind {
        Kind::NodeJoined => "joined".to_owned(),
        Kind::NodeDrains => "stops".to_owned(),
        Kind::NodeLeft => "has stopped".to_owned(),
        Kind::NodeLost => "was lost".to_owned(),
        Kind::ConfigActivated => format!("activated {names}"),
        Kind::PostureChanged => format!("has the posture {names}"),
        Kind::SeatsTaken => format!("took {names}{more}"),
        Kind::SeatsGivenUp => format!("gave up {names}{more}"),
        Kind::SeatPaused => format!("{names} was paused"),
        Kind::SeatResumed => format!("{names} was resumed"),
        Kind::SeatBraked => format!("{names} waits after crashes"),
        Kind::SeatRetried => format!("{names} starts again after crashes"),
        Kind::Other => format!("something that a newer build knows: {names}"),
    };
    if change.why.is_empty() { what } else { format!("{what}: {}", change.why) }
}
