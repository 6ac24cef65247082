//! Keeps the posture and the node's status current, on a timer of their own.
//!
//! An apply that hangs holds up the poll, and must not hold up the posture. Uses [`coordproto::posture`]. Tests:
//! `control/tests`.

use std::time::Duration;

use coordproto::posture::track::Event;
use coordproto::posture::{Report, Rule};

use super::Shared;
use crate::plane::on;
use crate::support::race::unless;

impl Shared {
    pub(super) async fn observe(&self) {
        loop {
            self.read_plane().await;
            self.decide();
            self.stamp().await;
            unless(self.look.notified(), self.deps.env.sleep(self.interval().min(self.until_grace()))).await;
        }
    }

    /// The time until propagation no longer explains a lag.
    fn until_grace(&self) -> Duration {
        let preview = self.preview();
        match preview.rule {
            Rule::Propagating => self.options.timing.grace().saturating_sub(preview.evidence.late),
            _ => Duration::MAX,
        }
    }

    /// Reads what the posture needs, within its share of the interval. A converged node probes the pointer only.
    pub(super) async fn read_plane(&self) {
        let env = &self.deps.env;
        let plane = &self.deps.plane;
        let timing = self.options.timing;
        let by = env.now() + timing.read_within();
        let lag = self.preview().evidence;
        // The reports come first: one about an epoch that the pointer does not name yet would not count.
        if self.is_behind() && (!lag.failures.is_empty() || lag.late >= timing.grace()) {
            let fleet = env.within(by, async { on!(plane, store => store.status().fleet().await) }).await;
            self.note(match fleet {
                Ok(Ok(fleet)) => Event::Reports(
                    fleet
                        .nodes
                        .into_iter()
                        .map(|row| Report {
                            epoch: row.report.epoch,
                            status: row.report.status,
                            age: row.reported_at.duration_until(fleet.clock).try_into().unwrap_or_default(),
                            node: row.node,
                        })
                        .collect(),
                ),
                Ok(Err(_)) | Err(_) => Event::ReportsUnknown,
            });
        }
        let known = self.target.borrow().clone().filter(|_| !self.is_behind());
        let target = async {
            match &known {
                Some(known) => on!(plane, store => store.config().target_after(known).await),
                None => on!(plane, store => store.config().target().await),
            }
        };
        match env.within(by, Box::pin(target)).await {
            Ok(Ok(target)) => {
                if self.see(target.as_ref()) {
                    self.wake.notify_one();
                }
            }
            Ok(Err(unknown)) => {
                self.note(Event::PointerUnknown);
                self.doubt(&unknown);
            }
            Err(_) => {
                self.note(Event::PointerUnknown);
                self.deps.runtime.doubts().unread();
            }
        }
    }

    /// Writes this node's status again. The fleet forgets a node that stops doing so.
    pub(super) async fn stamp(&self) {
        let _one = self.stamping.lock().await;
        let Some(report) = self.state.lock().report.clone() else { return };
        let node = &self.options.node;
        if let Err(error) = on!(&self.deps.plane, store => store.status().record_apply(node, &report).await) {
            tracing::warn!(%error, "status_not_written");
        }
    }
}
