//! `crewlet schedules`: the messages that the company's schedules have sent.
//!
//! Uses `client`. Tests: `engine/node/tests/node/together/roles.rs`.

use clap::Subcommand;
use crewlet_state::database::EventQuery;
use nodeproto::api::seats::ScheduledRuns;

use super::client::{Asks, Client, CommandResult};
use super::exit::Exit;
use super::output::{cell, print, table, time};
use super::values::count;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Lists the messages that schedules have sent, the newest first
    Runs {
        /// Only the runs of this seat
        #[arg(long, value_name = "HANDLE")]
        seat: Option<String>,
        /// Only the runs of schedules with this name
        #[arg(long, value_name = "NAME")]
        schedule: Option<String>,
        /// Only the runs that this live node sent
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Only the runs that were sent before this time, such as 2026-03-01T09:00:00Z, or longer ago than 2d
        #[arg(long, value_name = "TIME")]
        before: Option<String>,
        /// How many, at most 400
        #[arg(long, default_value_t = 50, value_parser = count::<u32, 0, { EventQuery::LIMIT_MAX as u64 }>)]
        limit: u32,
    },
}

/// Runs the command.
pub(crate) async fn run(Asks { command, connection }: Asks<Command>) -> CommandResult<Exit> {
    let Command::Runs { seat, schedule, node, before, limit } = command;
    let limit = Some(limit.to_string());
    let query = [("seat", seat), ("schedule", schedule), ("node", node), ("before", before), ("limit", limit)];
    let query: Vec<(&str, String)> = query.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    print(connection.output, &Client::new(&connection)?.get("/query/scheduled-runs", &query).await?, describe);
    Ok(Exit::Done)
}

fn describe(ScheduledRuns { runs, nodes }: &ScheduledRuns) -> String {
    let lines = runs.iter().map(|run| {
        let [seat, schedule, node, id] = [&run.seat, &run.schedule, &run.node, &run.delivery].map(|text| cell(text));
        [time(run.fired_at), seat, schedule, node, id]
    });
    let nodes = nodes.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let whose = if nodes.is_empty() { String::new() } else { format!("These are the runs that {nodes} sent.\n") };
    table(["SENT", "SEAT", "SCHEDULE", "NODE", "MESSAGE"], lines) + &whose
}
