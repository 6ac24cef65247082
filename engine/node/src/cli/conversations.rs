//! `crewlet conversations`: lists, shows and erases what seats remember of each conversation.
//!
//! Uses `client`. Tests: `engine/node/tests/node/together/desk.rs`.

use clap::Subcommand;
use coordproto::record::conversation::ConversationKey;
use reqwest::Method;

use super::client::{Asks, Client, CommandResult, Request, SeatArg, segment};
use super::exit::Exit;
use super::output::{Answer, print, print_text, table, tell, time};
use super::seat_log::exchanges;
use crate::api::messages::{ConversationLog, Conversations, Erased};

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Lists the conversations of a seat
    List(SeatArg),
    /// Prints a seat's history of one conversation
    Show {
        #[command(flatten)]
        seat: SeatArg,
        /// The conversation's key
        key: ConversationKey,
    },
    /// Erases what all seats remember of a conversation
    Erase {
        /// The conversation's key
        key: ConversationKey,
    },
}

/// Runs the command.
pub(crate) async fn run(Asks { command, connection }: Asks<Command>) -> CommandResult<Exit> {
    let (client, output) = (Client::new(&connection)?, connection.output);
    match command {
        Command::List(seat) => print(output, &Answer::from(all(&client, &seat).await?), |all| {
            let rows = all
                .conversations
                .iter()
                .map(|row| [row.conversation.clone(), row.exchanges.to_string(), time(row.last_at)]);
            table(["KEY", "EXCHANGES", "LAST TURN"], rows)
        }),
        Command::Show { seat, key } => {
            let log = client.get(&seat.path(&format!("conversations/{}", segment(key.as_str()))), &[]).await?;
            print_text(output, &log, |log: &ConversationLog| exchanges(&log.exchanges));
        }
        Command::Erase { key } => {
            let path = format!("/conversations/{}", segment(key.as_str()));
            let erased: Answer<Erased> = client.ask(Method::DELETE, &path, Request::default()).await?;
            print(output, &erased, |erased| match erased.seats.is_empty() {
                true => "No seat has a history of this conversation.\n".to_owned(),
                false => format!("Erased at: {}\n", erased.seats.join(", ")),
            });
            tell!(
                "Outcomes keep their replies for seven days by default. `crewlet seats log` names the key of each waiting delivery."
            );
        }
    }
    Ok(Exit::Done)
}

async fn all(client: &Client, seat: &SeatArg) -> CommandResult<Conversations> {
    let mut all = Conversations { conversations: Vec::new(), next: Some(String::new()) };
    while let Some(after) = all.next.take() {
        let page: Conversations = client.get(&seat.path("conversations"), &[("after", after)]).await?.read;
        all.conversations.extend(page.conversations);
        all.next = page.next;
    }
    Ok(all)
}
