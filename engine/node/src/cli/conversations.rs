//! `crewlet conversations`: lists, shows and erases what seats remember of each conversation.
//!
//! Uses `client`. Tests: `engine/node/tests/node/together/desk.rs`.

use clap::Subcommand;
use nodeproto::api::messages::{ConversationLog, Conversations, Erased};
use nodeproto::record::conversation::ConversationKey;
use reqwest::Method;

use super::client::{Asks, Client, CommandResult, Request, SeatArg, segment};
use super::exit::Exit;
use super::output::{Answer, Output, print, print_text, table, tell, time};
use super::seat_log::exchanges;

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
        /// Also erases its waiting deliveries, asks, dead letters and replies
        #[arg(long)]
        all: bool,
    },
}

/// Runs the command.
pub(crate) async fn run(Asks { command, connection }: Asks<Command>) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    let output = connection.output;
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
            print_text(output, &log, |log: &ConversationLog| exchanges(&log.exchanges, &log.calls));
        }
        Command::Erase { key, all } => return erase(&client, output, &key, all).await,
    }
    Ok(Exit::Done)
}

async fn erase(client: &Client, output: Output, key: &ConversationKey, all: bool) -> CommandResult<Exit> {
    let path = format!("/conversations/{}", segment(key.as_str()));
    let query = Vec::from_iter(all.then(|| ("all", "true".to_owned())));
    let ask = || client.ask::<Erased>(Method::DELETE, &path, Request { query: &query, ..Request::default() });
    let mut erased = ask().await?;
    while let Some(earlier) = erased.read.all.take_if(|work| work.more) {
        let mut sum = ask().await?.read;
        sum.seats.append(&mut erased.read.seats);
        sum.seats.sort_unstable();
        sum.seats.dedup();
        if let Some(work) = &mut sum.all {
            work.deliveries += earlier.deliveries;
            work.outcomes += earlier.outcomes;
        }
        erased = Answer::from(sum);
    }
    print(output, &erased, describe);
    match &erased.read.all {
        Some(work) if work.unreadable > 0 => {
            tell!("The node cannot open {} records, which may belong to this conversation.", work.unreadable);
            return Ok(Exit::Unknown);
        }
        Some(_) => {}
        None => {
            tell!("Waiting work stays, and outcomes keep their replies for seven days by default. `--all` erases both.")
        }
    }
    Ok(Exit::Done)
}

fn describe(Erased { seats, all }: &Erased) -> String {
    let mut text = match seats.is_empty() {
        true => "No seat has a history of this conversation.\n".to_owned(),
        false => format!("Erased at: {}\n", seats.join(", ")),
    };
    if let Some(work) = all {
        text +=
            &format!("Erased deliveries and dead letters: {}\nErased outcomes: {}\n", work.deliveries, work.outcomes);
    }
    text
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
