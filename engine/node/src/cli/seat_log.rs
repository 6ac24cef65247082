//! `crewlet seats log`.
//!
//! Uses `client`. Tests: in this file, and `engine/node/tests/node/run/answers.rs`.

use nodeproto::api::seats::SeatLog;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::history::{Exchange, PastCall};
use nodeproto::record::outcome::CallResult;

use super::client::{Client, CommandResult, SeatArg};
use super::exit::Exit;
use super::output::{Output, cell, or_dash, print_text, table, tell, time, with_times};
use super::values::count;

/// How many characters of a waiting text the table shows.
const TEXT_MAX: usize = 40;

#[derive(clap::Args)]
pub(crate) struct LogArgs {
    #[command(flatten)]
    seat: SeatArg,
    /// How many waiting deliveries and dead letters to list, at most 100
    #[arg(long, default_value_t = 20, value_name = "N", value_parser = count::<u8, 1, 100>)]
    limit: u8,
}

/// Runs the command.
pub(super) async fn run(client: &Client, output: Output, LogArgs { seat, limit }: LogArgs) -> CommandResult<Exit> {
    let log = client.get(&seat.path("log"), &[("limit", limit.to_string())]).await?;
    print_text(output, &log, describe);
    if output == Output::Text && log.read.exchanges.is_empty() {
        tell!("`crewlet conversations list {}` shows the conversations with a key.", seat.handle);
    }
    Ok(Exit::Done)
}

/// A history, for people.
pub(super) fn exchanges(all: &[Exchange], calls: &[PastCall]) -> String {
    // Every line has its mark, so that a text cannot pass for another speaker.
    let marked = |mark: &str, text: &str| text.lines().map(|line| format!("{mark} {line}\n")).collect::<String>();
    let mut text = String::new();
    for (position, one) in all.iter().enumerate() {
        text += &format!("{}\n{}", time(one.at), marked(">", &asked(one)));
        for call in calls.iter().filter(|call| call.exchange == position) {
            text += &marked("  call:", &format!("{} {}", call.tool, call.arguments));
            text += &marked(if call.result == CallResult::Error { "  error:" } else { "  result:" }, &call.text);
        }
        text += &format!("{}\n", marked("<", &one.replied));
    }
    text
}

/// The history has the line `From SENDER, TIME:` above each delivery, in the company's zone. The sender's own text stays as it is.
fn asked(exchange: &Exchange) -> String {
    let is_sender_line = |line: &str| line.starts_with("From ") && line.ends_with(':');
    let respell = |line: &str| if is_sender_line(line) { with_times(line) } else { line.to_owned() };
    exchange.asked.lines().map(|line| respell(line) + "\n").collect()
}

fn with_key(text: &str, conversation: Option<&ConversationKey>) -> String {
    conversation.map_or_else(|| cell(text), |key| cell(&format!("{text} in {key}")))
}

fn describe(log: &SeatLog) -> String {
    let mut text = exchanges(&log.exchanges, &log.calls);
    if log.exchanges.is_empty() {
        text += &format!("{} has no shared history yet.\n", cell(&log.seat));
    }
    if log.waiting.is_empty() {
        text += "No delivery waits.\n";
    } else {
        let all = log.waiting_count.map_or_else(|| "more than can be counted".to_owned(), |count| count.to_string());
        text += &format!("Waiting: {all}\n");
        let rows = log.waiting.iter().map(|row| {
            let beginning = cell(&row.text).chars().take(TEXT_MAX).collect();
            [
                with_key(&row.id, row.conversation.as_ref()),
                cell(&row.from),
                time(row.at),
                beginning,
                cell(&with_times(&row.waiting.why)),
            ]
        });
        text += &table(["ID", "FROM", "SENT AT", "TEXT", "WHY IT WAITS"], rows);
    }
    if log.dead_letter_count > 0 {
        let rows = log.dead_letters.iter().map(|row| {
            [with_key(&row.id, row.conversation.as_ref()), time(row.given_up_at), or_dash(row.error.as_ref())]
        });
        text += &format!("\nDead letters: {}\n{}", log.dead_letter_count, table(["ID", "GIVEN UP AT", "ERROR"], rows));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_message_has_one_spelling_of_time_in_one_zone() {
        let exchange = Exchange {
            at: "2027-01-05T00:00:02Z".parse().unwrap(),
            asked: "From operator:ada, 2027-01-05T09:00:00+09:00[Asia/Tokyo]:\nDue 2027-01-06T00:00:00Z".to_owned(),
            replied: "Noted".to_owned(),
        };
        let expected = [
            "2027-01-05 00:00:02Z",
            "> From operator:ada, 2027-01-05 00:00:00Z:",
            "> Due 2027-01-06T00:00:00Z",
            "< Noted",
            "",
        ];
        assert_eq!(Vec::from_iter(exchanges(&[exchange], &[]).lines()), expected);
    }
}
