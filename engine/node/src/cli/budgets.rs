//! `crewlet budgets`: lists the tokens that the company and its seats have spent, beside their ceilings.
//!
//! Uses `client`. Tests: in this file, and `engine/node/tests/http/cli.rs`.

use nodeproto::api::budgets::{BudgetView, WindowView};

use super::client::{Client, CommandResult, Connection};
use super::exit::Exit;
use super::output::{cell, or_dash, print, table, time};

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
    table(["SEAT", "PERIOD", "SPENT", "CEILING", "RESETS AT", "LAST REFUSAL"], windows)
        + &String::from_iter(reserved)
        + &spent_until(budgets)
}

/// One line for each spent budget. Its seats wait until the last spent window ends, which may be the company's.
fn spent_until(budgets: &[BudgetView]) -> String {
    let last_end = |scope: &BudgetView| scope.windows.iter().filter(|it| is_spent(it)).map(|it| it.ends_at).max();
    let company_end = budgets.iter().find(|scope| scope.seat.is_none()).and_then(last_end);
    let mut text = String::new();
    for scope in budgets {
        let Some(own_end) = last_end(scope) else { continue };
        let who = cell(scope.seat.as_deref().unwrap_or("(company)"));
        let end = company_end.map_or(own_end, |company_end| company_end.max(own_end));
        text += &format!("{who}: deliveries wait until {}\n", time(end));
    }
    text
}

/// A call is refused if its reservation exceeds the ceiling, so a spent window can have a small rest.
/// A refusal with more than a tenth left may have been under an earlier ceiling. The dashboard has the same rule.
fn is_spent(window: &WindowView) -> bool {
    window.ceiling.is_some_and(|ceiling| {
        let rest = ceiling.get().saturating_sub(window.spent);
        rest == 0 || window.refused_at.is_some() && rest <= ceiling.get() / 10
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn spent_budget_names_the_end_of_its_last_spent_window() {
        let scope = |seat: Option<&str>, day: u64, month: u64| {
            let budget = json!({"seat": seat, "windows": [
                {"period": "day", "ends_at": "2027-01-06T00:00:00Z", "spent": 100, "ceiling": day},
                {"period": "month", "ends_at": "2027-02-01T00:00:00Z", "spent": 100, "ceiling": month},
            ]});
            serde_json::from_value::<BudgetView>(budget).unwrap()
        };
        let text = describe(&[scope(None, 500, 900), scope(Some("ada"), 50, 90), scope(Some("bob"), 50, 900)]);
        let ends = "ada: deliveries wait until 2027-02-01 00:00:00Z\nbob: deliveries wait until 2027-01-06 00:00:00Z\n";
        assert!(text.ends_with(ends) && !text.contains("(company):"), "{text}");
        let text = describe(&[scope(None, 500, 90), scope(Some("bob"), 50, 900)]);
        assert!(text.ends_with("bob: deliveries wait until 2027-02-01 00:00:00Z\n"), "{text}");
    }
}
