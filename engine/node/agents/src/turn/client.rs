//! Sends a request to a chat-completions provider. It keeps a circuit breaker for each API key and model.
//!
//! Uses [`nodeproto::chat`] to read the reply, and [`super::cooling`]. Tests: `turn/tests/providers.rs`.

mod breaker;
mod provider;

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::input::{JSON_VALUES_MAX, has_too_many_json_values};
use coordproto::record::cooldown::{Credential, FLOOR};
use crewlet_state::fleet_store::ask::{self, Topic};
use crewlet_state::support::outbound;
use engine::broadcast::Broadcast;
use engine::env::Env;
pub(super) use nodeproto::chat::estimate;
use nodeproto::chat::{self, Answer, Failure, LimitNotice, Owner};
use parking_lot::Mutex;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use reqwest::redirect::Policy;

pub(super) use self::breaker::{BreakerDecision, CircuitBreaker};
pub(super) use self::provider::{PROBE_TOKENS_MAX, ProviderKey, SeatProvider, credentials};
use super::cooling::CoolingKeys;

/// The longest answer that is read.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// How much is read of an error that is above a limit.
const LONG_ERROR_BYTES: usize = 64 << 10;

/// A host that takes no connection is an outage. The longer wait for an answer would count it as a billed request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that breaks this soon, before a status, reached no model. A proxy before a stopped server does that.
const TURNED_AWAY_TIME_MAX: Duration = Duration::from_secs(2);

/// Why there is no answer. [`Failure`] explains its flags.
#[derive(Clone, Debug)]
pub(super) struct NoAnswer {
    pub(super) owner: Owner,
    /// The status and the provider's words, in one line without secrets.
    pub(super) why: String,
    /// What the provider may bill all the same, as an estimate. 0 if it did not work on the request.
    pub(super) tokens: u64,
    /// 0 without a reply.
    pub(super) status: u16,
    pub(super) wait: Option<Duration>,
    pub(super) is_too_long: bool,
    pub(super) is_rate_limit: bool,
}

impl NoAnswer {
    pub(super) fn new(owner: Owner, why: String, tokens: u64) -> NoAnswer {
        NoAnswer { owner, why, tokens, status: 0, wait: None, is_too_long: false, is_rate_limit: false }
    }

    /// Whether the same request could work later: the provider is busy, the balance is low, or an operator corrects a setting.
    pub(super) fn may_pass(&self) -> bool {
        self.owner != Owner::Request && (self.owner != Owner::Key || self.is_rate_limit || self.status == 402)
    }

    /// Whether it is worth a cooldown, which lasts for a minute at least.
    pub(super) fn cools(&self) -> bool {
        self.owner == Owner::Key && (!self.is_rate_limit || self.wait >= Some(FLOOR))
    }
}

/// The connections to all providers.
pub(super) struct ProviderClient {
    env: Env,
    /// Fails on a machine without root certificates.
    http: Result<reqwest::Client, String>,
    pub(super) cooling: CoolingKeys,
    breakers: Arc<Mutex<HashMap<(Credential, u64), CircuitBreaker>>>,
    broadcast: Broadcast,
    /// Names this process in its notices of rate limits.
    sender: u64,
}

