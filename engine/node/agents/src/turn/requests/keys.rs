//! Sends a request with the first API key whose breaker lets it pass, and sends the probes.
//!
//! `docs/internals/delivery.md` has the reasons. Tests: `turn/tests/breaker.rs` and `turn/tests/owners.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::record::cooldown::FLOOR;
use crewlet_state::observe::metrics::node::PROVIDER_FAULTS;
use jiff::Timestamp;
use nodeproto::chat::{Answer, Owner};
use nodeproto::fault::Kind;
use nodeproto::record::journal::Entry;

use super::AttemptRequests;
use crate::turn::budget::PossiblyBilled;
use crate::turn::client::{BreakerDecision, CircuitBreaker, NoAnswer, PROBE_TOKENS_MAX, ProviderKey, estimate};
use crate::turn::refusals::MessageSuspicion;
use crate::turn::toolbox::Toolbox;
use crate::turn::{AttemptStop, is_held};

/// The longest wait during which an attempt keeps its place.
pub(super) const SHORT_WAIT_MAX: Duration = Duration::from_secs(10);

/// How often a request looks for the result of a probe. It also spreads the requests that wait for one limit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How many keys may refuse one request.
const KEYS_MAX: usize = 3;

/// A later short answer does not show that the provider keeps the limit.
const OVERRUN_SHOWN_FOR: Duration = Duration::from_secs(3600);

type KeyAnswer = Result<Answer, NoAnswer>;

pub(super) struct ModelRequest<'a> {
    pub(super) request: Bytes,
    pub(super) entries: &'a [Entry],
    pub(super) tools: &'a Toolbox,
    pub(super) is_last: bool,
    /// The status that a longer form of this request has caused.
    pub(super) proved: Option<u16>,
    /// Whether the seat's probe goes first, and whether it has had an answer.
    pub(super) needs_probe: bool,
    pub(super) is_probed: bool,
}

/// Why a key gave no answer.
pub(super) enum KeyFailure {
    Open(NoAnswer),
    /// The seat's probe failed, so no message is at fault.
    Probe(NoAnswer),
    /// A stated wait holds the request, or a rate limit that its size does not explain.
    Limited(NoAnswer),
    /// The request failed. With `true`, its size may have caused a rate limit.
    Request(NoAnswer, bool),
    Stop(AttemptStop),
}

