//! The progress of an activation: each live node's result, and the verdict that `config apply --wait` ends with.
//!
//! No node coordinates a rollout. Each writes its own status, and any node can combine them on request.
//! Uses the pointer, the nodes' presence and their status records. Tests: in this file, and `control/tests`.

use std::collections::BTreeMap;

use coordproto::record::hints::is_transient;
use coordproto::record::status::ApplyStatus;
use crewlet_cluster::monitor::nodes::silence;
use crewlet_cluster::status::fleet::bare;
use engine::slots::config::ActiveRevision;
use jiff::SignedDuration;
use nodeproto::api::config::{ActiveRollout, NodeProgress, Progress, Rollout};
use nodeproto::api::fleet::NodeView;

use super::{ActivateError, Control, SharedControl};

/// An undo first moves the pointer, and then records what it undid. For this long, it looks like any other activation.
const UNDO_RECORD_DELAY: SignedDuration = SignedDuration::from_secs(2);

/// The rollout of the active revision. `None` before the first activation.
pub(crate) async fn active(control: &Control) -> Result<Option<ActiveRollout>, ActivateError> {
    let Some(target) = control.0.read_pointer().await? else { return Ok(None) };
    let rollout = Box::pin(control.rollout(&target.revision, target.epoch)).await?;
    let confirm_seconds_left = control.0.trial_time_left(&target).await?.map(|left| left.as_secs());
    let undo_target = Box::pin(control.0.undo_target(&target)).await?;
    let ActiveRevision { revision, epoch, activated_at, .. } = target;
    Ok(Some(ActiveRollout { rollout, revision, epoch, activated_at, confirm_seconds_left, undo_target }))
}

impl Control {
    /// How far the activation of `revision` at `epoch` has come.
    ///
    /// # Errors
    /// Unknown, when the store cannot be read.
    pub async fn rollout(&self, revision: &str, epoch: u64) -> Result<Rollout, ActivateError> {
        if let Some(target) = self.0.read_pointer().await?
            && target.revision != revision
        {
            let progress = self.0.progress_of_replaced(revision, &target).await?;
            return Ok(Rollout { progress, nodes: Vec::new() });
        }
        let live = self.0.live_nodes_with_reports().await?;
        let nodes: Vec<NodeProgress> = live.into_values().map(|node| node_progress(node, revision, epoch)).collect();
        Ok(Rollout { progress: overall_progress(&nodes), nodes })
    }
}

impl SharedControl {
    /// The verdict on a revision that `current` has replaced.
    async fn progress_of_replaced(&self, revision: &str, current: &ActiveRevision) -> Result<Progress, ActivateError> {
        let last_undone = self.deps.fleet_store.revisions().undone().await?;
        let replaced_for = current.activated_at.duration_until(self.deps.env.wall());
        if last_undone.is_some_and(|undone| undone.revision == revision) {
            Ok(Progress::Undone)
        } else if replaced_for < UNDO_RECORD_DELAY {
            Ok(Progress::Running)
        } else {
            Ok(Progress::Superseded)
        }
    }

    /// The nodes that a rollout waits for.
    /// `--wait` asks several times a second, so this reads nothing about their seats.
    async fn live_nodes_with_reports(&self) -> Result<BTreeMap<String, NodeView>, ActivateError> {
        let fleet_store = &self.deps.fleet_store;
        let present = fleet_store.node_leases().await.map_err(ActivateError::of_listing)?;
        let mut live: BTreeMap<String, NodeView> =
            present.iter().map(bare).map(|id| (id.clone(), NodeView { id, ..NodeView::default() })).collect();
        // Without the reports, every result stays open, and the caller asks again.
        if let Ok(reports) = fleet_store.status().fleet().await {
            // A client node with a generated id that has missed its renewals has probably ended, and never returns.
            let lease_ttl = fleet_store.lease_ttl();
            for lease in present.iter().filter(|lease| is_transient(&bare(lease))) {
                if silence(lease, lease_ttl, reports.clock).is_some() {
                    live.remove(&bare(lease));
                }
            }
            for row in reports.nodes {
                // Skip the reports of nodes that have left. The store keeps them for a minute.
                if let Some(node) = live.get_mut(&row.node) {
                    node.add_report(row.report);
                }
            }
        }
        Ok(live)
    }
}

/// One node's result, if its report is about this activation.
///
/// A later epoch of the same revision counts, because it is a reload. A later epoch of another revision does not: that
/// report is from before a restore of the store.
fn node_progress(node: NodeView, revision: &str, epoch: u64) -> NodeProgress {
    let current =
        node.config_epoch.is_some_and(|own| own >= epoch) && node.config_revision.as_deref() == Some(revision);
    let applied = node.config_status.filter(|_| current).map(|status| status == ApplyStatus::Ok);
    NodeProgress { node: node.id, applied, error: node.config_error.filter(|_| current) }
}

fn overall_progress(nodes: &[NodeProgress]) -> Progress {
    let has_result = |applied| nodes.iter().any(|node| node.applied == applied);
    if nodes.is_empty() || has_result(None) {
        Progress::Running
    } else if !has_result(Some(false)) {
        Progress::Converged
    } else if !has_result(Some(true)) {
        Progress::RefusedByAll
    } else {
        Progress::RefusedBySome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollout_ends_when_every_live_node_has_an_answer() {
        let judged = |parts: &[Option<bool>]| {
            let part = |applied: &Option<bool>| NodeProgress { node: String::new(), applied: *applied, error: None };
            overall_progress(&parts.iter().map(part).collect::<Vec<_>>())
        };
        for (parts, want) in [
            (&[][..], Progress::Running),
            (&[None, Some(true)], Progress::Running),
            (&[None, Some(false)], Progress::Running),
            (&[Some(true), Some(true)], Progress::Converged),
            (&[Some(true), Some(false)], Progress::RefusedBySome),
            (&[Some(false), Some(false)], Progress::RefusedByAll),
        ] {
            assert_eq!(judged(parts), want, "{parts:?}");
        }
    }

    #[test]
    fn node_counts_with_its_report_about_the_epoch() {
        let node = |epoch, status| {
            let config_revision = Some("cfg-1".to_owned());
            NodeView { config_epoch: epoch, config_revision, config_status: status, ..NodeView::default() }
        };
        let applied = |node, revision| node_progress(node, revision, 4).applied;
        assert_eq!(applied(node(None, None), "cfg-1"), None);
        assert_eq!(applied(node(Some(3), Some(ApplyStatus::Ok)), "cfg-1"), None);
        assert_eq!(applied(node(Some(4), Some(ApplyStatus::Ok)), "cfg-1"), Some(true));
        assert_eq!(applied(node(Some(5), Some(ApplyStatus::Error)), "cfg-1"), Some(false));
        assert_eq!(applied(node(Some(40), Some(ApplyStatus::Ok)), "cfg-2"), None, "from before a restore");
    }
}
