//! The journal of a turn that calls tools: one head for each seat, and one entry for each answer and result.
//!
//! The head changes by compare-and-set, and an entry is created once. `docs/internals/delivery.md` has the protocol.
//! Tests: `journal/tests.rs`.

mod head;
#[cfg(test)]
mod tests;

use coordproto::answer::BadArgument;
use coordproto::key::{Key, KeyFilter};
use coordproto::record::keyed::key_of;
use coordproto::record::status::cut;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::head::Head;
use super::delivery::Delivery;
use super::outcome::{CallResult, End, Outcome, REPLY_BYTES_MAX, ToolCall};
use crate::chat::{Answer, Call, Finish};

/// The name of the tool that asks another seat.
pub const ASK_TOOL: &str = "ask_seat";

/// A turn that has a journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// Its id. It names its entries and its asks.
    pub id: String,
    /// The ids of the deliveries that it works, in their order.
    pub deliveries: Vec<String>,
    /// The position of the last call that began. A call's position is that of the entry with its result.
    pub begun: Option<u64>,
    /// How often a new holder found a call without a result.
    pub interrupted: u64,
    /// The position of the last such call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interrupted_at: Option<u64>,
    /// The position of a call that was interrupted twice in a row, with the same tool and arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspect: Option<u64>,
    /// What the ids of its calls begin with, in place of `id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<String>,
}

impl Turn {
    /// A turn before its first call. `number` is random.
    pub fn new(number: u64, deliveries: Vec<String>) -> Turn {
        let id = format!("{number:016x}");
        Turn { id, deliveries, begun: None, interrupted: 0, interrupted_at: None, suspect: None, calls: None }
    }

    /// As [`Turn::new`]. The ids of its calls follow from the seat, and the ids and texts of the deliveries.
    pub fn of(number: u64, seat: &str, deliveries: &[Delivery]) -> Turn {
        let parts = deliveries.iter().flat_map(|delivery| [&*delivery.id, &*delivery.text]);
        let calls = Some(crate::record::fingerprint([seat].into_iter().chain(parts)));
        Turn { calls, ..Turn::new(number, deliveries.iter().map(|delivery| delivery.id.clone()).collect()) }
    }

    /// Notes that a new holder goes on after these entries.
    pub fn take_over(&mut self, entries: &[Entry]) {
        let position = entries.len() as u64;
        if let Next::Call(call) = next(entries)
            && self.has_begun(entries.len())
        {
            self.interrupted += 1;
            if is_call_at(entries, self.interrupted_at.replace(position), call) {
                self.suspect = Some(position);
            }
        }
    }

    /// Whether a call repeats the one that was interrupted twice.
    pub fn suspects(&self, entries: &[Entry], call: &Call) -> bool {
        is_call_at(entries, self.suspect, call)
    }

    /// Forgets the interruptions, because an operator replays the turn.
    pub fn forget_interruptions(&mut self) {
        self.interrupted = 0;
        self.interrupted_at = None;
        self.suspect = None;
    }

    /// Whether the call at a position began.
    pub fn has_begun(&self, position: usize) -> bool {
        self.begun.is_some_and(|begun| begun >= position as u64)
    }

    /// The id of the call at a position. It is the same in every attempt.
    pub fn call_id(&self, position: usize) -> String {
        format!("{}-{position}", self.calls.as_ref().unwrap_or(&self.id))
    }

    /// The id of the ask at a position. Its channel and its chain have the turn's id too.
    pub fn ask_id(&self, position: usize) -> String {
        format!("{}-{position}", self.id)
    }
}

fn is_call_at(entries: &[Entry], position: Option<u64>, call: &Call) -> bool {
    let step = position.and_then(|position| entries.get(..usize::try_from(position).ok()?)).map(next);
    matches!(step, Some(Next::Call(other)) if (&other.name, &other.arguments) == (&call.name, &call.arguments))
}

/// The key of the entry at a position of a turn's journal.
///
/// # Errors
/// An empty or too long handle or id.
pub fn entry_key(seat: &str, turn: &str, position: usize) -> Result<Key, BadArgument> {
    key_of(&[("class", "entry"), ("seat", seat), ("turn", turn), ("position", &position.to_string())])
}

/// Selects the entries of one turn, or of all turns of a seat.
///
/// # Errors
/// As [`entry_key`].
pub fn entries_of(seat: &str, turn: Option<&str>) -> Result<KeyFilter, BadArgument> {
    let segments = [("class", "entry"), ("seat", seat)].into_iter().chain(turn.map(|turn| ("turn", turn)));
    Ok(KeyFilter::below(&key_of(&segments.collect::<Vec<_>>())?))
}

/// An entry of a journal. The results of an answer's calls follow it, in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// The model answered.
    Round(Round),
    /// A call ended, or its end is unknown.
    Called {
        /// What is known of it.
        result: CallResult,
        /// What the model reads.
        text: String,
    },
}

