//! What one node knows of a lease's waiters: their order, and how far a release has come.
//!
//! Uses [`coordproto::waiters`]. Tests: those of the parent module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use coordproto::lease::KnownVersion;
use coordproto::waiters::Notice;
use tokio::sync::{Notify, oneshot};

use crate::env::Instant;
use crate::lease::{Grant, Handover};

/// For how long after a request its repeat gets the same place.
const PLACE_KEPT_FOR: Duration = Duration::from_secs(5);

/// The most places of one lease that are kept for a repeat.
const KEPT_PLACES_MAX: usize = 256;

/// A time of arrival, and a node.
type Place = (i64, String);

#[derive(Default)]
pub(super) struct Line {
    node: String,
    /// When the waiters of this node arrived, and what wakes each.
    pub(super) own: BTreeMap<i64, Arc<Notify>>,
    /// The requests that ended without the lease: their owner, their arrival and their end.
    left: VecDeque<(Arc<str>, i64, Instant)>,
    /// The first waiter of each other node. It includes at least the one just ahead of this node.
    others: BTreeSet<Place>,
    /// Since when the first of `others` is silent, if it is the first of the fleet.
    silent_since: Option<Instant>,
    pub(super) granted: u64,
    /// When a request of this node last used the queue.
    pub(super) used: Option<Instant>,
    /// Until when a holder may release through this node.
    held_until: Option<Instant>,
    /// How many tasks of this process hold the lease, or have just held it.
    pub(super) own_holders: usize,
    /// The step of a release that no waiter of this node has acted on, with its fencing token.
    release: Option<(Cue, u64)>,
    /// The last write of a client's tenure through this node. Its release offers that without a read.
    last_grant: Option<Grant>,
    /// The fencing token of the last tenure that was offered or released.
    ended: u64,
    /// The token of the tenure that this node has offered, and the release that waits for the answer.
    offer: Option<(u64, oneshot::Sender<Handover>)>,
}

/// Why the first waiter acts.
pub(super) enum Cue {
    /// Its pause is over.
    Due,
    Offered(KnownVersion),
    Released(Option<KnownVersion>),
}

impl Line {
    pub(super) fn new(node: String) -> Line {
        Line { node, ..Line::default() }
    }

    pub(super) fn is_unused(&self, now: Instant, linger: Duration) -> bool {
        let may_release = self.own_holders > 0 || self.held_until.is_some_and(|until| now < until);
        let is_held = !linger.is_zero() && may_release;
        self.own.is_empty() && !is_held && self.used.is_none_or(|used| now >= used + linger)
    }

    /// Notes a write of the holder through this node, after which it may work for `time`.
    pub(super) fn held_for(&mut self, token: u64, time: Duration, now: Instant) {
        // The answer to a release can follow the next holder's grant.
        if token >= self.granted {
            self.granted = token;
            self.held_until = Some(now + time);
        }
        self.used = Some(now);
    }

    pub(super) fn note_grant(&mut self, grant: &Grant) {
        if grant.epoch >= self.granted && grant.epoch != self.ended {
            self.last_grant = Some(grant.clone());
        }
    }

    /// The last write of this tenure through this node, while its holder may still work.
    pub(super) fn take_grant(&mut self, is_meant: impl Fn(&Grant) -> bool, now: Instant) -> Option<Grant> {
        self.last_grant.take_if(|grant| is_meant(grant) && now < grant.sent + grant.lasts)
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.own.is_empty() || !self.others.is_empty()
    }

    pub(super) fn first_own(&self) -> Option<i64> {
        self.own.keys().next().copied()
    }

    pub(super) fn place(&self) -> Notice {
        Notice::Waiting { node: self.node.clone(), since: self.first_own(), granted: self.granted }
    }

    fn is_ahead(&self, (since, node): &Place) -> bool {
        self.first_own().is_none_or(|own| (*since, node) < (own, &self.node))
    }

    fn first_ahead(&self) -> Option<&Place> {
        self.others.first().filter(|place| self.is_ahead(place))
    }

    fn next_behind(&self) -> Option<&Place> {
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
        self.own.values().next().inspect(|first| first.notify_one());
    }

