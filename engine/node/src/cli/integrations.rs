//! `crewlet integrations`: lists how far each webhook is registered, and disconnects or connects one.
//!
//! Uses `client`. Tests: `engine/node/tests/node/together/integrations.rs`.

use std::fmt::Write;

use clap::Subcommand;
use nodeproto::api::integrations::{IntegrationList, IntegrationView};
use nodeproto::record::delivery::dropped::Dropped;
use serde_json::json;

use super::client::{Client, CommandResult, Connection, segment};
use super::exit::Exit;
use super::output::{or_dash, print, table, time};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Subcommand)]
enum Command {
    /// Lists each integration with its phase, its findings and its dropped webhooks. This is the default.
    List,
    /// Removes an integration's hook at its sender, until `connect`.
    Disconnect {
        /// The integration's name
        name: String,
    },
    /// Ends a disconnect. Checks the hook at the sender, and registers it if it is missing.
    Connect {
        /// The integration's name
        name: String,
    },
}

/// Runs the command.
pub(crate) async fn run(Args { command, connection }: Args) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    let (name, verb) = match command {
        None | Some(Command::List) => {
            print(connection.output, &client.get("/integrations", &[]).await?, describe);
            return Ok(Exit::Done);
        }
        Some(Command::Disconnect { name }) => (name, "disconnect"),
        Some(Command::Connect { name }) => (name, "connect"),
    };
    let asked = client.post(&format!("/integrations/{}/{verb}", segment(&name))).await?;
    print(connection.output, &asked, |IntegrationView { name, .. }| {
        format!("The request to {verb} {name} is stored. `crewlet integrations` shows the result.\n")
    });
    Ok(Exit::Done)
}

fn describe(IntegrationList { integrations }: &IntegrationList) -> String {
    let rows = integrations.iter().map(|one| {
        [
            one.name.clone(),
            or_dash(one.seat.as_ref()),
            or_dash(json!(one.phase).as_str()),
            or_dash(one.dropped.as_ref().map(|dropped| dropped.count)),
            or_dash(one.address.as_ref()),
            or_dash(one.node.as_ref()),
            or_dash(one.attempted_at.map(time)),
            or_dash(one.next_attempt_at.map(time)),
        ]
    });
    let mut text =
        table(["INTEGRATION", "SEAT", "PHASE", "DROPPED", "ADDRESS", "NODE", "LAST ATTEMPT", "NEXT ATTEMPT"], rows);
    for IntegrationView { name, findings, disconnect, dropped, .. } in integrations {
        if let Some(Dropped { count, since, last_at: Some(at), why: Some(why), .. }) = dropped {
            let since = time(*since);
            let at = time(*at);
            let _infallible =
                writeln!(text, "{name}: dropped webhooks: {count} since {since}, the last at {at}: {why}");
        }
        if let Some(Dropped { filtered: Some(count), since, why_filtered: Some(why), .. }) = dropped {
            let since = time(*since);
            let _infallible =
                writeln!(text, "{name}: filtered webhooks: {count} since {since}, the last because {why}");
        }
        let asked = disconnect.iter().map(|asked| format!("{} asked to disconnect at {}", asked.by, time(asked.at)));
        for line in asked.chain(findings.iter().map(|finding| format!("{}: {}", finding.kind, finding.detail))) {
            let _infallible = writeln!(text, "{name}: {line}");
        }
    }
    text
}
