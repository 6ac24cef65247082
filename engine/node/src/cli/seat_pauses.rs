//! `crewlet seats pause`.
//!
//! Uses `client`. Tests: `engine/node/tests/http/pauses.rs`.

use nodeproto::api::seats::{Pause, Paused};
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde_json::json;

use super::client::{Client, CommandResult, Request, SeatArg};
use super::exit::Exit;
use super::output::{Output, print};

#[derive(clap::Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    seat: SeatArg,
    /// Why, for the people who find the seat paused
    #[arg(long)]
    why: String,
    /// Also stops the running turn. Otherwise it finishes, and no other starts
    #[arg(long)]
    stop_turn: bool,
}

/// Runs `crewlet seats pause`. A pause that the holder has not confirmed ends with [`Exit::Unknown`].
pub(super) async fn pause(client: &Client, output: Output, args: PauseArgs) -> CommandResult<Exit> {
    let PauseArgs { seat, why, stop_turn } = args;
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    let body = json!(Pause { why, stop_turn }).to_string().into_bytes();
    let request = Request { headers, body, ..Request::default() };
    let paused = client.ask(Method::POST, &seat.path("pause"), request).await?;
    print(output, &paused, describe);
    Ok(if paused.read.confirmed { Exit::Done } else { Exit::Unknown })
}

fn describe(Paused { seat, holder, confirmed, has_turn }: &Paused) -> String {
    match (confirmed, holder) {
        (true, None) => format!("{seat} is paused. No node holds it.\n"),
        (true, Some(holder)) if *has_turn => {
            format!("{seat} is paused on {holder}. The turn that runs there ends first.\n")
        }
        (true, Some(holder)) => format!("{seat} is paused on {holder}.\n"),
        (false, None) => format!("The pause of {seat} is stored. Its holder is unknown, and has not confirmed it.\n"),
        (false, Some(holder)) => {
            format!("The pause of {seat} is stored. {holder} holds the seat, and has not confirmed it.\n")
        }
    }
}