    /// Adds a request that arrives at the fleet's time `clock`, and returns its place.
    pub(super) fn join(&mut self, owner: &str, wake: Arc<Notify>, (clock, now): (i64, Instant)) -> i64 {
        self.left.retain(|(.., ended)| now < *ended + PLACE_KEPT_FOR);
        let earlier = self.left.iter().position(|(other, ..)| **other == *owner).and_then(|at| self.left.remove(at));
        // A slow clock must not put a request ahead of a known one.
        let known = self.own.keys().next_back().into_iter().chain(self.left.iter().map(|(_, since, _)| since));
        let last = known.chain(self.others.last().map(|(since, _)| since)).max();
        let new = last.map_or(clock, |last| clock.max(last.saturating_add(1)));
        let since = earlier.map_or(new, |(_, since, _)| since);
        self.own.insert(since, wake);
        since
    }

    /// Removes a request. With an owner, it keeps the place for a repeat.
    pub(super) fn leave(&mut self, since: i64, owner: Option<Arc<str>>, now: Instant) {
        self.own.remove(&since);
        self.left.extend(owner.map(|owner| (owner, since, now)));
        if self.left.len() > KEPT_PLACES_MAX {
            self.left.pop_front();
        }
        self.used = Some(now);
    }

    pub(super) fn take_cue(&mut self) -> Option<Cue> {
        self.release.take().filter(|(_, token)| *token >= self.granted).map(|(cue, _)| cue)
    }

    /// Begins an offer of the tenure with this token, if a request waits and the tenure is not known to be over.
    pub(super) fn offer(&mut self, token: u64) -> Option<oneshot::Receiver<Handover>> {
        if !self.has_waiters() || token == self.ended || token < self.granted {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        self.ended = token;
        self.offer = Some((token, answer));
        Some(answered)
    }

    fn end(&mut self, token: u64, handover: Handover) {
        self.ended = token;
        self.last_grant.take_if(|grant| grant.epoch == token);
        if let Some((_, answer)) = self.offer.take_if(|(offered, _)| *offered == token) {
            let _too_late = answer.send(handover);
        }
    }

    /// Returns whether to answer with this node's place. One node answers, however many wait.
    pub(super) fn hear(&mut self, notice: Notice) -> bool {
        match notice {
            Notice::Waiting { node, since, granted } if node != self.node => {
                let is_first = |line: &Line| line.others.first().is_some_and(|(_, first)| *first == node);
                let behind = self.next_behind().cloned();
                let was_first = is_first(self);
                self.others.retain(|(_, other)| *other != node);
                self.others.extend(since.map(|since| (since, node.clone())));
                self.granted = self.granted.max(granted);
                if was_first || is_first(self) {
                    self.silent_since = None;
                }
                return self.next_behind().is_some_and(|next| Some(next) != behind.as_ref());
            }
            // The releasing client may ask again at once, so its node must know that others wait.
            Notice::Releasing(token) => {
                self.last_grant.take_if(|grant| grant.epoch == token);
                return self.has_first_waiter();
            }
            Notice::Offered(offer) => {
                self.ended = offer.token;
                // A late notice must not hide a later step.
                if self.release.as_ref().is_none_or(|(_, last)| *last < offer.token) {
                    self.release = Some((Cue::Offered(offer), self.ended));
                }
            }
            Notice::Replaced(token) => self.end(token, Handover::Stored),
            Notice::Declined(token) => self.end(token, Handover::Overtaken),
            Notice::Released(token, release) => {
                self.end(token, Handover::Overtaken);
                if self.release.as_ref().is_none_or(|(_, last)| *last <= token) {
                    self.release = Some((Cue::Released(release), token));
                }
            }
            _ => {}
        }
        false
    }

    /// Removes a first node that is silent. Returns when to check again, if another node is still ahead.
    pub(super) fn skip_silent(&mut self, now: Instant, silence: Duration) -> Option<Instant> {
        if self.silent_since.take_if(|since| now >= *since + silence).is_some() {
            self.others.pop_first();
        }
        self.silent_since = self.first_ahead().map(|_| self.silent_since.unwrap_or(now));
        self.silent_since.map(|since| since + silence)
    }
}
