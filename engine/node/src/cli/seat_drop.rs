//! `crewlet seats drop`. One request drops what fits its time, and the command sends the rest again.
//!
//! Uses `client`. Tests: `engine/node/tests/http/messages.rs`.

use std::collections::BTreeSet;

use nodeproto::api::messages::{Dropped, Selection};
use reqwest::Method;

use super::client::{Client, CommandResult, Request, SeatArg};
use super::exit::Exit;
use super::output::{Answer, Output, print, tell};

/// The most ids of one further request. The longest ids then still fit its body.
const IDS_MAX: usize = 2000;

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("selection").required(true).multiple(true)))]
pub(crate) struct DropArgs {
    #[command(flatten)]
    seat: SeatArg,
    /// The ids of waiting deliveries or dead letters, as `crewlet seats log` shows them
    #[arg(group = "selection", value_name = "ID")]
    ids: Vec<String>,
    /// Drops every delivery that waits now
    #[arg(long, group = "selection")]
    waiting: bool,
    /// Drops every dead letter of the seat
    #[arg(long, group = "selection")]
    dead_letters: bool,
}

/// Runs the command. It ends with [`Exit::Unknown`] if some may be left.
pub(super) async fn run(client: &Client, output: Output, args: DropArgs) -> CommandResult<Exit> {
    let DropArgs { seat, ids, waiting, dead_letters } = args;
    let named: BTreeSet<String> = ids.iter().cloned().collect();
    let mut all = send(client, &seat, Selection { ids, waiting, dead_letters }).await?;
    while !all.left.is_empty() {
        tell!("{} are dropped, and {} are left.", all.dropped, all.left.len());
        let ids: Vec<String> = all.left.iter().take(IDS_MAX).cloned().collect();
        let sent = ids.len();
        let Ok(part) = send(client, &seat, Selection { ids, ..Selection::default() }).await else { break };
        let is_stuck = part.left.len() == sent;
        all.left = part.left.into_iter().chain(all.left.drain(sent..)).collect();
        all.absent.extend(part.absent);
        all.dropped += part.dropped;
        all.error = part.error;
        if is_stuck {
            break;
        }
    }
    // A selected delivery that ended meanwhile is no mistake.
    all.absent.retain(|id| named.contains(id));
    let all = Answer::from(all);
    print(output, &all, |all| format!("Dropped: {}\n", all.dropped));
    let Dropped { absent, left, error, .. } = all.read;
    for id in &absent {
        tell!("crewlet: {id} neither waits nor is a dead letter");
    }
    if !left.is_empty() {
        let error = error.map(|error| format!(": {error}")).unwrap_or_default();
        tell!("crewlet: {} may still be there{error}", left.len());
        tell!("  Run the command again.");
        return Ok(Exit::Unknown);
    }
    Ok(if absent.is_empty() { Exit::Done } else { Exit::Failed })
}

async fn send(client: &Client, seat: &SeatArg, selection: Selection) -> CommandResult<Dropped> {
    Ok(client.ask(Method::POST, &seat.path("drop"), Request::json(&selection)).await?.read)
}
