//! Lets the calls of a task wait for a new leader, and keeps a deposed one from answering them.
//!
//! These settings follow the task, as a [`Priority`](crate::Priority) does. See `docs/internals/architecture.md`. Tests: `engine/tests/engine/elections.rs`.

use std::time::Duration;

use coordproto::answer::{Cause, Unknown};

use crate::env::{Env, Instant};

/// Longer than an election. One takes up to 9 s, and a split vote needs a second one.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// A write is sent again early only while more than its usual 5 s are left.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(6);

tokio::task_local! {
    /// Set by [`wait_until`].
    static UNTIL: Option<Instant>;
    /// Set by [`by_quorum`].
    static BY_QUORUM: ();
    /// Set by [`wait_for_replies`].
    static REPLY_BY: Option<Instant>;
}

/// Runs `work`, and lets it wait [`ELECTION_TIMEOUT`] for a leader. See [`wait_until`].
pub fn wait<F: Future>(env: &Env, work: F) -> impl Future<Output = F::Output> + use<F> {
    wait_until(Some(env.now() + ELECTION_TIMEOUT), work)
}

/// Runs `work`, and lets it outlast a leader that steps down, but not an election. That leader drops the writes under way,
/// which would otherwise wait for their whole deadline. For a caller that repeats unknown calls by itself.
pub fn wait_for_successor<F: Future>(env: &Env, work: F) -> impl Future<Output = F::Output> + use<F> {
    wait_until(Some(env.now() + SUCCESSOR_TIMEOUT), work)
}

/// Runs `work`. Up to `until`, its reads of single records and its conditional writes go on without a leader or a connection.
///
/// A write whose reply was lost is read back, and sent again if it is missing. So it is stored once, and has a definite result.
pub fn wait_until<F: Future>(until: Option<Instant>, work: F) -> impl Future<Output = F::Output> {
    UNTIL.scope(until, work)
}

/// Runs `work`. Each of its reads of a single record follows a write that a quorum has acknowledged, or is unknown.
///
/// Use it before acting for good on an absence. Such a read takes three requests, or one in a bucket with a single replica.
pub fn by_quorum<F: Future>(work: F) -> impl Future<Output = F::Output> {
    BY_QUORUM.scope((), work)
}

/// Reads a record that should exist, and confirms its absence [`by_quorum`].
///
/// # Errors
/// That of `read`.
pub async fn confirm_absence<T, E, F>(read: impl Fn() -> F) -> Result<Option<T>, E>
where
    F: Future<Output = Result<Option<T>, E>>,
{
    match read().await? {
        None => by_quorum(read()).await,
        found => Ok(found),
    }
}

/// Runs `work`, whose requests wait for a slow leader's reply at least until `by`. It sends no further copy of a write.
pub(crate) fn wait_for_replies<F: Future>(by: Option<Instant>, work: F) -> impl Future<Output = F::Output> {
    REPLY_BY.scope(by, work)
}

/// Until when the calling task waits for a leader.
pub(crate) fn until() -> Option<Instant> {
    UNTIL.try_with(|until| *until).unwrap_or_default()
}

/// The deadline of the calling task, for a request that usually ends at `by`.
pub(crate) fn deadline(by: Instant) -> Instant {
    let reply_by = REPLY_BY.try_with(|reply_by| *reply_by).unwrap_or_default();
    match until().max(reply_by) {
        Some(extended) => extended.max(by),
        None => by,
    }
}

/// Whether the calling task goes on after this answer.
pub(crate) fn should_retry(env: &Env, unknown: &Unknown) -> bool {
    matches!(unknown.cause, Cause::Timeout | Cause::NoResponders | Cause::Leaderless | Cause::Disconnected)
        && until().is_some_and(|until| env.now() < until)
}

/// Whether the calling task reads [`by_quorum`].
pub(crate) fn needs_quorum() -> bool {
    BY_QUORUM.try_with(|()| ()).is_ok()
}
