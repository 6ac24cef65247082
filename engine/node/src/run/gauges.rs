//! Starts the duty of the fleet's gauges in a node that serves `/metrics`.
//!
//! Uses [`crate::gauges`]. Tests: `engine/node/tests/node/gauges.rs`.

use engine::tasks::{self, Task};
use tokio::sync::oneshot;

use crate::control::{Control, Dependencies};
use crate::gauges::{self, Options};
use crate::http::Api;

/// The task ends after `stop`, when it has handed the duty over. It needs no company, because it uses no fencing token.
pub(super) fn start(control: &Control, api: &Api, mut stop: oneshot::Receiver<()>) -> Task<()> {
    let Dependencies { env, plane, runtime, .. } = control.deps();
    let options = Options {
        env: env.clone(),
        plane: plane.clone(),
        runtime: runtime.clone(),
        posture: control.watch(),
        faults: api.faults().clone(),
        sources: api.sources().clone(),
    };
    let (control, mut present) = (control.clone(), api.presence().subscribe());
    // An earlier reading would lack this node and its company.
    let may_start = async move {
        control.polled().await;
        drop(present.wait_for(|present| *present).await);
    };
    tasks::spawn(async move {
        tokio::select! {
            () = may_start => gauges::run(options, async { drop(stop.await) }).await,
            _ = &mut stop => {}
        }
    })
}
