//! The tool `ask_seat` as a model sees it: its description, its arguments, and what the history keeps of a call.
//!
//! Tests: `channels/tests.rs` and `engine/node/agents/src/turn/tests/asks.rs`.

use coordproto::input;
use coordproto::record::status::cut;
use nodeproto::company::Company;
use nodeproto::record::chain::MessageId;
use nodeproto::record::journal::{self, Entry};
use nodeproto::record::outcome::CallResult;
use serde::Deserialize;
use serde_json::{Value, json};

/// The tool's name. Every name of an MCP tool has `__`, begins with `_`, or is longer.
pub const NAME: &str = nodeproto::record::journal::ASK_TOOL;

/// The longest message of an ask.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// How much of a title the description shows, and how much of a message the asker's history keeps.
const TITLE_BYTES: usize = 100;
const REMEMBERED_BYTES: usize = 200;

const DESCRIPTION: &str = "Asks another seat of the company. The call returns at once, without the answer. The answer \
    comes in a later turn, as a message whose first line is \"From seat:HANDLE\". So end your turn when you need the \
    answer to go on. The other seat sees only your message.";

/// The arguments of a call.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Arguments {
    pub(super) seat: String,
    pub(super) message: String,
}

impl Arguments {
    /// The error is the text that the model reads.
    pub(super) fn read(json: &str) -> Result<Arguments, String> {
        let arguments: Arguments = serde_json::from_str(json).map_err(|error| {
            format!("the arguments are an object with the texts seat and message: {}", cut(&error.to_string(), 200))
        })?;
        if arguments.message.trim().is_empty() {
            return Err("the message is empty".to_owned());
        }
        if arguments.message.len() > MESSAGE_BYTES_MAX {
            return Err(format!("a message has at most {}", input::bytes(MESSAGE_BYTES_MAX as u64)));
        }
        Ok(arguments)
    }
}

/// The tool as a request lists it. `None` for a role that may ask no seat.
pub fn offered(company: &Company, seat: &str) -> Option<Value> {
    let asks = &company.roles.get(seat)?.asks;
    if asks.is_empty() {
        return None;
    }
    let titled = |handle: &String| match company.roles.get(handle).and_then(|role| role.title.as_deref()) {
        Some(title) => format!("{handle} ({})", cut(title, TITLE_BYTES)),
        None => handle.clone(),
    };
    let seats = format!("The seat to ask: {}.", asks.iter().map(titled).collect::<Vec<_>>().join(", "));
    let properties = json!({
        "seat": {"type": "string", "enum": asks, "description": seats},
        "message": {"type": "string", "description": "The question or task, with all that the other seat must know."},
    });
    let parameters = json!({"type": "object", "properties": properties, "required": ["seat", "message"]});
    Some(json!({"type": "function", "function": {"name": NAME, "description": DESCRIPTION, "parameters": parameters}}))
}

/// The result of a call that delivered its ask. [`remembered`] keeps its first line.
pub(super) fn result(asked: &str, id: &str) -> String {
    format!("You asked {asked}, as {id}\nThe answer comes in a later turn.")
}

/// The asks of a turn, for its history. A history may lack the calls, and the later turn must know what an answer is about.
pub fn remembered(entries: &[Entry]) -> String {
    let line =
        |(asked, arguments): (&str, Arguments)| format!("\n\n[{asked}: {}]", cut(&arguments.message, REMEMBERED_BYTES));
    asks(entries).map(line).collect()
}

/// The ids of the answers that a turn has asked for.
pub fn follows(entries: &[Entry]) -> Vec<String> {
    let ids = asks(entries).filter_map(|(asked, _)| MessageId::parse(asked.rsplit(' ').next()?));
    ids.map(|ask| ask.answer().to_string()).collect()
}

/// The delivered asks of a turn: the first line of each [`result`], and the arguments.
fn asks(entries: &[Entry]) -> impl Iterator<Item = (&str, Arguments)> {
    let calls =
        journal::rounds(entries).flat_map(|(position, round)| round.answer.calls.iter().zip(&entries[position + 1..]));
    calls.filter_map(|(call, entry)| match entry {
        Entry::Called { result: CallResult::Ok, text } if call.name == NAME => {
            text.lines().next().zip(Arguments::read(&call.arguments).ok())
        }
        _ => None,
    })
}
