//! What one node knows of a lease's waiters: their order, and the progress of a release.
//!
//! Uses [`coordproto::waiters`]. Tests: those of the parent module.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::lease::KnownVersion;
use coordproto::waiters::WaiterNotice;
use tokio::sync::{Notify, oneshot};

use super::kept_places::KeptPlaces;
use crate::env::Instant;
use crate::lease::{DelegatedGrant, HandoverResult};

/// The place of a node's first waiter. The name of the node orders equal times.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LinePosition {
    since: i64,
    node: String,
}

#[derive(Default)]
pub(super) struct WaiterLine {
    node: String,
    /// When the waiters of this node arrived, and what wakes each.
    pub(super) own: BTreeMap<i64, Arc<Notify>>,
    kept_places: KeptPlaces,
    /// Whether this node's first waiter gets no answer from the store. The other nodes then go ahead of it.
    pub(super) is_stalled: bool,
    /// The first waiter of each other node. It includes at least the one just ahead of this node.
    others: BTreeSet<LinePosition>,
    /// Since when the first of `others` is silent, if it is the first of the fleet.
    silent_since: Option<Instant>,
    roll_call: Option<RollCall>,
    /// Whether this node's first waiter has yet to answer a roll call. One in a blocked program must not keep its place.
    pub(super) owes_answer: bool,
    /// The highest fencing token that is known to be granted.
    pub(super) granted_token: u64,
    /// When a request of this node last used the queue.
    pub(super) used_at: Option<Instant>,
    /// Until when a holder may release through this node.
    held_until: Option<Instant>,
    /// How many tasks of this process hold the lease, or have just held it.
    pub(super) own_holders: usize,
    /// The step of a release that no waiter of this node has acted on.
    release: Option<ReleaseStep>,
    release_under_way: Option<ReleaseUnderWay>,
    /// The last write of a client's tenure through this node. Its release offers that without a read.
    last_grant: Option<DelegatedGrant>,
    /// The fencing token of the last tenure that was offered or released.
    ended_token: u64,
    offer: Option<OpenOffer>,
}

/// The offer or the release of the tenure with this token.
struct ReleaseStep {
    cue: WakeReason,
    token: u64,
}

/// A tenure that this node has offered. Its release waits for the answer.
struct OpenOffer {
    token: u64,
    answer: oneshot::Sender<HandoverResult>,
}

/// Finds all dead nodes of a line at once.
struct RollCall {
    /// When the nodes that have not answered lose their places.
    ends: Instant,
    unanswered: BTreeSet<LinePosition>,
}

/// A release that its holder is writing.
struct ReleaseUnderWay {
    token: u64,
    /// No claim waits longer for it, because it may have failed.
    due: Instant,
}

/// Until when the node waits for the end of what a notice begins.
pub(super) struct NoticeDeadlines {
    pub(super) roll_call: Instant,
    pub(super) release: Instant,
}

/// Why the first waiter acts.
pub(super) enum WakeReason {
    /// Its pause is over.
    Due,
    Offered(KnownVersion),
    Released(Option<KnownVersion>),
}

impl WaiterLine {
    pub(super) fn new(node: String) -> WaiterLine {
        WaiterLine { node, ..WaiterLine::default() }
    }

    /// Whether no request of this node waits, no task holds the lease, and neither has for the time `linger`.
    pub(super) fn is_unused(&self, now: Instant, linger: Duration) -> bool {
        self.own.is_empty() && self.own_holders == 0 && self.used_at.is_none_or(|used_at| now >= used_at + linger)
    }

    /// Whether a client may still release the lease through this node.
    pub(super) fn is_held_by_client(&self, now: Instant) -> bool {
        self.held_until.is_some_and(|until| now < until)
    }

    /// Notes a write of the holder through this node, after which it may work for `time`.
    pub(super) fn held_for(&mut self, token: u64, time: Duration, now: Instant) {
        // The answer to a release can follow the next holder's grant.
        if token >= self.granted_token {
            self.granted_token = token;
            self.held_until = Some(now + time);
        }
        self.used_at = Some(now);
    }

