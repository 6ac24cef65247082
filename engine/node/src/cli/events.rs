//! `crewlet events`: lists what happened, the newest first, follows it, or shows one event with its payload.
//!
//! Uses `client`. Tests: `engine/node/tests/http/cli.rs`.

mod follow;

use crewlet_state::database::EventQuery;
use nodeproto::api::events::{Event, Rows};

use super::client::{Client, CommandResult, Connection, segment};
use super::exit::Exit;
use super::output::{Answer, cell, print, print_data, table, time};
use super::values::count;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Shows this event with its payload
    #[arg(conflicts_with_all = ["kind", "source", "limit", "before", "follow"])]
    id: Option<String>,
    /// Only events of this type, for example `config_revision_applied`
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Only events of this node
    #[arg(long, value_name = "NODE")]
    source: Option<String>,
    /// How many; with --follow, 10 by default
    #[arg(long, default_value_t = 50, default_value_if("follow", "true", "10"))]
    #[arg(value_parser = count::<u32, 0, { u32::MAX as u64 }>)]
    limit: u32,
    /// Only events older than this one
    #[arg(long, value_name = "ID")]
    before: Option<String>,
    /// Prints the newest events, the oldest first, and then each new one. With `--output json`, each line is one event
    #[arg(long, short, conflicts_with = "before")]
    follow: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs the command.
pub(crate) async fn run(args: Args) -> CommandResult<Exit> {
    let Args { id, kind, source, limit, before, follow, connection } = args;
    let client = Client::new(&connection)?;
    if let Some(id) = id {
        print_data::<Event>(connection.output, &client.get(&format!("/events/{}", segment(&id)), &[]).await?);
        return Ok(Exit::Done);
    }
    let filters = [("type", kind), ("source", source)].into_iter().filter_map(|(name, value)| Some((name, value?)));
    let filters: Vec<(&str, String)> = filters.collect();
    let newest = Box::pin(list(&client, &filters, limit, before));
    if follow {
        return follow::run(&client, connection.output, &filters, newest).await;
    }
    print(connection.output, &newest.await?, describe);
    Ok(Exit::Done)
}

/// Reads as many pages as `limit` needs.
async fn list(
    client: &Client,
    filters: &[(&str, String)],
    limit: u32,
    before: Option<String>,
) -> CommandResult<Answer<Rows>> {
    let page = async |limit: u32, before: Option<String>| {
        let mut query = vec![("limit", limit.min(EventQuery::LIMIT_MAX).to_string())];
        query.extend(filters.iter().cloned().chain(before.map(|before| ("before", before))));
        client.get::<Rows>("/query/events", &query).await
    };
    let mut all = page(limit, before).await?;
    for listed in (1..limit.div_ceil(EventQuery::LIMIT_MAX)).map(|pages| pages * EventQuery::LIMIT_MAX) {
        // A short page is the last one.
        let Some(last) = all.read.events.get(listed as usize - 1) else { break };
        let Answer { mut written, read } = page(limit - listed, Some(last.id.clone())).await?;
        all.read.events.extend(read.events);
        if let Some((events, more)) = all.written["events"].as_array_mut().zip(written["events"].as_array_mut()) {
            events.append(more);
        }
    }
    Ok(all)
}

fn describe(answer: &Rows) -> String {
    let lines = answer.events.iter().map(|event| {
        let [id, kind, source, summary] =
            [&event.id, &event.kind, &event.source, &event.summary].map(|text| cell(text));
        [time(event.timestamp), kind, source, id, summary]
    });
    table(["TIME", "TYPE", "NODE", "ID", "SUMMARY"], lines)
}
