//! `crewlet leases`: lists the leases of a class, bars a holder's renewals, or ends a lease by force.
//!
//! Uses `client`. Tests: `engine/node/tests/node/together/operated_leases.rs`.

use nodeproto::api::leases::{BarLease, BarredLease, EndLease, LeaseList, ReleasedLease};
use serde::de::DeserializeOwned;

use super::client::{Client, CommandResult, Connection, Request, segment, usage};
use super::exit::Exit;
use super::output::{Answer, or_dash, print, table, tell, time};
use crate::api_error::ApiError;
use crate::http::lease_bars::ONLY_FENCING;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The class to list: the part of the names before the first `:`. Default: lock
    #[arg(long)]
    class: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Bars the holder's renewals, so that the lease ends at its deadline
    Bar(Tenure),
    /// Ends a lease before its deadline. Only the fencing token protects then
    End {
        #[command(flatten)]
        tenure: Tenure,
        /// Accepts that the holder may go on working beside the next one
        #[arg(long)]
        force: bool,
    },
}

#[derive(clap::Args)]
struct Tenure {
    /// The lease, as `class:name`. A name without a class gets `lock`
    name: String,
    /// The holder's fencing token, as `crewlet leases` shows it
    token: u64,
}

impl Tenure {
    async fn ask<T: DeserializeOwned>(
        &self,
        client: &Client,
        action: &str,
        request: Request<'_>,
    ) -> CommandResult<Answer<T>> {
        let Tenure { name, token } = self;
        let explain = |error: &ApiError| {
            (error.error == "not_held").then(|| {
                tell!("crewlet: no holder has the token {token}: {}", error.detail.as_deref().unwrap_or_default());
                Exit::Refused
            })
        };
        let path = format!("/leases/{}/{action}", segment(name));
        client.ask_explained(reqwest::Method::POST, &path, request, explain).await
    }
}

/// Runs the command.
pub(crate) async fn run(Args { command, class, connection }: Args) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    let output = connection.output;
    match command {
        None => print(output, &client.get("/leases", class.map(|class| ("class", class)).as_slice()).await?, describe),
        Some(_) if class.is_some() => return Err(usage("--class is for the listing: name the lease as `class:name`")),
        Some(Command::Bar(tenure)) => {
            let barred = tenure.ask(&client, "bar", Request::json(&BarLease { token: tenure.token })).await?;
            print(output, &barred, |barred: &BarredLease| {
                format!("{} is barred, and ends in about {} s.\n", barred.name, barred.ends_in_ms.div_ceil(1000))
            });
        }
        Some(Command::End { tenure, force }) => {
            let ended = tenure.ask(&client, "end", Request::json(&EndLease { token: tenure.token, force })).await?;
            print(output, &ended, |ended: &ReleasedLease| format!("{} has ended.\n", ended.name));
            tell!("warning: {ONLY_FENCING}");
        }
    }
    Ok(Exit::Done)
}

fn describe(list: &LeaseList) -> String {
    let rows = list.leases.iter().map(|lease| {
        let state = if lease.barred { "barred" } else { "held" }.to_owned();
        let since = or_dash(lease.acquired_at.map(time));
        let value = or_dash(lease.value.as_ref());
        [lease.name.clone(), lease.token.to_string(), lease.holder.clone(), state, since, time(lease.ends_at), value]
    });
    table(["NAME", "TOKEN", "HOLDER", "STATE", "ACQUIRED AT", "ENDS AT", "VALUE"], rows)
}