    pub(super) fn note_grant(&mut self, grant: &DelegatedGrant) {
        if grant.epoch >= self.granted_token && grant.epoch != self.ended_token {
            self.last_grant = Some(grant.clone());
        }
    }

    /// The last write of this tenure through this node, while its holder may still work.
    pub(super) fn take_grant(
        &mut self,
        is_meant: impl Fn(&DelegatedGrant) -> bool,
        now: Instant,
    ) -> Option<DelegatedGrant> {
        self.last_grant.take_if(|grant| is_meant(grant) && now < grant.sent + grant.lasts)
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.own.is_empty() || !self.others.is_empty()
    }

    pub(super) fn first_own(&self) -> Option<i64> {
        self.own.keys().next().copied()
    }

    pub(super) fn place(&self) -> WaiterNotice {
        let since = self.first_own().filter(|_| !self.is_stalled);
        WaiterNotice::Waiting { node: self.node.clone(), since, granted: self.granted_token }
    }

    fn is_ahead(&self, LinePosition { since, node }: &LinePosition) -> bool {
        self.first_own().is_none_or(|own| (*since, node) < (own, &self.node))
    }

    fn first_ahead(&self) -> Option<&LinePosition> {
        self.others.first().filter(|place| self.is_ahead(place))
    }

    fn next_behind(&self) -> Option<&LinePosition> {
        self.others.iter().find(|place| !self.is_ahead(place))
    }

    /// Whether this request is the first of the fleet.
    pub(super) fn is_first(&self, since: i64) -> bool {
        self.first_own() == Some(since) && self.first_ahead().is_none()
    }

    pub(super) fn has_first_waiter(&self) -> bool {
        self.first_own().is_some_and(|since| self.is_first(since))
    }

    pub(super) fn wake_first(&self) {
        if let Some(first) = self.own.values().next() {
            first.notify_one();
        }
    }

    /// Adds a request that arrives at the fleet's time `clock`, and returns its place.
    pub(super) fn join(&mut self, caller: &Arc<str>, waker: Arc<Notify>, clock: i64, now: Instant) -> i64 {
        let earlier = self.kept_places.take(caller, now);
        // A slow clock must not put a request ahead of a known one.
        let last_own = self.own.keys().next_back().copied();
        let last_other = self.others.last().map(|place| place.since);
        let last = last_own.max(last_other).max(self.kept_places.last());
        let new = last.map_or(clock, |last| clock.max(last.saturating_add(1)));
        let since = earlier.unwrap_or(new);
        self.own.insert(since, waker);
        since
    }

    /// Removes a request. With a caller, it keeps the place for a repeat.
    pub(super) fn leave(&mut self, since: i64, caller: Option<Arc<str>>, now: Instant) {
        self.own.remove(&since);
        if let Some(caller) = caller {
            self.kept_places.keep(caller, since, now);
        }
        self.used_at = Some(now);
    }

    pub(super) fn take_cue(&mut self) -> Option<WakeReason> {
        self.release.take().filter(|step| step.token >= self.granted_token).map(|step| step.cue)
    }

    /// Until when to wait for a release of a token above `known_token`. `None` if none is under way.
    pub(super) fn release_due(&self, known_token: u64, now: Instant) -> Option<Instant> {
        let release = self.release_under_way.as_ref()?;
        (release.token > known_token && now < release.due).then_some(release.due)
    }

    /// The version of a release of a token above `known_token`, unless a waiter of this node needs it as its cue.
    pub(super) fn take_release(&mut self, known_token: u64) -> Option<KnownVersion> {
        let Some(ReleaseStep { cue: WakeReason::Released(Some(version)), token }) = self.release else { return None };
        if !self.own.is_empty() || token <= known_token {
            return None;
        }
        self.take_cue().map(|_| version)
    }

