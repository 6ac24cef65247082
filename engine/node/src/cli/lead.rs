//! `crewlet lead`: makes one member the leader of all buckets.
//!
//! Uses `client`. Tests: `engine/node/tests/node/faults/fitness.rs`.

use nodeproto::members::LeadersMoved;
use reqwest::Method;

use super::client::{Client, CommandResult, Request, segment};
use super::exit::Exit;
use super::output::{cell, print};
use super::retire::Args;

/// Runs the command.
pub(crate) async fn run(Args { member, connection }: Args) -> CommandResult<Exit> {
    let path = format!("/members/{}/lead", segment(&member));
    let answer = Client::new(&connection)?.ask::<LeadersMoved>(Method::POST, &path, Request::default()).await?;
    print(connection.output, &answer, |LeadersMoved { buckets, moved, .. }: &LeadersMoved| {
        format!("{} leads all {buckets} buckets; {moved} moved.\n", cell(&member))
    });
    Ok(Exit::Done)
}
