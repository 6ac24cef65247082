//! What the refusals of a seat have shown over several attempts: a message that fails alone, or a limit of tools.
//!
//! Uses [`super::client`]. Tests: `turn/tests/owners.rs`.

use std::collections::HashMap;
use std::time::Duration;

use coordproto::chat::Owner;
use coordproto::record::conversation::ConversationKey;
use engine::env::Instant;
use parking_lot::Mutex;

use super::client::{NoAnswer, Test};

/// After this many attempts without a test, the next one has a test. An outage then gets few further requests.
const UNTESTED_MAX: u32 = 2;

/// How many tests must blame a request whose failure could also pass with time.
const TESTS_MIN: u32 = 3;

/// For this long, a conversation gets no second patience. Its sender could otherwise hold the seat with each repetition.
const PROVED_FOR: Duration = Duration::from_secs(3600);

/// By seat, the failures since the provider's last answer.
#[derive(Default)]
pub(super) struct Refusals {
    by_seat: Mutex<HashMap<String, Failing>>,
    /// The conversations that have used up a patience lately, and when.
    proved: Mutex<HashMap<ConversationKey, Instant>>,
}

#[derive(Default)]
struct Failing {
    delivery: String,
    untested: u32,
    /// When the patience with the request ends, and how many tests have blamed it. Every other failure halves that number.
    blamed: Option<(Instant, u32)>,
}

impl Refusals {
    /// Whether any failure of this delivery gets a test now.
    pub(super) fn is_due(&self, seat: &str, delivery: &str) -> bool {
        let is_due = |it: &Failing| it.delivery == delivery && (it.untested >= UNTESTED_MAX || it.blamed.is_some());
        self.by_seat.lock().get(seat).is_some_and(is_due)
    }

    /// Notes a failure. Returns its status once the request is proved to be the cause.
    pub(super) fn add(
        &self,
        seat: &str,
        conversation: Option<&ConversationKey>,
        delivery: &str,
        test: Test,
        now: Instant,
    ) -> Option<u16> {
        let mut seats = self.by_seat.lock();
        let failing = seats.entry(seat.to_owned()).or_default();
        if failing.delivery != delivery {
            *failing = Failing { delivery: delivery.to_owned(), ..Failing::default() };
        }
        match test {
            Test::None | Test::AllFail => {
                failing.untested = if test == Test::None { failing.untested.saturating_add(1) } else { 0 };
                failing.blamed =
                    failing.blamed.map(|(until, tests)| (until, tests / 2)).filter(|(_, tests)| *tests > 0);
            }
            Test::FailsAlone { status, patience: None } => return Some(status),
            Test::FailsAlone { status, patience: Some(patience) } => {
                let (until, tests) = failing.blamed.get_or_insert((now + patience, 0));
                *tests += 1;
                let mut proved = self.proved.lock();
                proved.retain(|_, at| now.since(*at) < PROVED_FOR);
                if *tests >= TESTS_MIN && (now >= *until || conversation.is_some_and(|key| proved.contains_key(key))) {
                    proved.extend(conversation.map(|key| (key.clone(), now)));
                    seats.remove(seat);
                    return Some(status);
                }
            }
        }
        None
    }

    /// The provider has answered a request of the seat.
    pub(super) fn clear(&self, seat: &str) {
        self.by_seat.lock().remove(seat);
    }
}

/// Whether a request with fewer tools is worth a try. Providers name that limit in many ways, and some gateways with status 500.
pub(super) fn may_be_tool_limit(none: &NoAnswer) -> bool {
    let is_refusal = matches!(none.owner, Owner::Request | Owner::Configuration);
    none.tokens == 0 && (is_refusal || (none.owner == Owner::Outage && none.why.contains("tools")))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn conversation_gets_its_patience_once_in_an_hour() {
        let (refusals, mut now, minute) =
            (Refusals::default(), engine::env::Env::seeded(1).now(), Duration::from_secs(60));
        let test = Test::FailsAlone { status: 500, patience: Some(minute * 10) };
        let attempts = [("a", 0), ("a", 0), ("b", 0), ("a", 60)].map(|(key, later)| {
            now = now + minute * later;
            (1..20).find(|_| {
                now = now + minute;
                refusals.add("ada", Some(&key.parse().unwrap()), "m", test, now).is_some()
            })
        });
        assert_eq!(attempts, [11, 3, 11, 11].map(Some));
    }
}
