//! What the refusals of a seat have shown over several attempts: a message that fails alone, or a limit of tools.
//!
//! Uses [`super::client`]. Tests: `turn/tests/owners.rs`.

use std::collections::HashMap;
use std::time::Duration;

use engine::backoff::Backoff;
use engine::env::Instant;
use nodeproto::chat::Owner;
use parking_lot::Mutex;

use super::client::NoAnswer;

/// How long a message must fail alone if its failure could pass. The provider's own wait extends that up to an hour.
pub(super) const PATIENCE: Duration = Duration::from_secs(600);
const PATIENCE_MAX: Duration = Duration::from_secs(3600);

/// After this many failures, a probe shows whether the message fails alone.
const FAILURES_BEFORE_PROBE: u32 = 3;

/// A message without an attempt for this long has left the node.
const SUSPICION_AGE_MAX: Duration = Duration::from_secs(25 * 3600);

/// The messages whose requests have failed since their last answer.
#[derive(Default)]
pub(super) struct RefusedMessages(Mutex<HashMap<MessageKey, SuspectedMessage>>);

#[derive(PartialEq, Eq, Hash)]
pub(super) struct MessageKey {
    pub(super) seat: String,
    pub(super) id: String,
}

struct SuspectedMessage {
    used_at: Instant,
    suspicion: MessageSuspicion,
}

/// The evidence that a message causes the failures of its requests, and not the provider.
#[derive(Clone, Default)]
pub(super) struct MessageSuspicion {
    /// Without rate limits.
    failures: u32,
    /// Whether the seat's probe has had an answer between them.
    pub(super) fails_alone: bool,
    patient_until: Option<Instant>,
    /// Whether it has failed right after such an answer, once the patience was over.
    has_last_chance: bool,
}

impl MessageSuspicion {
    /// Whether the seat's probe goes first. It may take the tokens that the request needs, so the last chance has none.
    pub(super) fn needs_probe(&self, now: Instant) -> bool {
        let needs_last_proof = self.is_overdue(now) && !self.has_last_chance;
        let needs_first_proof = self.failures >= FAILURES_BEFORE_PROBE && !self.fails_alone;
        needs_last_proof || needs_first_proof
    }

    /// Notes a failure of the message's own request. Returns whether the message is at fault.
    pub(super) fn blames(&mut self, failure: &NoAnswer, is_probed: bool, patience_min: Duration, now: Instant) -> bool {
        // The probe has the same settings. So a rejection that spares it is about the message, even if it names a setting.
        let is_rejection = matches!(failure.status, 400 | 422) && failure.owner == Owner::Configuration;
        let is_blamed = self.has_last_chance || (is_probed && (is_rejection || !failure.may_pass()));
        self.has_last_chance = is_probed && self.is_overdue(now);
        self.fails_alone = self.fails_alone || is_probed;
        if !failure.is_rate_limit {
            self.failures += 1;
        }
        if is_probed || failure.is_rate_limit {
            self.patient_until
                .get_or_insert_with(|| now + failure.wait.unwrap_or_default().clamp(patience_min, PATIENCE_MAX));
        }
        is_blamed
    }

    pub(super) fn reset(&mut self) {
        *self = MessageSuspicion::default();
    }

    /// Drops the evidence but keeps the count, because other requests fail too.
    pub(super) fn excuse(&mut self) {
        *self = MessageSuspicion { failures: self.failures, ..MessageSuspicion::default() };
    }

    /// Whether the seat's next back-off could outlast the patience.
    pub(super) fn is_nearly_overdue(&self, now: Instant) -> bool {
        self.is_overdue(now + Backoff::default().limit(u32::MAX))
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.patient_until.is_some_and(|until| now >= until)
    }
}

impl RefusedMessages {
    pub(super) fn with<T>(
        &self,
        message: MessageKey,
        now: Instant,
        work: impl FnOnce(&mut MessageSuspicion) -> T,
    ) -> T {
        let mut all = self.0.lock();
        // Pruning only before the map would grow keeps its cost for each call constant.
        if all.len() == all.capacity() {
            all.retain(|_, suspected| now.since(suspected.used_at) < SUSPICION_AGE_MAX);
        }
        let suspected = all
            .entry(message)
            .or_insert_with(|| SuspectedMessage { used_at: now, suspicion: MessageSuspicion::default() });
        suspected.used_at = now;
        work(&mut suspected.suspicion)
    }

    pub(super) fn clear(&self, message: &MessageKey) {
        self.0.lock().remove(message);
    }
}

/// Whether a request with fewer tools is worth a try. Providers name that limit in many ways, and some gateways with status 500.
pub(super) fn may_be_tool_limit(failure: &NoAnswer) -> bool {
    let is_refusal = matches!(failure.owner, Owner::Request | Owner::Configuration);
    failure.tokens == 0 && (is_refusal || (failure.owner == Owner::Outage && failure.why.contains("tools")))
}

/// By seat, the epoch in which its provider refused all tools and then accepted fewer. Another epoch may have another provider.
#[derive(Default)]
pub(super) struct ToolLimits(Mutex<HashMap<String, u64>>);

impl ToolLimits {
    /// Notes the `refusal` of all tools, unless it was about the request's length: the next one may be shorter.
    pub(super) fn add(&self, seat: &str, epoch: u64, refusal: &NoAnswer) {
        if !["context", "tokens"].iter().any(|word| refusal.why.contains(word)) {
            self.0.lock().insert(seat.to_owned(), epoch);
        }
    }

    pub(super) fn has(&self, seat: &str, epoch: u64) -> bool {
        self.0.lock().get(seat) == Some(&epoch)
    }
}
