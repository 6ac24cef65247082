//! `crewlet seats`: sends messages to seats, shows their replies, pauses seats, and drops or replays deliveries.
//!
//! Uses `client`. Tests: `engine/node/tests/http/deliveries.rs` and `pauses.rs`.

use clap::Subcommand;
use coordproto::input;
use nodeproto::api::messages::{Accepted, Message};
use nodeproto::record::conversation::ConversationKey;

use super::answer::{self, WaitArgs};
use super::client::{Asks, Client, CommandResult, Request, SeatArg, segment, usage};
use super::exit::{ANSWER_CODES, Exit};
use super::output::{Answer, print, tell};
use super::seat_drop::{self, DropArgs};
use super::seat_letters::{self, LetterArgs};
use super::seat_log::{self, LogArgs};
use super::seat_pauses::{self, PauseArgs};
use crate::control::document::TEXT_BYTES_MAX;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Puts a message into a seat's inbox, and prints its id, or with --wait the reply
    #[command(after_help = ANSWER_CODES)]
    Send {
        #[command(flatten)]
        seat: SeatArg,
        /// The message; `-` reads it from standard input. `echo - | crewlet seats send HANDLE -` sends a hyphen
        text: String,
        /// The key of its conversation. Messages without a key share their turns and one history
        #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
        conversation: Option<ConversationKey>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Prints the reply to a recent message, or why the message waits
    #[command(after_help = ANSWER_CODES)]
    Show {
        #[command(flatten)]
        seat: SeatArg,
        /// The message's id
        id: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Shows a seat's history of messages without a key, the deliveries that wait for it, and its dead letters
    Log(LogArgs),
    /// Removes waiting deliveries or dead letters. A running turn goes on
    Drop(DropArgs),
    /// Pauses a seat: no turn of it starts until it is resumed
    Pause(PauseArgs),
    /// Ends the pause of a seat
    Resume(SeatArg),
    /// Starts a seat that waits because it ended several nodes
    Retry(SeatArg),
    /// Lists the dead letters: deliveries that a node gave up
    DeadLetters(LetterArgs),
    /// Puts a dead letter back into the inbox of its seat
    Replay {
        #[command(flatten)]
        seat: SeatArg,
        /// The dead letter's id, as `crewlet seats dead-letters` shows it
        id: String,
    },
}

/// Runs the command.
pub(crate) async fn run(Asks { command, connection }: Asks<Command>) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    let output = connection.output;
    match command {
        Command::Send { seat, text, conversation, wait } => {
            let text = if text == "-" { piped()? } else { text };
            let request = match conversation {
                Some(_) => Request::json(&Message { text, id: None, conversation }),
                None => Request { body: text.into_bytes(), ..Request::default() },
            };
            let accepted: Answer<Accepted> = client.ask(reqwest::Method::POST, &seat.path("messages"), request).await?;
            if wait.wait {
                let id = &accepted.read.id;
                return answer::show(&client, output, &seat, id, &wait).await.inspect_err(|exit| {
                    if *exit != Exit::Unknown {
                        tell!("  The message is stored as {id}: do not send it again.");
                    }
                });
            }
            print(output, &accepted, |accepted: &Accepted| format!("{}\n", accepted.id));
        }
        Command::Show { seat, id, wait } => return answer::show(&client, output, &seat, &id, &wait).await,
        Command::Log(args) => return seat_log::run(&client, output, args).await,
        Command::Drop(args) => return seat_drop::run(&client, output, args).await,
        Command::Pause(args) => return seat_pauses::pause(&client, output, args).await,
        Command::Resume(seat) => {
            client.post::<()>(&seat.path("resume")).await?;
            tell!("{} is not paused any more.", seat.handle);
        }
        Command::Retry(seat) => {
            client.post::<()>(&seat.path("retry")).await?;
            tell!("{} starts again, and its crashes are forgotten.", seat.handle);
        }
        Command::DeadLetters(args) => seat_letters::run(&client, output, args).await?,
        Command::Replay { seat, id } => {
            let path = format!("/dead-letters/{}/{}/replay", segment(&seat.handle), segment(&id));
            client.post::<()>(&path).await?;
            tell!("{id} is in the inbox of {} again.", seat.handle);
        }
    }
    Ok(Exit::Done)
}

/// The message on standard input, without its last line end.
fn piped() -> CommandResult<String> {
    let unusable = |why: &dyn std::fmt::Display| usage(&format!("standard input: {why}"));
    let bytes = engine::input::stdin(TEXT_BYTES_MAX).map_err(|error| unusable(&error))?;
    match input::trimmed(&input::text(&bytes).map_err(|error| unusable(&error))?) {
        // The command before the pipe has probably failed.
        "" => Err(unusable(&"it is empty, and nothing was sent")),
        text => Ok(text.to_owned()),
    }
}
