//! The messages of a request: the instructions, the history, the deliveries, and the turn's journal. Tests: `turn/tests`.

use coordproto::company::{Company, Role};
use coordproto::record::delivery::Delivery;
use coordproto::record::history::Exchange;
use coordproto::record::journal::{self, Entry};
use coordproto::record::status::cut;
use serde_json::{Value, json};

/// The longest result of a tool in a shortened conversation.
const SHORT_RESULT_BYTES: usize = 2 << 10;

/// Stands for an empty reply in the history. Some providers refuse an assistant message without content.
const NO_REPLY: &str = "(no reply)";

/// What a turn tells its provider.
pub(super) struct Conversation<'a> {
    instructions: String,
    past: &'a [Exchange],
    deliveries: &'a [Delivery],
    /// Whether it lacks the history, and has only the beginning of each result.
    is_short: bool,
}

impl<'a> Conversation<'a> {
    pub(super) fn new(instructions: String, past: &'a [Exchange], deliveries: &'a [Delivery]) -> Conversation<'a> {
        Conversation { instructions, past, deliveries, is_short: false }
    }

    /// Shortens it after a refusal, which its length or its history may have caused. Returns `false` if that removes nothing.
    pub(super) fn shorten(&mut self, entries: &[Entry]) -> bool {
        let is_long = |entry: &Entry| matches!(entry, Entry::Called { text, .. } if text.len() > SHORT_RESULT_BYTES);
        let was_short = std::mem::replace(&mut self.is_short, true);
        !was_short && (!self.past.is_empty() || entries.iter().any(is_long))
    }

    /// The smallest request of the seat. A provider that refuses it refuses every delivery.
    pub(super) fn probe(&self) -> [Value; 2] {
        [message("system", self.instructions.clone()), message("user", "Reply with OK.".to_owned())]
    }

    /// The messages for the provider of this name.
    pub(super) fn messages(&self, entries: &[Entry], provider: &str) -> Vec<Value> {
        let mut messages = vec![message("system", self.instructions.clone())];
        for past in self.past.iter().filter(|_| !self.is_short) {
            let replied = if past.replied.trim().is_empty() { NO_REPLY } else { &past.replied };
            messages.extend([message("user", past.asked.clone()), message("assistant", replied.to_owned())]);
        }
        messages.push(message("user", ask(self.deliveries, usize::MAX)));
        let most = if self.is_short { SHORT_RESULT_BYTES } else { usize::MAX };
        for (position, round) in journal::rounds(entries) {
            messages.push(round.answer.message(round.provider == provider));
            for (call, entry) in round.answer.calls.iter().zip(&entries[position + 1..]) {
                if let Entry::Called { text, .. } = entry {
                    messages.push(call.result(&cut(text, most)));
                }
            }
        }
        messages
    }
}

fn message(role: &str, content: String) -> Value {
    let mut message = json!({"role": role});
    message["content"] = content.into();
    message
}

/// What the agent is, and what it is to do.
pub(super) fn instructions(company: &Company, handle: &str, role: &Role) -> String {
    let title = role.title.as_deref().unwrap_or(handle);
    let about = format!("You are {title} of {}. Your handle is {handle}.", company.name);
    company.instructions(handle).fold(about, |all, more| all + "\n\n" + more)
}

/// The deliveries as one message, with at most `bytes` of each text.
pub(super) fn ask(deliveries: &[Delivery], bytes: usize) -> String {
    let mut parts = Vec::new();
    for Delivery { from, text, at, .. } in deliveries {
        let gap = if parts.is_empty() { "" } else { "\n\n" };
        parts.extend([format!("{gap}From {from}, {at:.0}:\n").into(), cut(text, bytes)]);
    }
    parts.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_of_a_template_come_before_those_of_the_seat() {
        let (desk, ada) =
            (json!({"instructions": "Be kind."}), json!({"template": "desk", "instructions": "Be brief."}));
        let company =
            Company::read(&json!({"name": "Acme", "templates": {"desk": desk}, "roles": {"ada": ada}})).unwrap();
        assert!(instructions(&company, "ada", &company.roles["ada"]).ends_with("is ada.\n\nBe kind.\n\nBe brief."));
    }
}
