//! The nodes that report to a placer: which of them live, and which get seats.
//!
//! A presence outlasts its process by a TTL, so only a report shows that a node lives. Uses `plan`. Rules:
//! `docs/internals/shards.md`. Tests: `engine/tests/engine/shards/faults.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::messages::{BalancerStatus, PlacerOrder};
use super::plan::{CandidateNode, NodeStanding};
use crate::env::Instant;

/// After this many ticks without a report, a node is silent. It reports in each sweep, and again in each tick without a
/// receipt. Ticks leave out the time in which the placer stalled.
const SILENT_TICKS: u32 = 8;

/// After this many ticks without a report about its order, a node is silent. It reports in each tick while it claims.
const ORDER_SILENT_TICKS: u32 = 3;

/// For how long a report shows that its node asks now.
const REPORT_FRESH_TIME: Duration = Duration::from_secs(1);

/// How long free seats wait for a node that will probably ask.
pub(super) const EXPECTED_NODE_WAIT: Duration = Duration::from_secs(5);

/// After this many short lives in a row, a node is on probation. A node that failed only once gets its seats back.
const SHORT_LIVES_MAX: u32 = 2;

/// For how long a short life counts. A supervisor waits up to five minutes before a restart.
const SHORT_LIFE_MEMORY: Duration = Duration::from_secs(10 * 60);

/// Recognises a crash loop under one name. Each of its lives begins after the last one's presence, so no taker is silent then.
#[derive(Default)]
pub(super) struct ShortLives {
    by_node: BTreeMap<String, ShortLifeStreak>,
}

/// The lives in a row that asked for seats and ended as newcomers.
struct ShortLifeStreak {
    lives: u32,
    /// The last report of the last one.
    heard_at: Instant,
}

impl ShortLives {
    /// Notes the end of a node's presence.
    #[inline]
    pub(super) fn note_end(&mut self, id: &str, member: &ReportingNode) {
        self.by_node.retain(|_, streak| member.heard_at.since(streak.heard_at) < SHORT_LIFE_MEMORY);
        if member.is_new_taker() {
            let lives = self.by_node.get(id).map_or(0, |streak| streak.lives);
            self.by_node.insert(id.to_owned(), ShortLifeStreak { lives: lives + 1, heard_at: member.heard_at });
        } else if !member.status.is_newcomer {
            self.by_node.remove(id);
        }
    }

    pub(super) fn is_crash_loop(&self, id: &str, now: Instant) -> bool {
        let Some(streak) = self.by_node.get(id) else { return false };
        now.since(streak.heard_at) < SHORT_LIFE_MEMORY && streak.lives >= SHORT_LIVES_MAX
    }
}

/// A node that reports to this placer.
pub(super) struct ReportingNode {
    pub(super) status: BalancerStatus,
    /// When its presence began.
    pub(super) joined_at: Instant,
    pub(super) heard_at: Instant,
    /// Whether its last lives under this name were short.
    follows_short_lives: bool,
    silent_ticks: u32,
    /// When it last stopped to ask for seats.
    stopped_asking_at: Option<Instant>,
    pub(super) order: Option<OpenOrder>,
}

/// An order that its node has not finished.
pub(super) struct OpenOrder {
    pub(super) order: PlacerOrder,
    silent_ticks: u32,
}

impl ReportingNode {
    pub(super) fn new(joined_at: Instant, follows_short_lives: bool) -> ReportingNode {
        ReportingNode {
            status: BalancerStatus::default(),
            joined_at,
            heard_at: joined_at,
            follows_short_lives,
            silent_ticks: 0,
            stopped_asking_at: None,
            order: None,
        }
    }

    pub(super) fn hear(&mut self, status: BalancerStatus, now: Instant) {
        if self.status.asks && !status.asks {
            self.stopped_asking_at = Some(now);
        }
        if let Some(open) = self.order.as_mut().filter(|open| open.order.number == status.order) {
            open.silent_ticks = 0;
            if !status.is_claiming {
                self.order = None;
            }
        }
        self.status = status;
        self.heard_at = now;
        self.silent_ticks = 0;
    }

    pub(super) fn begin_order(&mut self, order: PlacerOrder) {
        self.order = Some(OpenOrder { order, silent_ticks: 0 });
    }

    /// Whether it may still be claiming seats that the map shows as its own.
    pub(super) fn has_open_offer(&self) -> bool {
        self.order.as_ref().is_some_and(|open| !open.order.offer.is_empty())
    }

    /// The order that the node has not confirmed.
    pub(super) fn unconfirmed_order(&self) -> Option<&OpenOrder> {
        self.order.as_ref().filter(|open| open.order.number != self.status.order)
    }

    /// Returns the node's order if the node has just become silent.
    pub(super) fn tick(&mut self) -> Option<PlacerOrder> {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        let open = self.order.as_mut()?;
        open.silent_ticks += 1;
        if open.silent_ticks <= ORDER_SILENT_TICKS {
            return None;
        }
        self.silent_ticks = SILENT_TICKS + 1;
        self.order.take().map(|open| open.order)
    }

    pub(super) fn is_live(&self) -> bool {
        self.silent_ticks <= SILENT_TICKS
    }

    /// Whether its silence would look like a crash loop: it has asked for seats, is new, and has not left.
    pub(super) fn is_new_taker(&self) -> bool {
        let has_asked = self.status.asks || self.stopped_asking_at.is_some();
        has_asked && self.status.is_newcomer && !self.status.about.withdrawn
    }

    fn standing(
        &self,
        now: Instant,
        expected_nodes_until: Instant,
        new_takers_heard_at: Option<Instant>,
    ) -> NodeStanding {
        let follows_silent_taker = new_takers_heard_at.is_some_and(|heard_at| heard_at < self.joined_at);
        let is_on_probation = self.status.is_newcomer && (follows_silent_taker || self.follows_short_lives);
        if self.status.asks {
            return if is_on_probation { NodeStanding::OnProbation } else { NodeStanding::Taking };
        }
        // A later newcomer is not expected. Otherwise a crash loop would delay every move.
        let started_with_placer = (self.joined_at <= expected_nodes_until).then_some(expected_nodes_until);
        let is_expected =
            self.stopped_asking_at.or(started_with_placer).is_some_and(|since| now < since + EXPECTED_NODE_WAIT);
        if is_expected && !is_on_probation { NodeStanding::Expected } else { NodeStanding::Idle }
    }
}

impl OpenOrder {
    /// Whether a whole tick has passed since it was sent.
    pub(super) fn is_overdue(&self) -> bool {
        self.silent_ticks > 1
    }
}

/// The live nodes, in the order of their ids. The placer has waited for nodes until `expected_nodes_until`.
#[inline]
pub(super) fn candidates(
    members: &BTreeMap<String, ReportingNode>,
    now: Instant,
    expected_nodes_until: Instant,
) -> Vec<CandidateNode<'_>> {
    // A new taker that has not reported since a later node joined may be that node's last life in a crash loop.
    let new_takers_heard_at =
        members.values().filter(|member| member.is_new_taker()).map(|member| member.heard_at).min();
    let live = members.iter().filter(|(_, member)| member.is_live());
    live.map(|(id, member)| CandidateNode {
        id,
        status: &member.status,
        standing: member.standing(now, expected_nodes_until, new_takers_heard_at),
        is_fresh: now.since(member.heard_at) <= REPORT_FRESH_TIME,
        is_busy: member.order.is_some(),
    })
    .collect()
}
