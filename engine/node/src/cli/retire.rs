//! `crewlet retire`: removes a stopped member from the brokers' cluster.
//!
//! Uses `client`. Tests: `engine/node/tests/node/members.rs`.

use nodeproto::members::Retired;
use reqwest::Method;

use super::client::{Client, CommandResult, Connection, Request, segment};
use super::exit::Exit;
use super::output::{cell, print};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The member's node id
    pub(super) member: String,
    #[command(flatten)]
    pub(super) connection: Connection,
}

/// Runs the command.
pub(crate) async fn run(Args { member, connection }: Args) -> CommandResult<Exit> {
    let path = format!("/members/{}/retire", segment(&member));
    let answer = Client::new(&connection)?.ask::<Retired>(Method::POST, &path, Request::default()).await?;
    print(connection.output, &answer, |Retired { removed, members, .. }: &Retired| {
        let result = if *removed { "is retired" } else { "is not a member" };
        let members = members.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        format!("{} {result}. The members are {members}.\n", cell(&member))
    });
    Ok(Exit::Done)
}
