//! Sends a request with the first API key that works, and tests whose fault a failure is.
//!
//! The tests are a short request with the same key, the same request again, and other keys. Decision 32 has the reasons.
//! Tests: `turn/tests/owners.rs` and `turn/tests/providers.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::chat::{Answer, Failure, Owner};
use coordproto::record::cooldown::FLOOR;
use futures_util::future::BoxFuture;

use super::limits::Next;
use super::{Client, Key, NoAnswer, Provider, Refused};
use crate::observe::metrics::node::PROVIDER_FAULTS;

/// How often one request tries one key: once, and once more after a short wait.
const TRIES_MAX: u8 = 2;

/// With how many keys one request is tested. Those that cool down do not count.
const KEYS_MAX: usize = 3;

/// The longest wait of a request for a key that is rate-limited.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Spreads the requests that wait for the same key.
const SPREAD: Duration = Duration::from_millis(50);

/// How long a request must fail alone if its failure could pass with time. A limit of tokens passes within a minute.
const PATIENCE: Duration = Duration::from_secs(600);
const PATIENCE_WITH_SIZE: Duration = Duration::from_secs(60);

/// The provider's own wait extends that time up to this one.
const PATIENCE_MAX: Duration = Duration::from_secs(3600);

/// What the caller of a request gives to its tests.
pub(crate) struct Inquiry<'a> {
    /// The seat's smallest request.
    pub(crate) short: &'a (dyn Fn() -> Bytes + Sync),
    /// Whether the caller can change a request that seems to be at fault. That is tried first.
    pub(crate) has_remedy: &'a (dyn Fn(&Failure) -> bool + Sync),
    /// Whether a failure that only makes its seat wait is tested too.
    pub(crate) is_due: bool,
    /// The status that a longer form of this request has caused.
    pub(crate) proved: Option<u16>,
    /// Charges the tokens of the short request. Returns whether the budget allows the caller's request again.
    pub(crate) charge: &'a (dyn Fn(u64) -> BoxFuture<'a, bool> + Sync),
}

/// What the tests of a failure have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Test {
    None,
    /// The short request fails too.
    AllFail,
    /// The short request works, and this one fails again. With a `patience`, that is proof only after this time.
    FailsAlone {
        status: u16,
        patience: Option<Duration>,
    },
}

impl Inquiry<'_> {
    /// Whether the first guess needs a test. A cooldown stops the fleet, and a dead letter ends a message.
    fn doubts(&self, failure: &Failure) -> bool {
        match failure.owner {
            Owner::Key => true,
            Owner::Request => !(self.has_remedy)(failure),
            _ => self.is_due,
        }
    }
}

impl Refused {
    /// Whether the same request could work later: the provider is busy, the balance is low, or an operator corrects a setting.
    fn may_pass(&self) -> bool {
        let Failure { owner, is_rate_limit, .. } = self.failure;
        matches!(owner, Owner::Outage | Owner::Configuration)
            || is_rate_limit
            || (self.status == 402 && owner != Owner::Request)
    }

    fn into_none(self, provider: &Provider, owner: Owner, test: Test) -> NoAnswer {
        NoAnswer { test, ..NoAnswer::new(provider, owner, &self.words, 0) }
    }
}

impl Client {
    /// Sends a request until a key serves it, or the tests have a result. At most one short request gets an answer.
    pub(in crate::turn) async fn ask(
        &self,
        provider: &Provider,
        request: &Bytes,
        inquiry: Inquiry<'_>,
    ) -> Result<Answer, NoAnswer> {
        let (mut tries, mut last_words) = (vec![0; provider.keys.len()], String::new());
        let (mut result, mut tested) = (None::<NoAnswer>, 0);
        while tested < KEYS_MAX
            && let Some(index) = self.next_key(provider, &tries)
        {
            let key = &provider.keys[index];
            tries[index] += 1;
            if !self.until_ready(provider, key).await {
                tries[index] = TRIES_MAX;
                continue;
            }
            let refused = match self.once(provider, key, request).await.inspect_err(|none| count(none.owner))? {
                Ok(answer) => return Ok(answer),
                Err(refused) => refused,
            };
            let (guess, now) = (refused.failure.owner, self.env.now());
            count(guess);
            if inquiry.proved == Some(refused.status) {
                return Err(refused.into_none(provider, Owner::Request, Test::None));
            }
            last_words.clone_from(&refused.words);
            if let Some(NoAnswer { owner, test: Test::FailsAlone { patience: patience @ None, .. }, .. }) = &mut result
                && refused.may_pass()
            {
                // This key has not judged the request.
                (*owner, *patience) = (Owner::Outage, Some(PATIENCE));
            }
            if !inquiry.is_due
                && self.with_seen(key, |seen| seen.refused(&provider.seat, &refused.failure, now)) == Next::Rest
            {
                continue;
            }
            if result.is_none() && !inquiry.doubts(&refused.failure) {
                return Err(refused.into_none(provider, guess, Test::None));
            }
            tries[index] = TRIES_MAX;
            if result.as_ref().is_none_or(|result| result.test == Test::AllFail) {
                match Box::pin(self.test(provider, key, (request, refused), &inquiry)).await {
                    Err(none) if none.owner == Owner::Key => continue,
                    Err(none) if none.test != Test::None => result = Some(none),
                    ended => return ended,
                }
            }
            self.with_seen(key, |seen| seen.failed = Some(self.env.now()));
            tested += 1;
        }
        Err(result.unwrap_or_else(|| self.without_key(provider, &last_words)))
    }

