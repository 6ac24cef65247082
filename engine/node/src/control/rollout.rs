//! How far an activation has come, on every live node.
//!
//! Uses the fleet's status rows and the pointer. Tests: in this file, and `control/tests`.

use std::collections::BTreeMap;

use coordproto::presence::is_transient;
use coordproto::record::status::ApplyStatus;
use engine::slots::config::Target;
use jiff::SignedDuration;

use super::{ActivateError, Control};
use crate::api::config::{ActiveRollout, NodeProgress, Progress, Rollout};
use crate::api::fleet::NodeView;
use crate::cluster::monitor::nodes::silence;
use crate::plane::on;
use crate::status::fleet::bare;

/// An undo moves the pointer, and marks what it undid within this time.
const MARKED_WITHIN: SignedDuration = SignedDuration::from_secs(2);

/// The rollout of the active revision. `None` before the first activation.
pub(crate) async fn active(control: &Control) -> Result<Option<ActiveRollout>, ActivateError> {
    let Some(target) = control.0.pointer().await? else { return Ok(None) };
    let rollout = Box::pin(control.rollout(&target.revision, target.epoch)).await?;
    let confirm_seconds_left = control.0.time_left(&target).await?.map(|left| left.as_secs());
    let Target { revision, epoch, activated_at, .. } = target;
    Ok(Some(ActiveRollout { rollout, revision, epoch, activated_at, confirm_seconds_left }))
}

impl Control {
    /// How far the activation of `revision` at `epoch` has come.
    ///
    /// # Errors
    /// Unknown, when the store cannot be read.
    pub async fn rollout(&self, revision: &str, epoch: u64) -> Result<Rollout, ActivateError> {
        let plane = &self.0.deps.plane;
        let target = self.0.pointer().await?;
        if let Some(target) = target
            && target.revision != revision
        {
            let undone = on!(plane, store => store.config().undone().await)?;
            let undone = undone.is_some_and(|undone| undone.revision == revision);
            let since = target.activated_at.duration_until(self.0.deps.env.wall());
            let progress = match undone {
                true => Progress::Undone,
                false if since < MARKED_WITHIN => Progress::Running,
                false => Progress::Superseded,
            };
            return Ok(Rollout { progress, nodes: Vec::new() });
        }
        // `--wait` asks several times a second, so this reads nothing about the seats.
        let present = plane.node_leases().await.map_err(|error| match error {
            engine::Error::Unknown(unknown) => ActivateError::Unknown(unknown),
            error => ActivateError::NotFound(error.to_string()),
        })?;
        let mut live: BTreeMap<String, NodeView> =
            present.iter().map(bare).map(|id| (id.clone(), NodeView { id, ..NodeView::default() })).collect();
        // Without the reports, every result stays open, and the caller asks again.
        if let Ok(reports) = on!(plane, store => store.status().fleet().await) {
            // Such a client node has probably ended, and never returns.
            let lease_ttl = on!(plane, store => store.lease_ttl());
            for lease in present.iter().filter(|lease| is_transient(&bare(lease))) {
                if silence(lease, lease_ttl, reports.clock).is_some() {
                    live.remove(&bare(lease));
                }
            }
            for row in reports.nodes {
                // The report of a node that has left stays for a minute.
                if let Some(node) = live.get_mut(&row.node) {
                    node.add_report(row.report);
                }
            }
        }
        let nodes: Vec<NodeProgress> = live.into_values().map(|node| part_of(node, revision, epoch)).collect();
        Ok(Rollout { progress: judge(&nodes), nodes })
    }
}

/// A later epoch of the same revision counts too: it is a reload. Another revision's is from before the store was restored.
fn part_of(node: NodeView, revision: &str, epoch: u64) -> NodeProgress {
    let current =
        node.config_epoch.is_some_and(|own| own >= epoch) && node.config_revision.as_deref() == Some(revision);
    let applied = node.config_status.filter(|_| current).map(|status| status == ApplyStatus::Ok);
    NodeProgress { node: node.id, applied, error: node.config_error.filter(|_| current) }
}

fn judge(nodes: &[NodeProgress]) -> Progress {
    let count = |state| nodes.iter().filter(|node| node.applied == state).count();
    match (count(None), count(Some(true)), count(Some(false))) {
        (0, 0, 0) | (1.., _, _) => Progress::Running,
        (0, _, 0) => Progress::Converged,
        (0, 0, _) => Progress::RefusedByAll,
        (0, _, _) => Progress::RefusedBySome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollout_ends_when_every_live_node_has_an_answer() {
        let judged = |parts: &[Option<bool>]| {
            let part = |applied: &Option<bool>| NodeProgress { node: String::new(), applied: *applied, error: None };
            judge(&parts.iter().map(part).collect::<Vec<_>>())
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
        let applied = |node, revision| part_of(node, revision, 4).applied;
        assert_eq!(applied(node(None, None), "cfg-1"), None);
        assert_eq!(applied(node(Some(3), Some(ApplyStatus::Ok)), "cfg-1"), None);
        assert_eq!(applied(node(Some(4), Some(ApplyStatus::Ok)), "cfg-1"), Some(true));
        assert_eq!(applied(node(Some(5), Some(ApplyStatus::Error)), "cfg-1"), Some(false));
        assert_eq!(applied(node(Some(40), Some(ApplyStatus::Ok)), "cfg-2"), None, "from before a restore");
    }
}