impl AttemptRequests<'_> {
    pub(super) async fn ask(&mut self, asked: &mut ModelRequest<'_>) -> Result<Answer, KeyFailure> {
        let cooling = &self.shared.providers.cooling;
        let all = &self.provider.keys;
        let now = self.shared.options.env.now();
        let mut keys = Vec::from_iter(all.iter().filter(|key| !cooling.has(&key.credential)));
        let mut misses = Vec::new();
        keys.sort_by_cached_key(|key| self.breaker(key, |it| it.rank(asked.request.len(), now)));
        for (nth, key) in keys.iter().enumerate() {
            match self.ask_with(key, asked, nth + 1 == keys.len()).await {
                Err(KeyFailure::Request(none, large))
                    if none.tokens > 0 || !(asked.needs_probe || none.is_rate_limit) =>
                {
                    return Err(KeyFailure::Request(none, large));
                }
                ended @ (Ok(_) | Err(KeyFailure::Stop(_))) => return ended,
                Err(missed) => misses.push(missed),
            }
            if misses.iter().filter(|missed| !matches!(missed, KeyFailure::Open(_))).count() == KEYS_MAX {
                break;
            }
        }
        // One key with which the request may still work outweighs the others.
        let missed = misses.into_iter().max_by_key(|missed| match missed {
            KeyFailure::Request(none, _) => 2 + 2 * u8::from(none.may_pass()),
            KeyFailure::Limited(_) => 3,
            other => u8::from(matches!(other, KeyFailure::Probe(_))),
        });
        Err(missed.filter(|_| all.iter().any(|key| !cooling.has(&key.credential))).unwrap_or_else(|| {
            let words = all.iter().rev().find_map(|key| self.breaker(key, |it| it.cause()));
            let words = words.as_deref().unwrap_or("another node reported it, in the log event credential_cools");
            KeyFailure::Open(NoAnswer::new(Owner::Key, format!("all API keys are in cooldown: {words}"), 0))
        }))
    }

    /// A refusal that would end the message is repeated after the seat's probe, because an outage may have ended meanwhile.
    async fn ask_with(
        &mut self,
        key: &ProviderKey,
        asked: &mut ModelRequest<'_>,
        is_last_key: bool,
    ) -> Result<Answer, KeyFailure> {
        let mut waits = 0;
        loop {
            self.pass(key, asked, asked.request.len()).await?;
            let is_probe = asked.needs_probe && !asked.is_probed;
            let request = if is_probe { self.seats_probe(asked) } else { asked.request.clone() };
            let none = match self.send(key, &request, is_probe, None).await.map_err(KeyFailure::Stop)? {
                Ok(_) if is_probe => {
                    asked.is_probed = true;
                    waits = 0;
                    continue;
                }
                Ok(answer) => return Ok(answer),
                Err(none) => none,
            };
            let bytes = request.len();
            let now = self.shared.options.env.now();
            if none.tokens > 0 && none.owner != Owner::Request {
                self.provider.keys.iter().for_each(|key| self.breaker(key, |it| it.trip(&none, now)));
            }
            let doubts_key = self.breaker(key, |it| it.failed(&none, bytes, (!is_probe).then(|| self.sent()), now));
            self.shared.providers.share_limit(self.provider, key).await;
            if doubts_key {
                self.pass(key, asked, 0).await?;
            }
            let is_short = none.is_rate_limit && none.tokens == 0 && none.wait <= Some(SHORT_WAIT_MAX);
            let has_remedy = asked.tools.can_shorten() || none.is_too_long && self.prompt.can_shorten(asked.entries);
            let is_settled =
                none.tokens > 0 || asked.proved == Some(none.status) || none.owner == Owner::Request && has_remedy;
            let is_limited = none.is_rate_limit && none.tokens == 0;
            // While all nodes hold their requests for this one, one that had already left can still take its tokens.
            let is_crowded = self.breaker(key, |it| it.is_crowded(bytes, now));
            let waits_max = if is_crowded { 2 } else { 1 };
            let is_oversized = none.is_rate_limit && self.breaker(key, |it| it.is_oversized(bytes));
            // The longer form of this request has had all the waits.
            let is_hopeless = is_oversized && asked.proved == Some(none.status);
            // The smaller request may be that of the same message, before others joined it. Its turn alone will show that.
            let is_excused =
                is_limited && !self.is_separable(asked) && self.breaker(key, |it| it.limits_smaller_than(bytes, now));
            if is_short && !is_hopeless && (is_last_key || asked.needs_probe) && waits < waits_max {
                waits += 1;
            } else if is_probe {
                return Err(if none.tokens > 0 { KeyFailure::Open(none) } else { KeyFailure::Probe(none) });
            } else if is_excused {
                self.suspicion(MessageSuspicion::excuse);
                return Err(KeyFailure::Limited(none));
            } else if is_limited && self.breaker(key, |it| bytes <= it.largest) {
                return Err(KeyFailure::Limited(none));
            } else if is_settled || asked.is_probed || none.may_pass() {
                return Err(KeyFailure::Request(none, is_oversized));
            } else {
                asked.needs_probe = true;
            }
        }
    }

    /// Waits briefly until the breaker lets a request of this size pass.
    async fn pass(&mut self, key: &ProviderKey, asked: &ModelRequest<'_>, bytes: usize) -> Result<(), KeyFailure> {
        let env = &self.shared.options.env;
        let mut left = SHORT_WAIT_MAX;
        loop {
            let (wait, missed) = match self.breaker(key, |it| it.admit(bytes, self.sent(), env.now())) {
                BreakerDecision::Closed => return Ok(()),
                BreakerDecision::Open(none) => return Err(KeyFailure::Open(none)),
                BreakerDecision::Undecided(none) => (POLL_INTERVAL, KeyFailure::Open(none)),
                BreakerDecision::Limited(wait, none) => {
                    (wait, KeyFailure::Limited(NoAnswer { wait: Some(wait), ..none }))
                }
                BreakerDecision::Probe(_guard, failed) => {
                    self.probe(key, asked, failed).await?;
                    continue;
                }
            };
            left = left.checked_sub(wait).ok_or(missed)?;
            env.sleep(wait + env.jitter(wait.min(POLL_INTERVAL))).await;
        }
    }

    /// Closes the breaker, or keeps it open. The seat's probe follows if the provider may only dislike the cheap one.
    async fn probe(&mut self, key: &ProviderKey, asked: &ModelRequest<'_>, failed: u32) -> Result<(), KeyFailure> {
        let is_refusal = |none: &NoAnswer| matches!(none.owner, Owner::Request | Owner::Configuration);
        let cheap = self.provider.probe(self.seat.handle());
        let mut sent = self.send(key, &cheap, true, Some(PROBE_TOKENS_MAX)).await.map_err(KeyFailure::Stop)?;
        if matches!(&sent, Err(none) if is_refusal(none) || failed % 8 == 7 && none.tokens == 0 && none.wait.is_none())
        {
            sent = self.send(key, &self.seats_probe(asked), true, None).await.map_err(KeyFailure::Stop)?;
        }
        let Err(none) = sent else { return Ok(()) };
        if is_refusal(&none) {
            // The provider is back, and another seat may have sound settings.
            self.breaker(key, |it| it.served(0));
            return Err(KeyFailure::Probe(none));
        }
        self.breaker(key, |it| it.probe_failed(&none, self.shared.options.env.now()));
        // These two statuses may be about one model, and a cooldown would stop the others too.
        if none.cools() && !(matches!(none.status, 403 | 429) && self.has_several_models()) {
            let cooling = &self.shared.providers.cooling;
            cooling.report(&key.credential, cooling.now() + none.wait.unwrap_or(FLOOR).max(FLOOR), &none.why).await;
        }
        Err(KeyFailure::Open(none))
    }

    /// Reserves for an answer of `most` tokens, and sends once. It charges a probe, and an answer that did not come.
    async fn send(
        &mut self,
        key: &ProviderKey,
        request: &Bytes,
        is_probe: bool,
        most: Option<u64>,
    ) -> Result<KeyAnswer, AttemptStop> {
        let AttemptRequests { shared, budget, provider, .. } = *self;
        let reserved = Box::pin(budget.reserve(request.len(), most)).await?;
        is_held(self.seat)?;
        // The node may lose the seat while it waits.
        let mut unanswered = PossiblyBilled { budget, tokens: reserved.unwrap_or_else(|| estimate(request.len())) };
        let answer = match shared.providers.once(provider, key, request, reserved).await {
            Ok(answer) => answer,
            Err(none) => {
                if !is_probe || none.owner != Owner::Key {
                    let guess = match none.owner {
                        Owner::Key => "key",
                        Owner::Request => "request",
                        Owner::Configuration => "configuration",
                        _ => "outage",
                    };
                    PROVIDER_FAULTS.add(&[guess], 1);
                }
                unanswered.tokens = if none.tokens > 0 { none.tokens.max(reserved.unwrap_or(0)) } else { 0 };
                self.spent.tokens += unanswered.tokens;
                self.spent.estimated += unanswered.tokens;
                return Ok(Err(none));
            }
        };
        unanswered.disarm();
        self.spent.tokens += answer.tokens;
        self.breaker(key, |it| it.served(request.len()));
        if let Some(reserved) = reserved.filter(|reserved| answer.tokens > *reserved) {
            let detail = format!(
                "a call reserved {reserved} tokens and cost {}, so a ceiling can be passed. Check whether the provider reads \
                     max_tokens or max_completion_tokens",
                answer.tokens
            );
            shared.faults.raise_for(OVERRUN_SHOWN_FOR, Kind::ProviderOverrun, provider.name(), detail);
        }
        if is_probe {
            budget.charge(answer.tokens).await?;
        }
        Ok(Ok(answer))
    }

    /// When the oldest message of the turn was sent.
    fn sent(&self) -> Timestamp {
        self.deliveries.first().map(|first| first.at).unwrap_or_default()
    }

    fn seats_probe(&self, asked: &ModelRequest<'_>) -> Bytes {
        self.provider.request(&self.prompt.probe(), &asked.tools.offered, asked.is_last)
    }

    fn has_several_models(&self) -> bool {
        let company = self.budget.company;
        let mut own_models = company.roles.values().filter(|role| role.body.contains_key("model"));
        own_models.any(|role| company.provider(role).is_some_and(|(name, _)| name == self.provider.name()))
    }

    fn breaker<T>(&self, key: &ProviderKey, work: impl FnOnce(&mut CircuitBreaker) -> T) -> T {
        self.shared.providers.breaker(self.provider, key, work)
    }
}