/// An answer of the model, as a journal keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// When it came, on the clock of its node.
    pub at: Timestamp,
    /// The name of the provider that sent it.
    pub provider: String,
    /// The answer. The last one of a turn has no calls, and may have only the beginning of its text.
    pub answer: Answer,
    /// The length of the whole text in bytes.
    pub text_bytes: u64,
    /// How the turn ended with it. `None`: its calls run.
    pub end: Option<End>,
    /// The MCP servers whose tools the request lacked.
    pub missing_servers: Vec<String>,
    /// Whether the request lacked a part of the history or of the tools' results.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prompt_shortened: bool,
}

impl Round {
    /// Decides whether the turn ends with an answer. `is_last`: no later round would read a result.
    pub fn new(at: Timestamp, provider: &str, mut answer: Answer, is_last: bool, missing: Vec<String>) -> Round {
        let end = match answer.finish {
            Finish::Cut => Some(End::Cut),
            Finish::Filtered => Some(End::Filtered),
            Finish::Refused => Some(End::Refused),
            Finish::Complete if answer.calls.is_empty() => Some(End::Done),
            Finish::Complete => is_last.then_some(End::OutOfRounds),
        };
        let text_bytes = answer.text.len() as u64;
        if end.is_some() {
            answer.calls.clear();
            answer.returned.clear();
            answer.text.truncate(answer.text.floor_char_boundary(REPLY_BYTES_MAX));
        }
        Round {
            at,
            provider: provider.to_owned(),
            answer,
            text_bytes,
            end,
            missing_servers: missing,
            prompt_shortened: false,
        }
    }
}

impl Entry {
    /// Halves the text of an entry that does not fit a record. Returns `false` if the turn needs all of it.
    pub fn shorten(&mut self) -> bool {
        match self {
            Entry::Called { text, .. } if text.len() > 64 => *text = cut(text, text.len() / 2).into_owned(),
            Entry::Round(Round { answer: Answer { text, .. }, end: Some(_), .. }) if !text.is_empty() => {
                text.truncate(text.floor_char_boundary(text.len() / 2));
            }
            Entry::Called { .. } | Entry::Round(_) => return false,
        }
        true
    }
}

/// What a turn does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// Asks the provider. This is the number of the round, from 1.
    Ask(u64),
    /// Makes a call.
    Call(&'a Call),
    /// Ends, at the time of its last answer.
    End(End, Timestamp),
}

/// What a turn does after these entries.
pub fn next(entries: &[Entry]) -> Next<'_> {
    let Some((position, last)) = rounds(entries).next_back() else { return Next::Ask(1) };
    match (last.end, last.answer.calls.get(entries.len() - position - 1)) {
        (Some(end), _) => Next::End(end, last.at),
        (None, Some(call)) => Next::Call(call),
        (None, None) => Next::Ask(rounds(entries).count() as u64 + 1),
    }
}

/// The answers among the entries, with their positions.
pub fn rounds(entries: &[Entry]) -> impl DoubleEndedIterator<Item = (usize, &Round)> {
    entries.iter().enumerate().filter_map(|(position, entry)| match entry {
        Entry::Round(round) => Some((position, round)),
        Entry::Called { .. } => None,
    })
}

/// The outcome of a turn that ends after these entries. A turn without calls has no `turn`.
pub fn outcome(turn: Option<&Turn>, entries: &[Entry], end: End, at: Timestamp) -> Outcome {
    let mut outcome = Outcome::new(end, at);
    let mut tokens = 0_u64;
    let mut count = 0;
    for (position, round) in rounds(entries) {
        tokens = tokens.saturating_add(round.answer.tokens);
        count += 1;
        outcome.missing_servers.extend_from_slice(&round.missing_servers);
        outcome.prompt_shortened |= round.prompt_shortened;
        let Some(turn) = turn else { continue };
        for (position, call) in (position + 1..).zip(&round.answer.calls) {
            let result = match entries.get(position) {
                Some(Entry::Called { result, .. }) => *result,
                _ if turn.has_begun(position) => CallResult::Unknown,
                _ => break,
            };
            let id = if call.name == ASK_TOOL { turn.ask_id(position) } else { turn.call_id(position) };
            outcome.add_call(ToolCall::new(id, &call.name, result));
        }
    }
    outcome.tokens = Some(tokens);
    outcome.rounds = Some(count);
    outcome.missing_servers.sort_unstable();
    outcome.missing_servers.dedup();
    if let Some((_, last)) = rounds(entries).next_back().filter(|(_, last)| last.end.is_some()) {
        // Some models say everything beside their calls, and nothing after the results.
        let mut said = rounds(entries).map(|(_, round)| round).filter(|round| !round.answer.text.is_empty());
        let replied = said.next_back().filter(|_| matches!(end, End::Done | End::OutOfRounds)).unwrap_or(last);
        outcome.set_reply(replied.answer.text.clone());
        if replied.text_bytes > replied.answer.text.len() as u64 {
            outcome.reply_bytes = Some(replied.text_bytes);
        }
    }
    outcome
}