    /// Begins an offer of the tenure with this token, if a request waits and the tenure is not known to be over.
    pub(super) fn offer(&mut self, token: u64) -> Option<oneshot::Receiver<HandoverResult>> {
        if !self.has_waiters() || token == self.ended_token || token < self.granted_token {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        self.ended_token = token;
        self.offer = Some(OpenOffer { token, answer });
        Some(answered)
    }

    fn end(&mut self, token: u64, handover: HandoverResult) {
        self.ended_token = token;
        self.release_under_way.take_if(|release| release.token <= token);
        self.last_grant.take_if(|grant| grant.epoch == token);
        if let Some(offer) = self.offer.take_if(|offer| offer.token == token) {
            let _too_late = offer.answer.send(handover);
        }
    }

    /// Returns whether to answer with this node's place. One node answers, however many wait.
    pub(super) fn hear(&mut self, notice: WaiterNotice, deadlines: NoticeDeadlines) -> bool {
        match notice {
            WaiterNotice::Waiting { node, since, granted } if node != self.node => {
                let is_first = |line: &WaiterLine| line.others.first().is_some_and(|first| first.node == node);
                let behind = self.next_behind().cloned();
                let was_first = is_first(self);
                self.others.retain(|other| other.node != node);
                if let Some(since) = since {
                    self.others.insert(LinePosition { since, node: node.clone() });
                }
                self.granted_token = self.granted_token.max(granted);
                if let Some(roll_call) = &mut self.roll_call {
                    roll_call.unanswered.retain(|other| other.node != node);
                }
                if was_first || is_first(self) {
                    self.silent_since = None;
                }
                return self.next_behind().is_some_and(|next| Some(next) != behind.as_ref());
            }
            // The sender also begins only here. A node that is cut off does not hear itself, and so keeps the line.
            WaiterNotice::RollCall if self.roll_call.is_none() => {
                self.roll_call = Some(RollCall { ends: deadlines.roll_call, unanswered: self.others.clone() });
                self.owes_answer = !self.own.is_empty() && !self.is_stalled;
            }
            // The releasing client may ask again at once, so its node must know that others wait.
            WaiterNotice::Releasing(token) => {
                self.release_under_way = Some(ReleaseUnderWay { token, due: deadlines.release });
                self.last_grant.take_if(|grant| grant.epoch == token);
                return self.has_first_waiter();
            }
            WaiterNotice::Offered(offer) => {
                self.ended_token = offer.token;
                // A late notice must not hide a later step.
                if self.release.as_ref().is_none_or(|last| last.token < offer.token) {
                    self.release = Some(ReleaseStep { cue: WakeReason::Offered(offer), token: offer.token });
                }
            }
            WaiterNotice::Replaced(token) => self.end(token, HandoverResult::Stored),
            WaiterNotice::Declined(token) => self.end(token, HandoverResult::Overtaken),
            WaiterNotice::Released(token, release) => {
                self.end(token, HandoverResult::Overtaken);
                if self.release.as_ref().is_none_or(|last| last.token <= token) {
                    self.release = Some(ReleaseStep { cue: WakeReason::Released(release), token });
                }
            }
            _ => {}
        }
        false
    }

    /// Removes a first node that is silent, and the nodes that have missed a roll call. Returns whether to begin one.
    pub(super) fn skip_silent(&mut self, now: Instant, silence: Duration) -> bool {
        if let Some(RollCall { unanswered, .. }) = self.roll_call.take_if(|roll_call| now >= roll_call.ends) {
            if self.others.first().is_some_and(|first| unanswered.contains(first)) {
                self.silent_since = None;
            }
            self.others.retain(|place| !unanswered.contains(place));
        }
        let is_silent = self.silent_since.take_if(|since| now >= *since + silence).is_some();
        if is_silent {
            self.others.pop_first();
        }
        if self.first_ahead().is_some() {
            self.silent_since.get_or_insert(now);
        } else {
            self.silent_since = None;
        }
        is_silent && self.first_ahead().is_some() && self.roll_call.is_none()
    }

    /// When to call [`WaiterLine::skip_silent`] again.
    pub(super) fn next_check(&self, silence: Duration) -> Option<Instant> {
        let silence_ends = self.silent_since.map(|since| since + silence);
        let roll_call_ends = self.roll_call.as_ref().map(|roll_call| roll_call.ends);
        silence_ends.into_iter().chain(roll_call_ends).min()
    }
}
