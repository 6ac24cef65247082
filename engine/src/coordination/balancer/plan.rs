//! Decides which node gets each free seat, and which nodes give seats up. It uses neither the store nor a clock.
//!
//! The seats of one placement are shared evenly, as far as the nodes' catalogs allow. A seat that is recalled, or held by a
//! node without a share, counts as one that will be free. So no other seat is recalled in its place.
//!
//! Uses `map` and [`coordproto::placement::shares`]. Rules: `docs/internals/shards.md`. Tests: `tests.rs`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};

use coordproto::placement::{NodeLoad, Placement, obstacle, shares};

use super::map::{SeatClass, SeatMap};
use super::messages::{BalancerStatus, ListSize, PlacerOrder, RecallOrder};

/// A live node, as the placer judges it.
pub(super) struct CandidateNode<'a> {
    pub(super) id: &'a str,
    pub(super) status: &'a BalancerStatus,
    pub(super) standing: NodeStanding,
    /// Whether it has reported just now. Seats are recalled only for such a node.
    pub(super) is_fresh: bool,
    /// Whether it works on an order, and gets no other yet.
    pub(super) is_busy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeStanding {
    /// It has a share, and claims what it is offered.
    Taking,
    /// It will probably ask within seconds, so its share of the free seats waits for it.
    Expected,
    /// It asks, but may be part of a crash loop. It gets only seats that no other node may hold.
    OnProbation,
    /// It gets no seats.
    Idle,
}

/// What a plan depends on beside the map and the nodes.
#[derive(Clone, Copy, Default)]
pub(super) struct PlanRules {
    /// Whether a free seat waits unless every catalog names it, and no surplus is recalled.
    pub(super) awaits_catalogs: bool,
    pub(super) may_recall: bool,
    /// Where the nodes begin that get a share's remainder, among nodes that are otherwise equal.
    pub(super) rotation: u64,
}

/// The orders, by node.
#[inline]
pub(super) fn plan(map: &SeatMap, candidates: &[CandidateNode<'_>], rules: PlanRules) -> BTreeMap<String, PlacerOrder> {
    let mut classes: Vec<_> = map.classes.iter().map(|class| (class, sharers_of(class, candidates))).collect();
    // Seats with few possible holders go first, and the others even out the loads.
    classes.sort_by_key(|(_, sharers)| sharers.len());

    let mut planner = MovePlanner::new(map, candidates, rules);
    for (class, sharers) in classes {
        let is_disputed = class.catalogs.len() < map.catalogs.by_digest.len();
        if sharers.is_empty() || (is_disputed && rules.awaits_catalogs) {
            continue;
        }
        let mut gaps = planner.share_gaps(class, &sharers);
        if rules.may_recall {
            planner.recall_withdrawn(class, &gaps);
            // The seats that wait for the catalogs will change the shares, and a moved seat would have to move back.
            if !rules.awaits_catalogs {
                planner.recall_surplus(class, &gaps);
            }
        }
        planner.offer(class, &mut gaps);
    }
    let drafts = planner.drafts.into_iter().filter(|(node, _)| !candidates[*node].is_busy);
    drafts.map(|(node, draft)| (candidates[node].id.to_owned(), draft.order)).collect()
}

/// The index of a [`CandidateNode`].
type NodeIndex = usize;

/// The nodes that share a class.
#[inline]
fn sharers_of(class: &SeatClass, candidates: &[CandidateNode<'_>]) -> Vec<NodeIndex> {
    let with_standing = |standings: &[NodeStanding]| {
        let may_hold = |CandidateNode { id, status, standing, .. }: &CandidateNode<'_>| {
            standings.contains(standing)
                && status.catalog.is_some_and(|digest| class.catalogs.contains(&digest))
                && obstacle(&class.placement, id, &status.about).is_none()
        };
        Vec::from_iter((0..candidates.len()).filter(|node| may_hold(&candidates[*node])))
    };
    let trusted = with_standing(&[NodeStanding::Taking, NodeStanding::Expected]);
    if trusted.is_empty() { with_standing(&[NodeStanding::OnProbation]) } else { trusted }
}

/// How many seats of a class a node lacks. It is negative above the node's share.
struct ShareGap {
    node: NodeIndex,
    missing: isize,
}

/// An order, and the sizes of its lists.
#[derive(Default)]
struct OrderDraft {
    order: PlacerOrder,
    offered: ListSize,
    recallable: ListSize,
    recalls: usize,
}

struct MovePlanner<'a> {
    candidates: &'a [CandidateNode<'a>],
    index_of: HashMap<&'a str, NodeIndex>,
    rotation: u64,
    /// The seats of one placement that a node holds. For the classes that are planned, its share counts instead.
    loads: HashMap<(&'a Placement, NodeIndex), usize>,
    /// The sum of each node's shares so far.
    totals: Vec<usize>,
    drafts: BTreeMap<NodeIndex, OrderDraft>,
}