    /// Tests a refusal with its own key. The owner is the key if that now cools down.
    async fn test(
        &self,
        provider: &Provider,
        key: &Key,
        (request, mut refused): (&Bytes, Refused),
        inquiry: &Inquiry<'_>,
    ) -> Result<Answer, NoAnswer> {
        let Failure { is_rate_limit, is_too_long, .. } = refused.failure;
        let is_oversized = is_rate_limit && self.with_seen(key, |seen| seen.is_oversized(request.len()));
        let short = (inquiry.short)();
        // After a wait, the short request would pass every rate limit.
        let mut tested = self.once_more(provider, key, &short, !is_rate_limit).await?;
        let mut least = if is_oversized { PATIENCE_WITH_SIZE } else { PATIENCE };
        // Some providers count a refused request against the limit, so only a later test can pass.
        if let Err(Refused { failure: Failure { is_rate_limit: true, wait, .. }, .. }) = tested
            && is_oversized
        {
            self.env.sleep(wait.unwrap_or(FLOOR).min(FLOOR)).await;
            (tested, least) = (self.once(provider, key, &short).await?, PATIENCE);
        }
        match tested {
            Ok(answer) => {
                if !(inquiry.charge)(answer.tokens).await {
                    return Err(refused.into_none(provider, Owner::Outage, Test::None));
                }
            }
            Err(also) if is_oversized && also.failure.is_rate_limit => {
                return Err(also.into_none(provider, Owner::Outage, Test::AllFail));
            }
            Err(also) => return Err(self.blame_all(provider, key, also).await),
        }
        let mut may_pass = refused.may_pass();
        if !is_rate_limit && !is_too_long {
            refused = match self.once_more(provider, key, request, true).await? {
                Ok(answer) => return Ok(answer),
                Err(again) => again,
            };
            may_pass |= refused.may_pass();
        }
        let patience = may_pass.then_some(refused.failure.wait.unwrap_or_default().clamp(least, PATIENCE_MAX));
        let test = Test::FailsAlone { status: refused.status, patience };
        Err(refused.into_none(provider, if may_pass { Owner::Outage } else { Owner::Request }, test))
    }

    /// Sends a request of a test. If it `waits`, it is repeated after a short rate limit.
    async fn once_more(
        &self,
        provider: &Provider,
        key: &Key,
        request: &Bytes,
        waits: bool,
    ) -> Result<Result<Answer, Refused>, NoAnswer> {
        let sent = self.once(provider, key, request).await?;
        if let (true, Err(refused)) = (waits, &sent)
            && self.with_seen(key, |seen| seen.refused(&provider.seat, &refused.failure, self.env.now())) == Next::Rest
            && self.until_ready(provider, key).await
        {
            return self.once(provider, key, request).await;
        }
        Ok(sent)
    }

    /// The short request has failed too, so no message is at fault.
    async fn blame_all(&self, provider: &Provider, key: &Key, refused: Refused) -> NoAnswer {
        let owner = match refused.failure.owner {
            Owner::Key
                if self.with_seen(key, |seen| seen.refused(&provider.seat, &refused.failure, self.env.now()))
                    == Next::Rest =>
            {
                Owner::Outage
            }
            Owner::Request => Owner::Configuration,
            owner => owner,
        };
        if owner == Owner::Key {
            let words = provider.shown(&refused.words);
            self.with_seen(key, |seen| seen.words = Some(words.clone()));
            let until = self.cooling.now() + refused.failure.wait.unwrap_or(FLOOR).max(FLOOR);
            self.cooling.report(&key.credential, until, &words).await;
        }
        refused.into_none(provider, owner, Test::AllFail)
    }

    /// The first key that is ready. One that has failed a test lately comes last.
    fn next_key(&self, provider: &Provider, tries: &[u8]) -> Option<usize> {
        let (now, keys) = (self.env.now(), provider.keys.iter().enumerate());
        let left = keys.filter(|(index, key)| tries[*index] < TRIES_MAX && !self.cooling.has(&key.credential));
        left.min_by_key(|(_, key)| self.with_seen(key, |seen| seen.rank(now))).map(|(index, _)| index)
    }

    /// Waits until a key takes a request. Returns `false` if it cools down meanwhile, or other requests keep it busy.
    async fn until_ready(&self, provider: &Provider, key: &Key) -> bool {
        let by = self.env.now() + WAIT_MAX;
        while let Err(ready) = self.with_seen(key, |seen| seen.admit(&provider.seat, self.env.now())) {
            if ready > by {
                return false;
            }
            self.env.sleep_until(ready + self.env.jitter(SPREAD)).await;
        }
        !self.cooling.has(&key.credential)
    }

    /// Why a request has no key left to try.
    fn without_key(&self, provider: &Provider, last_words: &str) -> NoAnswer {
        if !provider.keys.iter().all(|key| self.cooling.has(&key.credential)) {
            // A key still serves other requests, so only this one backs off.
            let why = if last_words.is_empty() { "its rate limit is reached" } else { last_words };
            return NoAnswer::new(provider, Owner::Outage, why, 0);
        }
        let words = provider.keys.iter().rev().find_map(|key| self.with_seen(key, |seen| seen.words.clone()));
        let words = words.as_deref().unwrap_or("another node reported it, in the log event credential_cools");
        let why = format!("all API keys are in cooldown: {words}");
        NoAnswer { test: Test::AllFail, ..NoAnswer::new(provider, Owner::Key, &why, 0) }
    }
}

/// Counts a failed request, by the first guess.
fn count(owner: Owner) {
    let owner = match owner {
        Owner::Key => "key",
        Owner::Request => "request",
        Owner::Configuration => "configuration",
        _ => "outage",
    };
    PROVIDER_FAULTS.add(&[owner], 1);
}
