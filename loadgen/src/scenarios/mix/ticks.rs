//! The periodic work of every node. It checks the activation pointer, reports the applied epoch, reads the cooldowns and
//! publishes its positions. It also claims the duties and the custody of its event batches.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::record::status::{ApplyStatus, StatusRecord};
use coordproto::slot::{RetentionSettings, STATUS};
use engine::env::Instant;
use engine::lease::LeaseClaim;
use engine::slots::config::{ActiveRevision, RevisionBody};
use engine::slots::custody::CustodyAnswer;
use engine::store::Store;
use futures_util::future::join_all;

use super::context::{Context, Node};
use super::model::{Violation, holds};
use super::operators;
use super::schedule::Share;
use crate::scenarios::fleet;

/// The logs that a node applies and the trim shortens.
pub(super) const DOMAINS: [&str; 3] = ["tracker", "knowledge", "memory"];

/// A node's tick for a duty: claims it for `ttl`, and does the work if it holds the duty.
pub(super) async fn duty<S: Store>(ctx: &Context<S>, name: &str, ttl: Duration, number: u64, due: Instant) {
    let node = ctx.node(number);
    let resource = Resource::parse(&format!("worker:{name}")).expect("a duty has a name");
    let request = LeaseRequest::new(resource, node.owner.as_str(), ttl);
    let claimed = fleet::attempt(&ctx.fleet, &node.leases, "duties/claim", due, &request).await;
    match (name, claimed) {
        ("integrations", Ok(LeaseClaim::Held(_))) => operators::reconcile(ctx, node).await,
        ("maintenance", Ok(LeaseClaim::Held(_))) => operators::upkeep(ctx, node, ctx.now()).await,
        // The scheduler's dispatches have their own schedule, and learning does not use the coordination store.
        _ => {}
    }
}

/// A node checks the pointer, applies a new revision, reports it, and reads the other nodes' reports.
pub(super) async fn reconcile<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    const FAMILY: &str = "status";
    let run = &ctx.run;
    let node = ctx.node(number);
    let before = ctx.models.activations.lock().newest();
    if let Ok(target) = run.ask("config/target", due, Option::is_some, node.config().target()).await {
        let verdict = ctx.models.activations.lock().told(before, target.as_ref());
        ctx.judge(verdict, format_args!("pointer read by {}", node.id));
        if let Some(target) = target.filter(|target| target.epoch > node.applied.load(Ordering::Relaxed)) {
            apply(ctx, node, &target).await;
        }
    }
    let epoch = node.applied.load(Ordering::Relaxed);
    let sent = ctx.now();
    let report = StatusRecord { epoch, revision: "r".into(), status: ApplyStatus::Ok, error: String::new() };
    ctx.models.members.lock().sending(FAMILY, &node.id, epoch);
    if run.ask("status/record", sent, |()| true, node.status().record_apply(&node.id, &report)).await.is_ok() {
        let age = STATUS.age.of(&RetentionSettings::default()).unwrap_or(Duration::MAX);
        ctx.models.members.lock().stands_for(FAMILY, &node.id, (sent, ctx.now()), age);
    }
    let began = ctx.now();
    if let Ok(fleet) = run.ask("status/fleet", began, |_| true, node.status().fleet()).await {
        let rows: Vec<_> = fleet.nodes.into_iter().map(|node| (node.node, node.report.epoch)).collect();
        let verdict = ctx.models.members.lock().listed(FAMILY, (began, ctx.now()), &rows);
        ctx.judge(verdict, format_args!("statuses read by {}", node.id));
    }
}

async fn apply<S: Store>(ctx: &Context<S>, node: &Node<S>, target: &ActiveRevision) {
    let before = ctx.models.activations.lock().newest();
    let payload = node.config().payload(&target.revision);
    let is_body = |told: &RevisionBody| matches!(told, RevisionBody::Body(_));
    let verdict = match ctx.run.ask("config/payload", ctx.now(), is_body, payload).await {
        Ok(RevisionBody::Body(body)) => ctx.models.activations.lock().body(&target.revision, &body),
        Ok(RevisionBody::NotCurrent(current)) => ctx.models.activations.lock().told(before, current.as_ref()),
        Err(_) => return,
    };
    ctx.judge(verdict, format_args!("payload of {}", target.revision));
    ctx.list("secrets/list", node.secrets(), ctx.now()).await;
    node.applied.fetch_max(target.epoch, Ordering::Relaxed);
}

pub(super) async fn pull<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let node = ctx.node(number);
    let began = ctx.now();
    let at = ctx.wall();
    if let Ok(cooling) = ctx.run.ask("cooldowns/since", due, |_| true, node.cooldowns().active(at)).await {
        let rows: Vec<_> = cooling.iter().map(|cooling| (cooling.credential.to_string(), cooling.until)).collect();
        let verdict = ctx.models.cooldowns.lock().read(began, at, &rows);
        ctx.judge(verdict, format_args!("cooldowns read by {}", node.id));
    }
}

/// A node publishes its position in every log. Every fourth time it reads the positions back first, as after a restart.
pub(super) async fn positions<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let id = &ctx.node(number).id;
    let table = &ctx.node(number).positions().nodes;
    let again = (number / ctx.nodes.len() as u64).is_multiple_of(Share::READ_BACK);
    let all = DOMAINS.map(async |domain| {
        let name = format!("{id} {domain}");
        if again && let Some(mut position) = ctx.take(&name) {
            ctx.read("positions_node/get", table, &mut position, due).await;
            ctx.give_back(position);
        }
        ctx.raise("positions_node/record", table, &name, if again { ctx.now() } else { due }).await;
    });
    join_all(all).await;
}

/// A node claims custody of a batch of events that it wrote. Some batches have two writers, and the second one asks again later.
pub(super) async fn custody<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let batch = format!("b{number}");
    let claim = async |number: u64, due| {
        let node = ctx.node(number);
        let claim = node.custody().claim(&batch, &node.id);
        let copy = ctx.run.ask("custody/claim", due, |copy| *copy == CustodyAnswer::Keep, claim).await?;
        Ok::<_, Error>(if let CustodyAnswer::Delete(keeper) = copy { keeper } else { node.id.clone() })
    };
    let writers = if number.is_multiple_of(Share::BATCH_TWICE) { 2 } else { 1 };
    let mut told = join_all((0..writers).map(|writer| claim(number + writer, due))).await;
    if writers == 2 {
        told.push(claim(number + 1, ctx.now()).await);
    }
    let keepers: BTreeSet<_> = told.into_iter().flatten().collect();
    let claimed = keepers.iter().all(|keeper| [number, number + 1].iter().any(|n| ctx.node(*n).id == *keeper));
    ctx.judge(holds(keepers.len() <= 1, Violation::WinnersDoubled), &batch);
    ctx.judge(holds(claimed, Violation::Record), &batch);
}
