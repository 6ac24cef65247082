//! `crewlet store`: shows the size of each bucket, and sets the retention of the ledger.
//!
//! Uses `client`. Tests: `engine/node/tests/node/aged.rs`.

use std::time::Duration;

use coordproto::input::bytes;
use coordproto::slot::spoken;
use nodeproto::api::store::{LedgerRetention, SetRetention, StoreSize};
use reqwest::Method;

use super::client::{Client, CommandResult, Connection, Request};
use super::exit::Exit;
use super::output::{or_dash, print, table};
use super::values::whole_seconds;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Sets how long outcomes stay, and how long ids prevent a repeat
    Retention {
        /// From 25h to 7d
        #[arg(value_parser = whole_seconds)]
        time: Duration,
        /// Allows a shorter time than the one in force, which deletes the older outcomes
        #[arg(long)]
        force: bool,
    },
}

/// Runs the command.
pub(crate) async fn run(Args { command, connection }: Args) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    match command {
        None => print(connection.output, &client.get("/store", &[]).await?, describe),
        Some(Command::Retention { time, force }) => {
            let request = Request::json(&SetRetention { retention_seconds: time.as_secs(), force });
            let answer = client.ask(Method::PUT, "/store/retention", request).await?;
            print(connection.output, &answer, |set: &LedgerRetention| {
                format!("Outcomes stay for {}, and ids prevent a repeat for that long.\n", age(set.retention_seconds))
            });
        }
    }
    Ok(Exit::Done)
}

fn age(seconds: u64) -> String {
    spoken(Duration::from_secs(seconds))
}

fn describe(StoreSize { buckets }: &StoreSize) -> String {
    if buckets.is_empty() {
        return "This node keeps its records in memory.\n".to_owned();
    }
    let rows = buckets.iter().map(|it| {
        let limit = or_dash(it.max_bytes.map(bytes));
        let retention = or_dash(it.retention_seconds.map(age));
        [it.name.clone(), it.records.to_string(), bytes(it.bytes), limit, retention]
    });
    let records = buckets.iter().map(|it| it.records).sum::<u64>();
    let size = buckets.iter().map(|it| it.bytes).sum();
    let total = format!("Each replica has {records} records in {}.\n", bytes(size));
    table(["BUCKET", "RECORDS", "SIZE", "LIMIT", "RETENTION"], rows) + &total
}
