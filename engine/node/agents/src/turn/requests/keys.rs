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
use crate::turn::{AttemptStop, ensure_held};

/// The longest wait during which an attempt keeps its turn permit.
pub(super) const SHORT_WAIT_MAX: Duration = Duration::from_secs(10);

/// How often a request looks for the result of a probe. It also spreads the requests that wait for one limit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One in this many failed probes is followed by the seat's probe, in case only the cheap one fails.
const SEAT_PROBE_PERIOD: u32 = 8;

/// How many keys may refuse one request.
const KEYS_MAX: usize = 3;

/// How long the fault of an overrun lasts. A later short answer does not show that the provider keeps the limit.
const OVERRUN_FAULT_DURATION: Duration = Duration::from_secs(3600);

type KeyAnswer = Result<Answer, NoAnswer>;

pub(super) struct ModelRequest<'a> {
    pub(super) body: Bytes,
    pub(super) entries: &'a [Entry],
    pub(super) tools: &'a Toolbox,
    pub(super) is_last: bool,
    /// The status that a longer form of this request has caused.
    pub(super) proved_status: Option<u16>,
    /// Whether the seat's probe goes first: its instructions and tools, without any message.
    pub(super) needs_probe: bool,
    /// Whether that probe has had an answer. A failure after it points to the message.
    pub(super) is_probed: bool,
}

/// Why a key gave no answer.
pub(super) enum KeyFailure {
    /// The key's breaker is open.
    Open(NoAnswer),
    /// The seat's probe failed, so no message is at fault.
    Probe(NoAnswer),
    /// A stated wait holds the request, or a rate limit that its size does not explain.
    Limited(NoAnswer),
    /// The request itself failed.
    Request {
        failure: NoAnswer,
        /// Whether its size may have caused a rate limit.
        is_oversized: bool,
    },
    /// The budget or the loss of the seat stops the attempt.
    Stop(AttemptStop),
}

impl KeyFailure {
    /// Of the failures of several keys, the heaviest counts. A key with which the request may still work outweighs the
    /// others.
    fn weight(&self) -> u8 {
        match self {
            KeyFailure::Request { failure, .. } if failure.may_pass() => 4,
            KeyFailure::Limited(_) => 3,
            KeyFailure::Request { .. } => 2,
            KeyFailure::Probe(_) => 1,
            KeyFailure::Open(_) | KeyFailure::Stop(_) => 0,
        }
    }
}

