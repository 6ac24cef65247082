//! Says when an integration needs an attempt, and what its record says before and after one. It sends nothing.
//!
//! Uses `wanted`. Tests: `integrations/tests/plans.rs`.

use std::time::Duration;

use crewlet_state::applied::Applied;
use engine::backoff::Backoff;
use engine::env::Env;
use jiff::Timestamp;
use nodeproto::record::registration::{Finding, Hook, Phase, Registration};

use super::hooks::RATE_LIMITED;
use super::wanted::{Sent, Wanted, is_registered};

/// The wait after the first failure. It doubles with each further one.
pub(super) const RETRY_FIRST: Duration = Duration::from_secs(5);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(15 * 60);

/// When a success is checked once more, if an earlier attempt may still be applied at the sender.
pub(super) const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// How often a ready hook is looked up at its sender, where an operator may have deleted it.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(3600);

/// The finding of a hook at a sender that the company no longer names.
const LEFT_BEHIND: &str = "hook_left_behind";

/// Before every other due time: an operator waits for a disconnect.
const FIRST: Timestamp = Timestamp::MIN;
const AT_ONCE: Timestamp = Timestamp::UNIX_EPOCH;

/// When the integration needs work. `None`: only a change makes it due.
///
/// `is_current` says whether the pointer named `applied` after the record was read.
pub(super) fn due(
    applied: &Applied,
    sent: &Sent,
    is_current: bool,
    name: &str,
    record: Option<&Registration>,
    now: Timestamp,
) -> Option<Timestamp> {
    let record = match (record, is_registered(applied, name)) {
        (Some(record), true) => record,
        (None, false) => return None,
        // A newer company may have added or removed it, so only the current one creates or forgets a record.
        _ => return is_current.then_some(AT_ONCE),
    };
    let hooks = Wanted::of(applied, name).ok().zip(record.hook.as_ref());
    let is_newer = record.activated_at > applied.activated_at;
    let disconnects = record.disconnect.is_some();
    let may_disconnect = disconnects && hooks.as_ref().is_some_and(|(wanted, hook)| wanted.hook.sender == hook.sender);
    if !is_current && is_newer && !may_disconnect {
        return None;
    }
    let was_tried = record.activated_at == applied.activated_at || (is_newer && disconnects);
    let is_as_wanted = hooks.is_some_and(|(wanted, hook)| wanted.is(hook) && sent.has(name, &wanted));
    let longest = if record.next_attempt_at.is_some() { RETRY_MAX } else { CHECK_EVERY };
    // A time beyond the longest wait comes from a wrong clock.
    let next = next_attempt_at(record).map(|at| if at > now + 2 * longest { AT_ONCE } else { at });
    match record.phase {
        Phase::Disconnecting => Some(FIRST),
        Phase::Disconnected => next,
        Phase::Ready if was_tried && is_as_wanted && record.attempts == 0 => next,
        // An activation may bring the repair, so it ends the wait.
        Phase::Failing if was_tried => next.or(Some(AT_ONCE)),
        _ => Some(AT_ONCE),
    }
}

/// When the next attempt is due, although nothing changed.
pub(super) fn next_attempt_at(record: &Registration) -> Option<Timestamp> {
    let checked_at = record.attempted_at.filter(|_| record.phase == Phase::Ready);
    record.next_attempt_at.or_else(|| checked_at?.checked_add(CHECK_EVERY).ok())
}

/// The record while an attempt runs. It names every address at which a hook may exist afterwards.
pub(super) fn begun(mut record: Registration, wanted: Option<&Wanted>, node: &str, now: Timestamp) -> Registration {
    for address in record.hook.iter().chain(wanted.map(|wanted| &wanted.hook)).map(|hook| &hook.address) {
        if !record.tried.contains(address) {
            record.tried.push(address.clone());
        }
    }
    if let (Some(hook), Some(wanted)) = (&mut record.hook, wanted)
        && !wanted.is(hook)
    {
        // This attempt may edit the hook, so a return to the earlier company must not trust it.
        hook.digest.clear();
    }
    // An attempt before the check that follows a doubt does not replace that check.
    if record.attempts == 0 && record.next_attempt_at.is_some_and(|at| at > now) {
        record.attempts = 1;
    }
    let is_check = record.phase == Phase::Ready && record.hook.as_ref().is_some_and(|hook| !hook.digest.is_empty());
    if record.phase != Phase::Failing && !is_check {
        record.phase = waiting(&record);
    }
    record.attempts = record.attempts.saturating_add(1);
    record.attempted_at = Some(now);
    record.node = Some(node.to_owned());
    record.next_attempt_at = None;
    record
}

/// The record after a success. `id` is that of the hook, and `None` after a disconnect.
pub(super) fn succeeded(mut record: Registration, wanted: &Wanted, id: Option<String>, now: Timestamp) -> Registration {
    let left = record.hook.take().filter(|hook| hook.sender != wanted.hook.sender);
    record.findings.retain(|finding| finding.kind == LEFT_BEHIND && left.is_none());
    record.findings.extend(left.map(|Hook { id, address, .. }| {
        // After a repository is renamed, both URLs name one list, and this id may be the working hook.
        let advice = format!("If the old URL names another list, delete the hook {id} for {address} there");
        Finding::new(LEFT_BEHIND, format!("register.url changed. {advice}"))
    }));
    record.phase = if id.is_some() { Phase::Ready } else { Phase::Disconnected };
    record.hook = id.map(|id| {
        let mut hook = wanted.hook.clone();
        hook.id = id;
        hook
    });
    if record.attempts > 1 {
        record.next_attempt_at = Some(now + SETTLED_AFTER);
    } else {
        record.tried.clear();
    }
    record.attempts = 0;
    record
}

/// The record after a failure.
pub(super) fn failed(mut record: Registration, finding: Finding, env: &Env) -> Registration {
    // GitHub may ban a client that goes on at a rate limit, so that gets the longest wait at once.
    let wait = if finding.kind == RATE_LIMITED { RETRY_MAX } else { backoff(record.attempts, env) };
    record.findings.retain(|finding| finding.kind == LEFT_BEHIND);
    record.findings.insert(0, finding);
    record.phase = Phase::Failing;
    record.next_attempt_at = Some(env.wall() + wait);
    record
}

/// The phase of a record whose attempt is due.
pub(super) fn waiting(record: &Registration) -> Phase {
    if record.disconnect.is_some() { Phase::Disconnecting } else { Phase::Pending }
}

/// The wait after this many failures in a row.
pub(super) fn backoff(failures: u32, env: &Env) -> Duration {
    Backoff::new(RETRY_FIRST, RETRY_MAX).after(failures.saturating_sub(1), env)
}
