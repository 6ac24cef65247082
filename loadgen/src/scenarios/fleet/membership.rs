//! Listings of the nodes, checked against the model. Each node lists them on its heartbeat, certified by the renewal of its own
//! presence. A watcher lists them once a second, certified by the leader, also while no presence can be renewed.

use std::collections::HashSet;
use std::time::Duration;

use coordproto::key::KeyClass;
use engine::env::Instant;
use engine::lease::Leases;
use engine::store::{ReadConsistency, Store};

use super::Context;

/// Interval between the watcher's listings.
const EVERY: Duration = Duration::from_secs(1);

/// Lists the nodes at `first` and every second after it, until the run is over.
pub(super) async fn watch<S: Store>(ctx: Context, leases: Vec<Leases<S>>, first: Instant) {
    const OP: &str = "membership/leader";
    let mut at = first;
    // The leases are never empty, so the run decides when this ends.
    for leases in leases.iter().cycle() {
        if ctx.run.before(at).await {
            break;
        }
        list(&ctx, leases, OP, at, &ReadConsistency::Leader, ctx.run.env.now()).await;
        at = at + EVERY;
    }
    ctx.run.record_dropped(ctx.run.recorder.op(OP), std::iter::successors(Some(at), |at| Some(*at + EVERY)));
}

/// Makes a listing that was due at `due`. It must contain every node that was there from `began` until the answer.
pub(super) async fn list<S: Store>(
    ctx: &Context,
    leases: &Leases<S>,
    op: &str,
    due: Instant,
    certified: &ReadConsistency,
    began: Instant,
) {
    let Ok(views) = ctx.run.ask(op, due, |_| true, leases.list(&KeyClass::node(), certified)).await else { return };
    let live = ctx.model.live_throughout(began, ctx.run.env.now(), "node:");
    let listed: HashSet<_> = views.iter().map(|view| (view.resource.name(), &*view.owner, view.epoch)).collect();
    let missed = live.iter().filter(|(name, owner, epoch)| !listed.contains(&(&**name, &**owner, *epoch))).count();
    if missed > 0 {
        tracing::error!(missed, listed = views.len(), ?certified, "membership_short");
        ctx.run.found.lock().memberships_short += 1;
    }
}