impl AttemptRequests<'_> {
    /// Tries the keys that do not cool down, the most promising one first.
    pub(super) async fn ask(&mut self, request: &mut ModelRequest<'_>) -> Result<Answer, KeyFailure> {
        let cooling = &self.shared.providers.cooling;
        let all_keys = &self.provider.keys;
        let now = self.shared.options.env.now();
        let mut keys = Vec::from_iter(all_keys.iter().filter(|key| !cooling.has(&key.credential)));
        let mut key_failures = Vec::new();
        keys.sort_by_cached_key(|key| self.breaker(key, |breaker| breaker.rank(request.body.len(), now)));
        for (index, key) in keys.iter().enumerate() {
            let is_last_key = index + 1 == keys.len();
            match self.ask_with(key, request, is_last_key).await {
                // Another key is worth a try only if nothing was billed, and only after a rate limit or a probe.
                Err(KeyFailure::Request { failure, is_oversized })
                    if failure.tokens > 0 || !(request.needs_probe || failure.is_rate_limit) =>
                {
                    return Err(KeyFailure::Request { failure, is_oversized });
                }
                ended @ (Ok(_) | Err(KeyFailure::Stop(_))) => return ended,
                Err(key_failure) => key_failures.push(key_failure),
            }
            let refusals = key_failures.iter().filter(|key_failure| !matches!(key_failure, KeyFailure::Open(_)));
            if refusals.count() == KEYS_MAX {
                break;
            }
        }
        // The probes of this request may have cooled the last key.
        if let Some(heaviest) = key_failures.into_iter().max_by_key(KeyFailure::weight)
            && all_keys.iter().any(|key| !cooling.has(&key.credential))
        {
            return Err(heaviest);
        }
        let cause = all_keys.iter().rev().find_map(|key| self.breaker(key, |breaker| breaker.cause()));
        let cause = cause.as_deref().unwrap_or("another node reported it, in the log event credential_cools");
        Err(KeyFailure::Open(NoAnswer::new(Owner::Key, format!("all API keys are in cooldown: {cause}"), 0)))
    }

    /// Sends the request with one key, and waits out short rate limits.
    ///
    /// A refusal that would end the message is repeated after the seat's probe, because an outage may have ended meanwhile.
    async fn ask_with(
        &mut self,
        key: &ProviderKey,
        request: &mut ModelRequest<'_>,
        is_last_key: bool,
    ) -> Result<Answer, KeyFailure> {
        let mut waits = 0;
        loop {
            self.pass_breaker(key, request, request.body.len()).await?;
            let is_probe = request.needs_probe && !request.is_probed;
            let body = if is_probe { self.seat_probe(request) } else { request.body.clone() };
            let failure = match self.send(key, &body, is_probe, None).await.map_err(KeyFailure::Stop)? {
                Ok(_) if is_probe => {
                    request.is_probed = true;
                    waits = 0;
                    continue;
                }
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let bytes = body.len();
            let now = self.shared.options.env.now();
            if failure.tokens > 0 && failure.owner != Owner::Request {
                // The provider may bill this outage. With all breakers open, it counts only once against the message.
                for key in &self.provider.keys {
                    self.breaker(key, |breaker| breaker.trip(&failure, now));
                }
            }
            let doubts_key = self.breaker(key, |breaker| {
                let message_sent_at = if is_probe { None } else { Some(self.message_sent_at()) };
                breaker.failed(&failure, bytes, message_sent_at, now)
            });
            self.shared.providers.share_limit(self.provider, key).await;
            if doubts_key {
                // The breaker is open now, so this sends the probe that decides about the key.
                self.pass_breaker(key, request, 0).await?;
            }

            let is_limited = failure.is_rate_limit && failure.tokens == 0;
            let is_short_limit = is_limited && failure.wait <= Some(SHORT_WAIT_MAX);
            let has_remedy =
                request.tools.can_shorten() || (failure.is_too_long && self.prompt.can_shorten(request.entries));
            // No probe would change what follows these failures.
            let is_settled = failure.tokens > 0
                || request.proved_status == Some(failure.status)
                || (failure.owner == Owner::Request && has_remedy);
            // While all nodes hold their requests for this one, one that had already left can still take its tokens.
            let is_crowded = self.breaker(key, |breaker| breaker.is_crowded(bytes, now));
            let waits_max = if is_crowded { 2 } else { 1 };
            let is_oversized = failure.is_rate_limit && self.breaker(key, |breaker| breaker.is_oversized(bytes));
            // The longer form of this request has had all the waits.
            let is_hopeless = is_oversized && request.proved_status == Some(failure.status);
            // The smaller request may be that of the same message, before others joined it. Its turn alone will show that.
            let is_excused = is_limited
                && !self.is_separable(request)
                && self.breaker(key, |breaker| breaker.limits_smaller_than(bytes, now));
            if is_short_limit && !is_hopeless && (is_last_key || request.needs_probe) && waits < waits_max {
                waits += 1;
            } else if is_probe {
                return Err(if failure.tokens > 0 { KeyFailure::Open(failure) } else { KeyFailure::Probe(failure) });
            } else if is_excused {
                self.with_suspicion(MessageSuspicion::excuse);
                return Err(KeyFailure::Limited(failure));
            } else if is_limited && self.breaker(key, |breaker| bytes <= breaker.largest) {
                // The key has served a request of this size, so the message is not at fault.
                return Err(KeyFailure::Limited(failure));
            } else if is_settled || request.is_probed || failure.may_pass() {
                return Err(KeyFailure::Request { failure, is_oversized });
            } else {
                request.needs_probe = true;
            }
        }
    }

    /// Waits briefly until the breaker lets a request of this size pass.
    async fn pass_breaker(
        &mut self,
        key: &ProviderKey,
        request: &ModelRequest<'_>,
        bytes: usize,
    ) -> Result<(), KeyFailure> {
        let env = &self.shared.options.env;
        let mut time_left = SHORT_WAIT_MAX;
        loop {
            let (wait, key_failure) =
                match self.breaker(key, |breaker| breaker.admit(bytes, self.message_sent_at(), env.now())) {
                    BreakerDecision::Closed => return Ok(()),
                    BreakerDecision::Open(failure) => return Err(KeyFailure::Open(failure)),
                    BreakerDecision::Undecided(failure) => (POLL_INTERVAL, KeyFailure::Open(failure)),
                    BreakerDecision::Limited(wait, failure) => {
                        (wait, KeyFailure::Limited(NoAnswer { wait: Some(wait), ..failure }))
                    }
                    BreakerDecision::Probe { guard: _guard, failed_probes } => {
                        self.probe(key, request, failed_probes).await?;
                        continue;
                    }
                };
            time_left = time_left.checked_sub(wait).ok_or(key_failure)?;
            env.sleep(wait + env.jitter(wait.min(POLL_INTERVAL))).await;
        }
    }

    /// Closes the breaker, or keeps it open. The seat's probe follows if the provider may only dislike the cheap one.
    async fn probe(
        &mut self,
        key: &ProviderKey,
        request: &ModelRequest<'_>,
        failed_probes: u32,
    ) -> Result<(), KeyFailure> {
        let is_refusal = |failure: &NoAnswer| matches!(failure.owner, Owner::Request | Owner::Configuration);
        let cheap = self.provider.probe(self.seat.handle());
        let mut sent = self.send(key, &cheap, true, Some(PROBE_TOKENS_MAX)).await.map_err(KeyFailure::Stop)?;
        let is_seat_probe_due = failed_probes % SEAT_PROBE_PERIOD == SEAT_PROBE_PERIOD - 1;
        if let Err(failure) = &sent
            && (is_refusal(failure) || (is_seat_probe_due && failure.tokens == 0 && failure.wait.is_none()))
        {
            sent = self.send(key, &self.seat_probe(request), true, None).await.map_err(KeyFailure::Stop)?;
        }
        let Err(failure) = sent else { return Ok(()) };
        if is_refusal(&failure) {
            // The provider is back, and another seat may have sound settings.
            self.breaker(key, |breaker| breaker.served(0));
            return Err(KeyFailure::Probe(failure));
        }
        self.breaker(key, |breaker| breaker.probe_failed(&failure, self.shared.options.env.now()));
        // These two statuses may be about one model, and a cooldown would stop the others too.
        if failure.cools() && !(matches!(failure.status, 403 | 429) && self.has_several_models()) {
            let cooling = &self.shared.providers.cooling;
            cooling
                .report(&key.credential, cooling.now() + failure.wait.unwrap_or(FLOOR).max(FLOOR), &failure.why)
                .await;
        }
        Err(KeyFailure::Open(failure))
    }

    /// Reserves for an answer of `answer_tokens` tokens, and sends once. It charges a probe, and an answer that did not
    /// arrive.
    async fn send(
        &mut self,
        key: &ProviderKey,
        body: &Bytes,
        is_probe: bool,
        answer_tokens: Option<u64>,
    ) -> Result<KeyAnswer, AttemptStop> {
        let AttemptRequests { shared, budget, provider, .. } = *self;
        let reserved = Box::pin(budget.reserve(body.len(), answer_tokens)).await?;
        ensure_held(self.seat)?;
        // The node may lose the seat while it waits.
        let mut unanswered = PossiblyBilled { budget, tokens: reserved.unwrap_or_else(|| estimate(body.len())) };
        let answer = match shared.providers.request_answer(provider, key, body, reserved).await {
            Ok(answer) => answer,
            Err(failure) => {
                if !is_probe || failure.owner != Owner::Key {
                    let guess = match failure.owner {
                        Owner::Key => "key",
                        Owner::Request => "request",
                        Owner::Configuration => "configuration",
                        _ => "outage",
                    };
                    PROVIDER_FAULTS.add(&[guess], 1);
                }
                unanswered.tokens = if failure.tokens > 0 { failure.tokens.max(reserved.unwrap_or(0)) } else { 0 };
                self.spent.tokens += unanswered.tokens;
                self.spent.estimated += unanswered.tokens;
                return Ok(Err(failure));
            }
        };
        unanswered.disarm();
        self.spent.tokens += answer.tokens;
        self.breaker(key, |breaker| breaker.served(body.len()));
        if let Some(reserved) = reserved.filter(|reserved| answer.tokens > *reserved) {
            let detail = format!(
                "a call reserved {reserved} tokens and cost {}, so a ceiling can be passed. Check whether the provider reads \
                     max_tokens or max_completion_tokens",
                answer.tokens
            );
            shared.faults.raise_for(OVERRUN_FAULT_DURATION, Kind::ProviderOverrun, provider.name(), detail);
        }
        if is_probe {
            budget.charge(answer.tokens).await?;
        }
        Ok(Ok(answer))
    }

    /// When the oldest message of the turn was sent.
    fn message_sent_at(&self) -> Timestamp {
        self.deliveries.first().map(|first| first.at).unwrap_or_default()
    }

    fn seat_probe(&self, request: &ModelRequest<'_>) -> Bytes {
        self.provider.request(&self.prompt.probe(), &request.tools.offered, request.is_last)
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
