//! Webhooks: stored as they come, and verified by one node of the fleet, which puts them into the inbox of their seat.
//!
//! A draining node stores them, too. The node that verifies holds the lease `worker:ingress`. Uses `crewlet_agents::inbox`.
//! Tests: `engine/node/src/tests/inbox.rs`, `engine/node/src/tests/inbox/webhooks.rs`.

mod ids;
mod retries;
mod threads;

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::Error;
use crewlet_agents::inbox::intake::body::WebhookBody;
use crewlet_agents::inbox::intake::proof::recipient;
use crewlet_agents::inbox::intake::thread::{self, ThreadEvent};
use crewlet_agents::inbox::intake::{conversation, filter};
use crewlet_agents::inbox::signature::hex;
use crewlet_agents::inbox::{ASK_AFTER, HOOKS, InboxWaker, SkipLog, listen};
use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::fleet_store::ask::{Topic, json};
use crewlet_state::observe::metrics::node::WEBHOOKS_REFUSED;
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::failover;
use engine::slots::table::Row;
use futures_util::future::{join, join_all, try_join_all};
use nodeproto::api::payload::{SkipReason, TriggerSkipped};
use nodeproto::posture::gate::Work;
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::dropped::Tally;
use nodeproto::record::delivery::{Delivery, Hook};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use self::retries::Judged;
use super::{Duty, Parts};

/// The work of the node that verifies.
const DUTY: Duty = Duty { lease: "worker:ingress", ttl: Duration::from_secs(30), kind: Work::Delivery };

/// The most webhooks that are read at once.
const HOOKS_MAX: usize = 100;

/// How many webhooks are handled together. Their bodies have at most 10 MiB in total.
const HOOKS_TOGETHER: usize = 20;

/// The broadcast subject on which the node that verifies answers with its [`Tally`].
const DROPPED: &str = "dropped_webhooks";

/// A webhook whose signature is right.
struct Verified<'a> {
    row: &'a Row<Hook>,
    seat: &'a str,
    /// Its body as text.
    text: String,
    conversation: Option<ConversationKey>,
    delivery_id: String,
    /// A digest of its sender's id and its conversation, if the integration names where that is. Such a sender may count
    /// its ids for each conversation.
    scoped_id: Option<String>,
    /// Why its integration does not take it.
    filtered: Option<String>,
    /// The Slack mention that it reports, unless it is filtered.
    mention: Option<String>,
    /// Its Slack thread, if its integration has `follow_threads`.
    thread: Option<ThreadEvent>,
}

impl Verified<'_> {
    fn filter(&mut self, why: &str) {
        self.filtered = Some(why.to_owned());
        // The other report of the same mention must not count as a retry of this one.
        self.mention = None;
    }
}

/// Verifies the fleet's webhooks while this node may, and no other one does.
pub async fn run(parts: &Parts) {
    DUTY.take(parts, || verify(parts)).await;
}

/// Asks the node that verifies what it has dropped. `None` is unknown.
pub(crate) async fn dropped(env: &Env, fleet_store: &FleetStore) -> Option<Tally> {
    Topic(env, fleet_store.broadcast(), DROPPED).ask_one(Bytes::new(), Duration::from_secs(1)).await
}

/// Handles the oldest webhooks first. It never ends.
async fn verify(parts: &Parts) {
    let Parts { env, fleet_store, runtime, .. } = parts;
    let wake = InboxWaker::default();
    let mut retry = Backoff::default();
    let mut company = runtime.watch();
    let tally = &Mutex::new(Tally::new(env.wall()));
    let answer = Topic(env, fleet_store.broadcast(), DROPPED).serve(
        |_| std::future::ready(Some(json(&*tally.lock()))),
        |unknown| tracing::debug!(%unknown, "integration_message_lost"),
    );
    let work = async {
        // All webhooks up to the revision `read` are handled, or are kept for the next company.
        let mut read = 0;
        let mut again_at = env.now() + ASK_AFTER.0;
        let mut reconnects = fleet_store.broadcast().reconnects();
        loop {
            if matches!(company.has_changed(), Ok(true)) || env.now() >= again_at {
                company.mark_unchanged();
                read = 0;
                again_at = env.now() + ASK_AFTER.0;
            }
            match pass(parts, tally, read).await {
                Ok(Some(last)) => (read, retry) = (last, Backoff::default()),
                Ok(None) => tokio::select! {
                    () = wake.notified() => {}
                    _ = company.changed() => read = 0,
                    // An announcement may be lost.
                    () = reconnects.next() => {}
                    _ = unless(parts.faults.lossy.notified(), env.sleep_until(again_at)) => {}
                },
                Err(error) => {
                    tracing::warn!(%error, "webhooks_not_verified");
                    retry.wait(env).await;
                }
            }
        }
    };
    unless(join(listen(env, fleet_store, HOOKS, &wake), answer), work).await;
}

/// Handles the oldest webhooks after a revision. Returns the revision of the last one. `None`: the queue is empty.
async fn pass(parts: &Parts, tally: &Mutex<Tally>, after: u64) -> Result<Option<u64>, Error> {
    let hooks = parts.fleet_store.inbox().hooks(after, HOOKS_MAX).await?;
    let Some(applied) = parts.runtime.current() else { return Ok(None) };
    for rows in hooks.chunks(HOOKS_TOGETHER) {
        handle(parts, tally, &applied, rows).await?;
    }
    Ok(hooks.last().map(|row| row.revision))
}