impl ProviderClient {
    pub(super) fn new(env: Env, cooling: CoolingKeys, broadcast: Broadcast) -> ProviderClient {
        // A redirect could carry the credential to another host.
        let http =
            outbound::build(|| outbound::provider_client().redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT));
        let http = http.map_err(|error| format!("HTTPS does not work on this node: {error}"));
        ProviderClient { sender: env.random(), env, http, cooling, breakers: Arc::default(), broadcast }
    }

    /// Tells the other nodes of a rate limit, if the key's breaker has news.
    pub(super) async fn share_limit(&self, provider: &SeatProvider, key: &ProviderKey) {
        let Some(mut notice) = self.breaker(provider, key, CircuitBreaker::take_notice) else { return };
        notice.sender = self.sender;
        notice.credential = key.credential.to_string();
        notice.model = provider.model;
        if let Err(unknown) = self.broadcast.send(LimitNotice::SUBJECT, ask::json(&notice)).await {
            tracing::debug!(%unknown, "rate_limit_not_shared");
        }
    }

    /// Passes the other nodes' notices to the breakers of the keys that this node has used. It never ends.
    pub(super) fn hear_limits(&self) -> impl Future<Output = ()> + use<> {
        let env = self.env.clone();
        let broadcast = self.broadcast.clone();
        let breakers = self.breakers.clone();
        let own = self.sender;
        async move {
            let mut messages = Topic(&env, &broadcast, LimitNotice::SUBJECT).listener().await;
            while let Some(message) = messages.next().await {
                let Ok(notice) = serde_json::from_slice::<LimitNotice>(&message.payload) else { continue };
                for ((credential, model), breaker) in &mut *breakers.lock() {
                    if notice.sender != own && *model == notice.model && credential.to_string() == notice.credential {
                        breaker.hear(&notice, env.now());
                    }
                }
            }
        }
    }

    /// Sends a request once. `reserved` bounds an answer without a count, because hidden reasoning is billed too.
    pub(super) async fn request_answer(
        &self,
        provider: &SeatProvider,
        key: &ProviderKey,
        request: &Bytes,
        reserved: Option<u64>,
    ) -> Result<Answer, NoAnswer> {
        let (status, headers, body) = self.send(provider, key, request).await?;
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let failure = match chat::read(status.as_u16(), header, &body, request.len(), self.cooling.now()) {
            Ok(mut read) => {
                if read.is_estimated
                    && let Some(reserved) = reserved
                {
                    read.answer.tokens = read.answer.tokens.max(reserved);
                }
                if read.is_miscounted {
                    tracing::warn!(provider = provider.name(), tokens = read.answer.tokens, "provider_miscounts");
                }
                return Ok(read.answer);
            }
            Err(failure) => failure,
        };
        let Failure { wait, is_too_long, is_rate_limit, tokens, .. } = failure;
        let owner = match failure.owner {
            // There is no key to blame: the provider needs one, or a header is wrong.
            Owner::Key if key.header.is_none() && !is_rate_limit => Owner::Configuration,
            // The caller has to charge this attempt before the next one.
            Owner::Key if tokens > 0 => Owner::Outage,
            owner => owner,
        };
        let why = provider.redacted(&describe(status, &failure.words));
        let status = status.as_u16();
        let mut no_answer = NoAnswer { owner, why, tokens, status, wait, is_too_long, is_rate_limit };
        if !no_answer.may_pass() {
            no_answer.wait = None;
        }
        Err(no_answer)
    }

    pub(super) fn breaker<T>(
        &self,
        provider: &SeatProvider,
        key: &ProviderKey,
        work: impl FnOnce(&mut CircuitBreaker) -> T,
    ) -> T {
        work(self.breakers.lock().entry((key.credential.clone(), provider.model)).or_default())
    }

    async fn send(
        &self,
        provider: &SeatProvider,
        key: &ProviderKey,
        request: &Bytes,
    ) -> Result<(StatusCode, HeaderMap, Vec<u8>), NoAnswer> {
        let no_answer =
            |owner, why: &str, billed_bytes| NoAnswer::new(owner, provider.redacted(why), estimate(billed_bytes));
        let http = self.http.as_ref().map_err(|why| no_answer(Owner::Configuration, why, 0))?;
        let mut headers = provider.headers.clone();
        headers.extend(key.header.clone());
        let post = http.post(provider.url.as_str()).headers(headers).body(request.clone());
        let sent_at = self.env.now();
        let mut has_status = false;
        let exchange = async {
            let mut reply = outbound::send(post).await?;
            let mut body = Vec::new();
            has_status = true;
            while body.len() <= ANSWER_BYTES_MAX
                && let Some(more) = reply.chunk().await?
            {
                body.extend_from_slice(&more);
            }
            Ok::<_, reqwest::Error>((reply.status(), std::mem::take(reply.headers_mut()), body))
        };
        let exchanged = self.env.within(sent_at + provider.answer_timeout, exchange).await;
        let is_turned_away = !has_status && self.env.now().since(sent_at) < TURNED_AWAY_TIME_MAX;
        match exchanged {
            Err(_) => Err(no_answer(Owner::Outage, "no answer in time", request.len())),
            Ok(Err(error)) => {
                let why = root_cause(&error);
                if error.is_builder() || why.contains("certificate") {
                    return Err(no_answer(Owner::Configuration, &why, 0));
                }
                let billed_bytes = if error.is_connect() || is_turned_away { 0 } else { request.len() };
                Err(no_answer(Owner::Outage, &why, billed_bytes))
            }
            Ok(Ok((status, headers, mut body))) => match exceeded_limit(&body) {
                Some(limit) if status.is_success() => {
                    let why = format!("its answer is too large: the limit is {limit}");
                    Err(no_answer(Owner::Request, &why, request.len() + body.len()))
                }
                Some(_) => {
                    // The status and the first words of such an error say enough.
                    body.truncate(LONG_ERROR_BYTES);
                    Ok((status, headers, body))
                }
                None => Ok((status, headers, body)),
            },
        }
    }
}

/// The limit that a reply exceeds.
fn exceeded_limit(body: &[u8]) -> Option<String> {
    if body.len() > ANSWER_BYTES_MAX {
        return Some(format!("{} MiB", ANSWER_BYTES_MAX >> 20));
    }
    has_too_many_json_values(body).then(|| format!("{JSON_VALUES_MAX} JSON values"))
}

fn describe(status: StatusCode, words: &str) -> String {
    match (status.is_success(), words) {
        (_, "") => format!("status {status}"),
        (true, _) => words.to_owned(),
        (false, _) => format!("status {status}: {words}"),
    }
}

/// The first cause of an error, which has no URL.
fn root_cause(error: &reqwest::Error) -> String {
    let mut root_cause: &dyn std::error::Error = error;
    while let Some(source) = root_cause.source() {
        root_cause = source;
    }
    // The outermost error shows the URL.
    if error.source().is_none() { "the request cannot be sent".to_owned() } else { root_cause.to_string() }
}
