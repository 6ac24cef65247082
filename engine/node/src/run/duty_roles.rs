//! The roles `ingress` and `workers`, and the duties that need no role: when they begin, and how they stop.
//!
//! Uses [`crate::duties`], which decides what this node may hold. Tests: `engine/node/tests/node/together/roles.rs`.

use crewlet_state::support::race::unless;
use futures_util::future::{BoxFuture, FutureExt, MaybeDone, maybe_done};
use tokio::sync::watch;

use super::boot::BootedNode;
use crate::control::Control;
use crate::duties::{self, Parts};
use crate::http::Api;

/// The duties of a node.
pub(super) struct DutyRoles {
    /// Dropping it asks each duty to release its lease and end.
    stop_signal: watch::Sender<()>,
    /// Spawns the duties, and waits for them.
    /// It may be awaited twice, because a node without duties completes it early.
    all_duties: MaybeDone<BoxFuture<'static, ()>>,
}

impl DutyRoles {
    /// Prepares the duties, and takes the backup schedule from `booted`. No duty begins before [`DutyRoles::run`].
    pub(super) fn new(booted: &mut BootedNode, control: &Control, api: &Api) -> DutyRoles {
        let (mut parts, stop_signal) = Parts::of(control);
        parts.faults = api.faults().clone();
        parts.sources = api.sources().clone();
        parts.is_non_member = booted.is_non_member();
        parts.backups = booted.backups.take().map(|schedule| (booted.site.clone(), schedule));

        let control = control.clone();
        let roles = booted.node_settings.roles.clone();
        let has_api = booted.has_api;
        let present = api.presence().subscribe();
        let all_duties = async move {
            unless(parts.stop.changed(), control.polled()).await;
            duties::run(parts, &roles, has_api, present).await;
        };
        DutyRoles { stop_signal, all_duties: maybe_done(all_duties.boxed()) }
    }

    /// Begins the duties after the control plane's first poll. They keep running if the returned future is dropped.
    pub(super) async fn run(&mut self) {
        (&mut self.all_duties).await;
    }

    /// Asks the duties to stop now. The returned future waits until they have ended.
    pub(super) fn request_stop(self) -> impl Future<Output = ()> {
        drop(self.stop_signal);
        self.all_duties
    }
}
