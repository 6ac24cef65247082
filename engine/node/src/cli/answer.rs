//! Prints what became of a message, for `crewlet seats send --wait` and `crewlet seats show`.
//!
//! The reply goes to standard output, and all else to standard error. Tests: `engine/node/tests/http/messages.rs`.

use std::time::Duration;

use engine::env::Env;
use nodeproto::api::messages::{MessageState, OutcomeView};
use nodeproto::record::outcome::{CallResult, End};

use super::client::{Client, CommandResult, SeatArg, segment};
use super::exit::Exit;
use super::output::{Answer, Output, print_text, tell};
use super::values::duration;
use crate::http::messages::why::RUNNING;

/// How long the first request waits, and each later one. The reason of a wait is printed between two requests.
const ASK_FOR: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));

/// How long the command goes on while the node or the store is away, and its pause between two attempts.
const AWAY_MAX: Duration = Duration::from_secs(30);
const AWAY_PAUSE: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct WaitArgs {
    /// Waits until the message has ended, and prints the reply
    #[arg(long)]
    pub(super) wait: bool,
    /// The longest wait. The message stays in the inbox after it
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = duration, requires = "wait")]
    wait_within: Duration,
    /// Waits for the answers of other seats too, and prints the reply to the last one
    #[arg(long = "final", requires = "wait")]
    to_final: bool,
}

/// Prints the outcome of a message, or why it has none.
pub(super) async fn show(
    client: &Client,
    output: Output,
    seat: &SeatArg,
    id: &str,
    args: &WaitArgs,
) -> CommandResult<Exit> {
    let path = seat.path(&format!("messages/{}", segment(id)));
    let names = format!("{} {id}", seat.handle);
    let flag = if args.to_final { " --final" } else { "" };
    let later = || tell!("  `crewlet seats show {names} --wait{flag}` prints its reply.");
    let answer = if args.wait {
        let ended = follow(client, &path, args).await;
        ended.inspect_err(|exit| {
            if *exit == Exit::Unknown {
                later();
            }
        })?
    } else {
        client.get(&path, &[]).await?
    };
    print_text(output, &answer, reply);
    let Some(outcome) = &answer.read.outcome else {
        let why = answer.read.waiting.as_ref().map(|waiting| &*waiting.why).unwrap_or_default();
        tell!("crewlet: the message has not ended: {why}");
        later();
        return Ok(Exit::Unknown);
    };
    if !outcome.follows.is_empty() {
        tell!("The seat has asked another. `crewlet seats show {names} --wait --final` prints its final reply.");
    }
    Ok(judge(outcome, &format!("{} {}", seat.handle, answer.read.final_id.as_deref().unwrap_or(id))))
}

/// Asks until the message has ended, or the time is over. Prints each new reason of its wait.
async fn follow(client: &Client, path: &str, args: &WaitArgs) -> CommandResult<Answer<MessageState>> {
    let env = Env::system();
    let began = env.now();
    let mut ask_for = ASK_FOR.0;
    let mut told = None;
    let left = || args.wait_within.saturating_sub(env.now().since(began));
    let mut answered = began;
    loop {
        let mut query = vec![("wait", ask_for.min(left()).as_millis().div_ceil(1000).to_string())];
        query.extend(args.to_final.then(|| ("final", "true".to_owned())));
        let is_last = left().is_zero() || env.now().since(answered) >= AWAY_MAX;
        let answer: Option<Answer<MessageState>> =
            if is_last { Some(client.get(path, &query).await?) } else { client.get_unless_away(path, &query).await? };
        let Some(answer) = answer else {
            env.sleep(AWAY_PAUSE).await;
            continue;
        };
        let Some(waiting) = answer.read.waiting.as_ref().filter(|_| !left().is_zero()) else { return Ok(answer) };
        if waiting.reason != RUNNING && told.as_ref() != Some(&waiting.why) {
            tell!("The message waits: {}", waiting.why);
            told = Some(waiting.why.clone());
        }
        answered = env.now();
        ask_for = ASK_FOR.1;
    }
}

fn reply(message: &MessageState) -> String {
    let reply = message.outcome.as_ref().and_then(|outcome| outcome.reply.as_deref());
    let text = reply.unwrap_or_default().to_owned();
    if text.is_empty() || text.ends_with('\n') { text } else { text + "\n" }
}

/// Prints what the reader of the reply has to know, and returns the status of the end.
fn judge(outcome: &OutcomeView, names: &str) -> Exit {
    for call in outcome.calls.iter().filter(|call| call.result == CallResult::Unknown) {
        tell!("The call {} of {} has no known result. It may have had its effect.", call.id, call.tool);
    }
    if !outcome.missing_servers.is_empty() {
        tell!("The turn ran without the tools of: {}", outcome.missing_servers.join(", "));
    }
    if outcome.prompt_shortened {
        tell!("The request was too long, so the model lacked a part of the history or of the tools' results.");
    }
    if let (Some(whole), Some(kept)) = (outcome.reply_bytes, &outcome.reply) {
        tell!("The reply had {whole} bytes. Only the first {} were kept.", kept.len());
    }
    let (exit, what) = match outcome.end {
        End::Done => {
            if outcome.reply.is_none() {
                tell!("The turn is done, and its node stored no reply.");
            } else if outcome.reply.as_deref() == Some("") {
                tell!("The turn is done, and the agent's reply is empty.");
            }
            return Exit::Done;
        }
        End::Cut => (Exit::Cut, "the provider cut the reply off at its limit of tokens"),
        End::Filtered => (Exit::Filtered, "the provider's content filter withheld the reply"),
        End::Refused => (Exit::Declined, "the model declined the request"),
        End::Erased => (Exit::Dropped, "an operator erased its conversation"),
        End::OutOfRounds => (Exit::OutOfRounds, "the model still called tools in the last of the seat's max_rounds"),
        End::DeadLetter => (Exit::DeadLetter, "the message is a dead letter"),
        End::Dropped => (Exit::Dropped, "the message was dropped"),
        _ => (Exit::Failed, "the message ended in a way that this build does not know"),
    };
    let error = outcome.error.as_ref().map(|error| format!(": {error}"));
    tell!("crewlet: {what}{}", error.unwrap_or_default());
    if exit == Exit::DeadLetter {
        tell!("  Correct the cause. `crewlet seats replay {names}` then tries it again.");
    }
    exit
}
