//! The messages of a request: the instructions, the history, the deliveries, and the turn's journal. Tests: `turn/tests`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use coordproto::record::status::cut;
use coordproto::window::Zone;
use crewlet_state::mail::notes::{self, quoted};
use nodeproto::company::{Company, Role};
use nodeproto::record::delivery::Delivery;
use nodeproto::record::history::{Exchange, PastCall, without_middle};
use nodeproto::record::journal::{self, Entry};
use nodeproto::record::outcome::CallResult;
use nodeproto::record::work::OpenWork;
use serde_json::{Value, json};

/// What is left of a result that makes room, and of an old one that makes room again.
const SHORT_RESULT_BYTES: usize = 2 << 10;
const LEAST_RESULT_BYTES: usize = 100;

/// Stands for an empty reply in the history. Some providers refuse an assistant message without content.
const NO_REPLY: &str = "(no reply)";

/// What a turn sends to its provider.
pub(super) struct Prompt<'a> {
    instructions: String,
    history: Vec<PastTexts<'a>>,
    deliveries: &'a [Delivery],
    /// What an answer belongs to.
    work: Option<&'a OpenWork>,
    zone: &'a Zone,
    /// The length of each shortened result, by its position in the journal.
    lengths: BTreeMap<usize, usize>,
    /// Whether [`Prompt::shorten`] has removed anything.
    pub(super) is_shortened: bool,
}

/// The two messages of an earlier exchange.
struct PastTexts<'a> {
    asked: Cow<'a, str>,
    replied: Cow<'a, str>,
}

/// One step that makes a request shorter.
enum PromptCut {
    /// The results at these positions get this length.
    Results(Vec<usize>, usize),
    /// This many of the oldest exchanges leave.
    Exchanges(usize),
    /// The texts of the only exchange get this length.
    LastExchange(usize),
    Work,
}