/// Handles some webhooks. Those that only a newer company can verify stay.
///
/// Each step sends its requests together, in the order of the webhooks. After a lost request, a later webhook may come first.
async fn handle(parts: &Parts, tally: &Mutex<Tally>, applied: &Applied, rows: &[Row<Hook>]) -> Result<(), Error> {
    let Parts { env, fleet_store, local, .. } = parts;
    let now = fleet_store.time(env);
    let mut done = Vec::new();
    let mut verified = Vec::new();
    let mut refused = Vec::new();
    for row in rows {
        match check(applied, row) {
            Ok(one) => verified.push(one),
            Err(why) => refused.push((row, why)),
        }
    }
    if !refused.is_empty() {
        // A newer company may have another secret, also before this node hears of it.
        match fleet_store.is_current(applied).await {
            Ok(true) => done.extend(refused.into_iter().map(|(row, why)| {
                let integration = &row.record.integration;
                let is_known = applied.company.integrations.contains_key(integration);
                WEBHOOKS_REFUSED.add(&[if is_known { "signature" } else { "unknown_integration" }], 1);
                tracing::warn!(integration, why, "webhook_dropped");
                if is_known {
                    tally.lock().add(integration, row.record.at, &why);
                }
                row
            })),
            Ok(false) => (parts.outdated)(applied.epoch),
            Err(unknown) => tracing::warn!(%unknown, "webhooks_not_verified"),
        }
    }
    failover::wait(env, threads::follow_and_filter(fleet_store, &mut verified)).await?;
    failover::wait(env, ids::keep_apart(fleet_store, &mut verified)).await;
    let judged = failover::wait(env, retries::judge(fleet_store, &verified, now)).await;
    let delivered = verified.into_iter().zip(judged).map(|(one, Judged { is_first, unnoted })| async move {
        let row = one.row;
        let seat = one.seat;
        let hook = &one.row.record;
        let delivery = one.delivery_id.clone();
        let mut filtered = None;
        let reason = match valid(hook, is_first)? {
            Some(true) if one.filtered.is_some() => {
                filtered = one.filtered;
                Some(SkipReason::Filtered)
            }
            Some(true) => (valid(hook, deliver(fleet_store, one).await)? == Some(false)).then_some(SkipReason::Waiting),
            Some(false) => {
                tracing::debug!(integration = hook.integration, sender_id = hook.sender_id, "webhook_repeated");
                Some(SkipReason::Repeated)
            }
            None => None,
        };
        unnoted.map_or(Ok(()), Err)?;
        if let Some(why) = filtered {
            tally.lock().add_filtered(&hook.integration, why);
        }
        let skipped = reason.map(|reason| {
            let from = sender(&row.record);
            TriggerSkipped { seat: seat.to_owned(), delivery, from, reason }
        });
        Ok::<_, Error>((row, skipped))
    });
    let mut result = Ok(());
    let mut skips = Vec::new();
    for delivered in join_all(delivered).await {
        match delivered {
            Ok((row, skipped)) => {
                done.push(row);
                skips.extend(skipped);
            }
            Err(error) => result = Err(error),
        }
    }
    try_join_all(done.iter().map(|row| async move { fleet_store.inbox().remove(row).await })).await?;
    SkipLog::new(env, fleet_store, local).record(skips).await;
    result
}

/// The answer of a step. `None`: the webhook breaks a rule, and is dropped.
fn valid(hook: &Hook, step: Result<bool, Error>) -> Result<Option<bool>, Error> {
    match step {
        Err(Error::BadArgument(error)) => {
            WEBHOOKS_REFUSED.add(&["body"], 1);
            tracing::warn!(integration = hook.integration, why = %error, "webhook_dropped");
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// Verifies a webhook, or says why no seat gets it.
fn check<'a>(applied: &'a Applied, row: &'a Row<Hook>) -> Result<Verified<'a>, String> {
    let sent = match &row.record.body_base64 {
        Some(digits) => Cow::Owned(base64_simd::STANDARD.decode_to_vec(digits).map_err(|_| "its body is damaged")?),
        None => Cow::Borrowed(row.record.body.as_bytes()),
    };
    let body = WebhookBody::read(&sent).map_err(|bad| bad.to_string())?;
    let seat = recipient(applied, &row.record, &body)?;
    let text = body.text(&row.record).map_err(|bad| bad.to_string())?.into_owned();
    let thread = thread::of(&applied.company, &row.record, &text);
    let is_thread_reply = thread.as_ref().is_some_and(|event| event.is_new_reply);
    let filtered = filter::why_filtered(&applied.company, &row.record, &text, is_thread_reply);
    let mention = filter::mention(&applied.company, &row.record, &text).filter(|_| filtered.is_none());
    let conversation = filtered.is_none().then(|| conversation::of(&applied.company, &row.record, &text)).flatten();
    let names_conversation = applied.company.integrations[&row.record.integration].conversation.is_some();
    let scoped_id = match (&row.record.sender_id, &conversation) {
        (Some(id), Some(key)) if names_conversation => Some(hex(&Sha256::digest(format!("{id} {key}"))[..16])),
        _ => None,
    };
    let delivery_id = row.record.delivery_id();
    Ok(Verified { row, seat, text, conversation, delivery_id, scoped_id, filtered, mention, thread })
}

/// Puts a verified webhook into the inbox of its seat.
async fn deliver(fleet_store: &FleetStore, webhook: Verified<'_>) -> Result<bool, Error> {
    let Verified { row, seat, text, conversation, delivery_id, .. } = webhook;
    let hook = &row.record;
    let text = match &hook.event {
        Some(event) => format!("Event: {event}\n{text}"),
        None => text,
    };
    let delivery = Delivery { id: delivery_id, from: sender(hook), text, at: hook.at };
    crewlet_state::mail::post::send(fleet_store, seat, conversation.as_ref(), &delivery).await
}

fn sender(hook: &Hook) -> String {
    format!("webhook:{}", hook.integration)
}
