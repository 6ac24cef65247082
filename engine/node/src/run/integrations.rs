//! Starts the integration reconcile loop in a node with the role `workers`.
//!
//! Uses [`crate::integrations`]. Tests: `engine/node/tests/node/together/integrations.rs`.

use engine::tasks::{self, Task};
use tokio::sync::oneshot;

use crate::control::{Control, Dependencies};
use crate::http::Api;
use crate::integrations::{self, Options};

/// The loop's task, and what ends it. Empty on a node without the role.
pub(super) struct Running(Option<(oneshot::Sender<()>, Task<()>)>);

/// The loop claims nothing without a company, so it cannot disturb a restore.
pub(super) fn start(runs_duties: bool, control: &Control, api: &Api) -> Running {
    if !runs_duties {
        return Running(None);
    }
    let Dependencies { env, plane, runtime, .. } = control.deps();
    let options = Options {
        env: env.clone(),
        node: control.node().to_owned(),
        plane: plane.clone(),
        runtime: runtime.clone(),
        posture: control.watch(),
        faults: api.faults().clone(),
    };
    let (control, (stop, mut stopped)) = (control.clone(), oneshot::channel());
    let task = tasks::spawn(async move {
        tokio::select! {
            // Before the first poll, the company is the one on this node's disk.
            () = control.polled() => integrations::run(options, async { drop(stopped.await) }).await,
            _ = &mut stopped => {}
        }
    });
    Running(Some((stop, task)))
}

impl Running {
    /// Ends the loop, and hands its duty over.
    pub(super) async fn stop(self) {
        if let Some((stop, task)) = self.0 {
            drop(stop);
            task.join().await;
        }
    }
}