impl<'a> Prompt<'a> {
    pub(super) fn new(
        instructions: String,
        exchanges: &'a [Exchange],
        calls: &[PastCall],
        deliveries: &'a [Delivery],
        work: Option<&'a OpenWork>,
        zone: &'a Zone,
    ) -> Prompt<'a> {
        let texts = |(position, past): (usize, &'a Exchange)| {
            let calls = calls.iter().filter(|call| call.exchange == position);
            let asked = calls.fold(Cow::from(&past.asked), |all, call| all + Cow::from(described(call)));
            let replied = if past.replied.trim().is_empty() { NO_REPLY } else { &past.replied };
            PastTexts { asked, replied: Cow::from(replied) }
        };
        let history = exchanges.iter().enumerate().map(texts).collect();
        Prompt { instructions, history, deliveries, work, zone, lengths: BTreeMap::new(), is_shortened: false }
    }

    /// Shortens it after a refusal, which its length or its history may have caused. Returns `false` if that removes nothing.
    pub(super) fn shorten(&mut self, entries: &[Entry]) -> bool {
        match self.next_cut(entries) {
            Some(PromptCut::Results(positions, bytes)) => {
                self.lengths.extend(positions.into_iter().map(|at| (at, bytes)))
            }
            Some(PromptCut::Exchanges(count)) => {
                self.history.drain(..count);
            }
            Some(PromptCut::LastExchange(bytes)) => {
                let PastTexts { asked, replied } = &mut self.history[0];
                for text in [asked, replied] {
                    *text = without_middle(text, bytes).into_owned().into();
                }
            }
            Some(PromptCut::Work) => self.work = None,
            None => return false,
        }
        self.is_shortened = true;
        true
    }

    pub(super) fn can_shorten(&self, entries: &[Entry]) -> bool {
        self.next_cut(entries).is_some()
    }

    /// Old results go first, and the newest last. Each step takes half, so that few requests find what fits.
    fn next_cut(&self, entries: &[Entry]) -> Option<PromptCut> {
        let length = |(at, entry): (usize, &Entry)| match entry {
            Entry::Called { text, .. } => Some((at, self.result_bytes_max(at).min(text.len()))),
            _ => None,
        };
        let mut old: Vec<_> = entries.iter().enumerate().filter_map(length).collect();
        let newest = old.pop().filter(|(_, bytes)| *bytes > SHORT_RESULT_BYTES);
        let older_half = |bytes_max: usize| {
            let mut long: Vec<_> = old.iter().filter(|(_, bytes)| *bytes > bytes_max).map(|(at, _)| *at).collect();
            long.truncate(long.len().div_ceil(2));
            (!long.is_empty()).then_some(PromptCut::Results(long, bytes_max))
        };
        older_half(SHORT_RESULT_BYTES)
            .or_else(|| self.history_cut())
            .or_else(|| older_half(LEAST_RESULT_BYTES))
            .or_else(|| newest.map(|(at, bytes)| PromptCut::Results(vec![at], SHORT_RESULT_BYTES.max(bytes / 2))))
            .or_else(|| self.work.map(|_| PromptCut::Work))
    }

    fn history_cut(&self) -> Option<PromptCut> {
        let PastTexts { asked, replied } = self.history.last()?;
        Some(match (self.history.len(), asked.len().max(replied.len())) {
            (1, bytes) if bytes > SHORT_RESULT_BYTES => PromptCut::LastExchange(bytes / 2),
            (count, _) => PromptCut::Exchanges(count.div_ceil(2)),
        })
    }

    fn result_bytes_max(&self, position: usize) -> usize {
        self.lengths.get(&position).copied().unwrap_or(usize::MAX)
    }

    /// The smallest request of the seat. A provider that refuses it refuses every delivery.
    pub(super) fn probe(&self) -> [Value; 2] {
        [message("system", self.instructions.clone()), message("user", "Reply with OK.".to_owned())]
    }

    /// The deliveries. An answer follows its question, and the earlier messages of its work that the history lacks.
    fn newest(&self) -> String {
        let (Some(work), [answer]) = (self.work, self.deliveries) else {
            return ask(self.deliveries, self.zone, whole_text);
        };
        let with_context = |earlier: &str, delivery: &Delivery| {
            let question =
                work.question(delivery).map(|question| quoted("Your question", question)).unwrap_or_default();
            let text = format!("{earlier}{question}{}", whole_text(delivery));
            ask(std::slice::from_ref(delivery), self.zone, |_| Cow::from(text.clone()))
        };
        let is_known = |delivery: &Delivery| {
            let text = ask(std::slice::from_ref(delivery), self.zone, whole_text);
            self.history.iter().any(|past| past.asked.contains(&text))
        };
        let lacked = work.heard.iter().filter(|heard| heard.id != answer.id && !is_known(heard));
        let earlier = String::from_iter(lacked.map(|heard| quoted("Earlier in this task", &with_context("", heard))));
        with_context(&earlier, answer)
    }

    /// The messages for the provider of this name.
    pub(super) fn messages(&self, entries: &[Entry], provider: &str) -> Vec<Value> {
        let mut messages = vec![message("system", self.instructions.clone())];
        for PastTexts { asked, replied } in &self.history {
            messages.extend([message("user", asked.to_string()), message("assistant", replied.to_string())]);
        }
        messages.push(message("user", self.newest()));
        for (position, round) in journal::rounds(entries) {
            messages.push(round.answer.message(round.provider == provider));
            for (call, (at, entry)) in round.answer.calls.iter().zip(entries.iter().enumerate().skip(position + 1)) {
                if let Entry::Called { text, .. } = entry {
                    messages.push(call.result(&cut(text, self.result_bytes_max(at))));
                }
            }
        }
        messages
    }
}

/// An earlier call, as a note in the user's message. A model imitates a note in its own reply, instead of calling the tool.
///
/// Some providers refuse `tool_calls` in a request without tools, or without the signatures of the model that made them.
fn described(call: &PastCall) -> String {
    let title = if call.result == CallResult::Error { "The tool's error" } else { "The tool's result" };
    let called = quoted(&format!("Before your reply you called {} with", call.tool.escape_debug()), &call.arguments);
    format!("\n\n{called}{}", quoted(title, &call.text).trim_end())
}

fn whole_text(delivery: &Delivery) -> Cow<'_, str> {
    notes::of_sender(delivery, Cow::from(&delivery.text))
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

/// The deliveries as one message, each with the text that `text_of` gives it.
pub(super) fn ask(deliveries: &[Delivery], zone: &Zone, text_of: impl Fn(&Delivery) -> Cow<'_, str>) -> String {
    let mut parts = Vec::new();
    for delivery @ Delivery { from, at, .. } in deliveries {
        let gap = if parts.is_empty() { "" } else { "\n\n" };
        parts.extend([format!("{gap}From {from}, {}:\n", zone.show(*at)).into(), text_of(delivery)]);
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
