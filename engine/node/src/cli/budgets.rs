//! `crewlet budgets`: lists the tokens that the company and its seats have spent, beside their ceilings.
//!
//! Uses `client`. Tests: `engine/node/tests/http/cli.rs`.

use super::client::{Client, CommandResult, Connection};
use super::exit::Exit;
use super::output::{cell, or_dash, print, table, time};
use crate::api::budgets::BudgetView;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists the spent tokens and the ceilings, as `crewlet budgets` does
    Show,
}

/// Runs the command.
pub(crate) async fn run(Args { command: None | Some(Command::Show), connection }: Args) -> CommandResult<Exit> {
    let budgets = Client::new(&connection)?.get("/budgets", &[]).await?;
    print(connection.output, &budgets, |budgets: &Vec<_>| describe(budgets));
    Ok(Exit::Done)
}

fn describe(budgets: &[BudgetView]) -> String {
    let windows = budgets.iter().flat_map(|scope| {
        let who = scope.seat.as_deref().unwrap_or("(company)");
        scope.windows.iter().map(move |window| {
            let ceiling = window.ceiling.map_or_else(|| "no limit".to_owned(), |ceiling| ceiling.to_string());
            let spent = window.spent.to_string();
            let refused_at = or_dash(window.refused_at.map(time));
            [who.to_owned(), window.period.clone(), spent, ceiling, time(window.ends_at), refused_at]
        })
    });
    let reserved = budgets.iter().filter_map(|scope| {
        let who = cell(scope.seat.as_deref().unwrap_or("(company)"));
        let tokens = scope.windows.first()?.reserved?;
        Some(format!("{who}: calls in flight have reserved {tokens} more\n"))
    });
    table(["SEAT", "PERIOD", "SPENT", "CEILING", "RESETS AT", "LAST REFUSAL"], windows) + &String::from_iter(reserved)
}