impl<'a> MovePlanner<'a> {
    #[inline]
    fn new(map: &'a SeatMap, candidates: &'a [CandidateNode<'a>], rules: PlanRules) -> MovePlanner<'a> {
        let index_of: HashMap<&str, NodeIndex> = candidates.iter().map(|candidate| candidate.id).zip(0..).collect();
        let mut loads = HashMap::new();
        for class in &map.classes {
            for (id, seats) in &class.by_node {
                if let Some(node) = index_of.get(id.as_str()) {
                    *loads.entry((&class.placement, *node)).or_default() += seats.held.len();
                }
            }
        }
        let totals = vec![0; candidates.len()];
        MovePlanner { candidates, index_of, rotation: rules.rotation, loads, totals, drafts: BTreeMap::new() }
    }

    /// Computes the shares of a class, and how far each sharer is from its own.
    #[inline]
    fn share_gaps(&mut self, class: &'a SeatClass, sharers: &[NodeIndex]) -> Vec<ShareGap> {
        let mut sharers = sharers.to_vec();
        // The first sharers get the remainder, so those with the fewest seats so far go first.
        let first = (self.rotation % sharers.len() as u64) as usize;
        sharers.rotate_left(first);
        sharers.sort_by_key(|node| self.totals[*node]);
        let load_of = |node: &NodeIndex| {
            let held = class.held_by(self.candidates[*node].id);
            let of_placement = self.loads.get(&(&class.placement, *node)).copied().unwrap_or(0);
            NodeLoad { held, other: of_placement - held }
        };
        let loads: Vec<NodeLoad> = sharers.iter().map(load_of).collect();

        let mut gaps = Vec::with_capacity(sharers.len());
        for ((node, share), load) in sharers.into_iter().zip(shares(class.size, &loads)).zip(&loads) {
            self.loads.insert((&class.placement, node), load.other + share);
            self.totals[node] += share;
            gaps.push(ShareGap { node, missing: share.cast_signed() - load.held.cast_signed() });
        }
        gaps
    }

    /// Recalls the seats of withdrawn nodes, if another node can take them.
    #[inline]
    fn recall_withdrawn(&mut self, class: &SeatClass, gaps: &[ShareGap]) {
        let candidates = self.candidates;
        if gaps.iter().all(|gap| candidates[gap.node].standing == NodeStanding::Expected) {
            return;
        }
        for (id, seats) in &class.by_node {
            if let Some(node) = self.index_of.get(id.as_str())
                && candidates[*node].status.about.withdrawn
            {
                self.recall_from(*node, class, seats.held.len());
            }
        }
    }

    /// Recalls the surplus that the nodes below their share ask for now.
    #[inline]
    fn recall_surplus(&mut self, class: &SeatClass, gaps: &[ShareGap]) {
        let candidates = self.candidates;
        let is_taking = |gap: &&ShareGap| candidates[gap.node].standing != NodeStanding::Expected;
        // The shares add up to all seats, and a surplus is a negative gap. So the sum is the seats that no sharer holds, which
        // need no recall.
        let unheld: isize = gaps.iter().map(|gap| gap.missing).sum();
        // A node that has just dropped or lost a seat would probably do so again.
        let lacking = gaps.iter().filter(is_taking).filter(|gap| gap.missing > 0);
        let lacking: Vec<&ShareGap> = lacking.filter(|gap| candidates[gap.node].status.resting.is_empty()).collect();
        let demand: isize = lacking.iter().map(|gap| gap.missing).sum();
        if demand <= unheld {
            return;
        }
        let mut fresh_demand = 0;
        for gap in lacking {
            if candidates[gap.node].is_fresh {
                fresh_demand += gap.missing;
            } else {
                // An empty order makes the node report. The next plan can then recall seats for it.
                self.drafts.entry(gap.node).or_default();
            }
        }
        let mut wanted = fresh_demand - unheld;
        let mut above: Vec<&ShareGap> = gaps.iter().filter(|gap| gap.missing < 0).collect();
        above.sort_by_key(|gap| gap.missing);
        for gap in above {
            let count = wanted.min(-gap.missing);
            if count <= 0 {
                return;
            }
            wanted -= count;
            self.recall_from(gap.node, class, count.cast_unsigned());
        }
    }

    #[inline]
    fn recall_from(&mut self, node: NodeIndex, class: &SeatClass, count: usize) {
        let CandidateNode { id, status, .. } = &self.candidates[node];
        let recalls = self.drafts.get(&node).map_or(0, |draft| draft.recalls);
        let count = count.min(status.recalls_left - recalls);
        if count == 0 {
            return;
        }
        let Some(seats) = class.by_node.get(*id) else { return };
        let draft = self.drafts.entry(node).or_default();
        let among: Vec<String> = seats.held.iter().take_while(|seat| draft.recallable.admits(seat)).cloned().collect();
        let count = count.min(among.len());
        draft.recalls += count;
        draft.order.recalls.push(RecallOrder { count, among });
    }

    /// Gives out the free seats: first to their last holders, and then each to the node that lacks the most.
    #[inline]
    fn offer(&mut self, class: &SeatClass, gaps: &mut [ShareGap]) {
        if class.by_node.values().all(|seats| seats.free.is_empty()) {
            return;
        }
        let candidates = self.candidates;
        let resting: BTreeSet<&String> = gaps.iter().flat_map(|gap| &candidates[gap.node].status.resting).collect();
        let gap_of: HashMap<&str, usize> = gaps.iter().map(|gap| candidates[gap.node].id).zip(0..).collect();

        let mut spare = Vec::new();
        for (last_holder, seats) in &class.by_node {
            for seat in &seats.free {
                let gap = if resting.contains(seat) {
                    // Another node tries, even above its share.
                    let has_not_failed = |gap: &ShareGap| !candidates[gap.node].status.resting.contains(seat);
                    gaps.iter_mut().max_by_key(|gap| (has_not_failed(gap), gap.missing))
                } else {
                    gap_of.get(last_holder.as_str()).map(|index| &mut gaps[*index]).filter(|gap| gap.missing > 0)
                };
                match gap {
                    Some(gap) => self.offer_to(gap, seat),
                    None => spare.push(seat),
                }
            }
        }

        let mut by_gap: BinaryHeap<_> = gaps.iter().zip(0..).map(|(gap, at)| (gap.missing, Reverse(at))).collect();
        for seat in spare {
            let Some(mut largest) = by_gap.peek_mut() else { return };
            let (missing, Reverse(at)) = &mut *largest;
            *missing -= 1;
            self.offer_to(&mut gaps[*at], seat);
        }
    }

    /// The seat stays free for a later plan if the node cannot take it yet.
    #[inline]
    fn offer_to(&mut self, gap: &mut ShareGap, seat: &str) {
        gap.missing -= 1;
        let candidate = &self.candidates[gap.node];
        if candidate.standing == NodeStanding::Expected || candidate.is_busy {
            return;
        }
        let draft = self.drafts.entry(gap.node).or_default();
        if draft.offered.admits(seat) {
            draft.order.offer.push(seat.to_owned());
        }
    }
}
