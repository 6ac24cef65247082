//! Keeps the node's posture and its status record current.
//!
//! This loop is separate from the poll loop, because an apply runs inside a poll and can hang. The posture must change
//! precisely then. Uses [`nodeproto::posture`]. Tests: `control/tests/posture.rs`.

use std::time::Duration;

use crewlet_state::support::race::unless;
use nodeproto::posture::track::Event;
use nodeproto::posture::{Report, Rule};

use super::SharedControl;

impl SharedControl {
    pub(super) async fn posture_loop(&self) {
        loop {
            self.read_posture_inputs().await;
            self.decide_posture();
            self.write_status().await;
            unless(
                self.decide_now.notified(),
                self.deps.env.sleep(self.next_poll_interval().min(self.until_grace_ends())),
            )
            .await;
        }
    }

    /// The time until this node's lag exceeds the grace of a rollout.
    fn until_grace_ends(&self) -> Duration {
        let preview = self.preview_posture();
        match preview.rule {
            Rule::Propagating => self.options.timing.grace().saturating_sub(preview.evidence.late),
            _ => Duration::MAX,
        }
    }

    /// Reads what the posture needs, within its share of the interval. A converged node probes the pointer only.
    pub(super) async fn read_posture_inputs(&self) {
        let env = &self.deps.env;
        let fleet_store = &self.deps.fleet_store;
        let timing = self.options.timing;
        let by = env.now() + timing.read_within();
        let lag = self.preview_posture().evidence;
        // Read the reports first, so that the pointer is at least as new as they are.
        // The posture ignores a report about any other epoch than the pointer's.
        if self.is_behind() && (!lag.failures.is_empty() || lag.late >= timing.grace()) {
            let fleet = env.within(by, async { fleet_store.status().fleet().await }).await;
            self.track(match fleet {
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
                Some(known) => fleet_store.config().target_after(known).await,
                None => fleet_store.config().target().await,
            }
        };
        match env.within(by, Box::pin(target)).await {
            Ok(Ok(target)) => {
                if self.note_pointer(target.as_ref()) {
                    self.poll_now.notify_one();
                }
            }
            Ok(Err(unknown)) => {
                self.track(Event::PointerUnknown);
                self.note_failed_read(&unknown);
            }
            Err(_) => {
                self.track(Event::PointerUnknown);
                self.deps.runtime.doubts().unread();
            }
        }
    }

    /// Writes the result of this node's last attempt. The record expires, so the loop writes it again in each round.
    pub(super) async fn write_status(&self) {
        let _only_writer = self.status_write.lock().await;
        let Some(report) = self.state.lock().report.clone() else { return };
        let node = &self.options.node;
        if let Err(error) = self.deps.fleet_store.status().record_apply(node, &report).await {
            tracing::warn!(%error, "status_not_written");
        }
    }
}
