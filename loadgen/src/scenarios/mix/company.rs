//! Operations for the whole company: dispatches, trims, backups, log resizes, late work, and views for people.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::budget::BudgetScope;
use coordproto::record::hints::HintRecord;
use coordproto::record::objects::CollectionRecord;
use coordproto::record::position::{LogHold, LogMaintenance, MaintenanceAck, PublishAdmission};
use coordproto::window::Period;
use engine::env::Instant;
use engine::slots::fires::FireClaim;
use engine::slots::objects::BootRefused;
use engine::store::Store;
use futures_util::future::{join, join_all};

use super::context::{Context, Node, Table, applied};
use super::lifecycle::{Lifecycle, create_twice};
use super::model::{Monotonic, Violation, holds};
use super::operators;
use super::records::{Numbered, instant};
use super::schedule::Share;
use super::ticks::DOMAINS;
use super::turn::Turn;

/// The storage backend for the company's files.
const BACKEND: &str = "nats";

/// The pause between an operator's steps.
const STEP: Duration = Duration::from_millis(500);

/// Creates, changes and removes a record that two nodes compete for.
pub(super) async fn lifecycle<S: Store, R: Numbered>(
    ctx: &Context<S>,
    (number, due): (u64, Instant),
    ops: [&'static str; 4],
    table: impl Fn(&Node<S>) -> &Table<S, R>,
) {
    let tables = [table(ctx.node(number)), table(ctx.node(number + 1))];
    Lifecycle { ctx, tables, ops, name: format!("{}{number}", R::FAMILY), changes: (2, STEP) }.run(due).await;
}

/// An operator pauses a seat and resumes it.
pub(super) async fn pause<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let tables = [ctx.node(number).pauses(), ctx.node(number + 1).pauses()];
    let ops = ["pauses/pause", "pauses/get", "", "pauses/resume"];
    let name = ctx.handle((number % ctx.seats as u64) as usize);
    Lifecycle { ctx, tables, ops, name, changes: (2, STEP) }.run(due).await;
}

/// A seat leaves, and returns with a new mailbox.
pub(super) async fn mailbox<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let ops = ["mailboxes/create", "mailboxes/get", "mailboxes/update", "mailboxes/delete"];
    lifecycle(ctx, (number, due), ops, |node| node.mailboxes()).await;
}

/// A dispatch is due: the scheduler claims it before it fires. For some dispatches, the scheduler's successor claims at the same
/// time.
pub(super) async fn dispatch<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let fire = format!("f{number}");
    let at = ctx.wall();
    let nodes = if number.is_multiple_of(Share::FIRED_TWICE) { 2 } else { 1 };
    let claims = (0..nodes).map(|n| ctx.node(number + n).fires().claim_fire(&fire, at));
    ctx.compete(("fires/claim", &fire), due, |fire| *fire == FireClaim::Claimed, claims).await;
}

/// The trim: reads every position, hold and backup, and publishes a floor for each domain.
pub(super) async fn trim<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let positions = ctx.node(number).positions();
    let others = ctx.node(number + 1).positions();
    ctx.list("positions_node/list", &positions.nodes, due).await;
    ctx.list("positions_hold/list", &positions.holds, ctx.now()).await;
    ctx.list("positions_backup/list", &positions.backups, ctx.now()).await;
    for domain in DOMAINS {
        ctx.raise("positions_floor/publish", &positions.floors, domain, ctx.now()).await;
        if let Some(mut floor) = ctx.take(domain) {
            ctx.read("positions_floor/get", &others.floors, &mut floor, ctx.now()).await;
            ctx.give_back(floor);
        }
    }
}

/// A backup: places a hold for its duration, and records what it covers.
pub(super) async fn backup<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let ops = ["positions_hold/take", "", "positions_hold/update", "positions_hold/release"];
    lifecycle::<S, LogHold>(ctx, (number, due), ops, |node| &node.positions().holds).await;
    let backups = &ctx.node(number).positions().backups;
    let owner = format!("owner{}", number % 2);
    ctx.raise("positions_backup/record", backups, &owner, ctx.now()).await;
}

/// Resizes a log: opens the operation, reports a node's restart for it, and admits the node again as a new run.
pub(super) async fn resize<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let ops = [
        "positions_maintenance/open",
        "positions_maintenance/get",
        "positions_maintenance/update",
        "positions_maintenance/close",
    ];
    let operation = lifecycle::<S, LogMaintenance>(ctx, (number, due), ops, |node| &node.positions().maintenance);
    let ops = ["positions_acks/acknowledge", "", "", "positions_acks/forget"];
    let ack = lifecycle::<S, MaintenanceAck>(ctx, (number, due), ops, |node| &node.positions().acks);
    join(operation, ack).await;
    let node = ctx.node(number);
    let admitted = &node.positions().admitted;
    if let Some(mut admission) = ctx.take(&node.id) {
        ctx.models.members.lock().leaving(PublishAdmission::FAMILY, &node.id);
        let ended = admission.stands.0.to_string();
        let forget = admitted.forget(&node.id, &ended);
        let Ok(forgotten) = ctx.run.ask("positions_admitted/forget", ctx.now(), applied, forget).await else { return };
        ctx.judge(holds(applied(&forgotten), Violation::Record), format_args!("admission of {}", node.id));
        admission.removed();
        admit(ctx, node, admission).await;
    }
    ctx.list("positions_admitted/list", admitted, ctx.now()).await;
}

/// Admits a node, for the first time or as a new run.
async fn admit<S: Store>(ctx: &Context<S>, node: &Node<S>, mut admission: Monotonic) {
    let next: PublishAdmission = ctx.next(&mut admission);
    let admit = node.positions().admitted.admit(&next);
    if ctx.run.ask("positions_admitted/admit", ctx.now(), |()| true, admit).await.is_ok() {
        ctx.judge(ctx.stored::<PublishAdmission>(&mut admission, next.number(), next.number()), &node.id);
        ctx.give_back(admission);
    }
}

/// Late work: two attempts record a time, and both must continue with the recorded one.
pub(super) async fn rebase<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let tables = [ctx.node(number).rebases(), ctx.node(number + 1).rebases()];
    let mut record = Monotonic::new(format!("w{number}"));
    ctx.read("rebases/read", tables[0], &mut record, due).await;
    create_twice(ctx, "rebases/record", tables, &mut record, ctx.now()).await;
    ctx.read("rebases/read", tables[1], &mut record, ctx.now()).await;
}

/// The collector reports its results, and a booting node agrees on the location of the files.
pub(super) async fn collection<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let Some(mut found) = ctx.take("collection") else { return ctx.skip("objects/record", due) };
    let value = found.next();
    let node = ctx.node(number);
    let pass = CollectionRecord { node: node.id.clone(), at: instant(value), found: value.into() };
    if ctx.run.ask("objects/record", due, |()| true, node.objects().record_collection(&pass)).await.is_err() {
        return;
    }
    ctx.judge(found.stored(value, value), "collection");
    let read = ctx.node(number + 1).objects().collection();
    if let Ok(told) = ctx.run.ask("objects/collection", ctx.now(), Option::is_some, read).await {
        let value = told.and_then(|pass| pass.found.as_u64()).unwrap_or_default();
        ctx.judge(found.told((value, value)), "collection");
    }
    ctx.give_back(found);
    agree(ctx, node, if number.is_multiple_of(2) { BACKEND } else { "s3:elsewhere" }).await;
}

/// A node boots and gets the location of the company's files, which the first node decided.
async fn agree<S: Store>(ctx: &Context<S>, node: &Node<S>, own: &str) {
    let agree = async {
        match node.objects().agree_backend(own).await {
            Ok(()) => Ok(own.to_owned()),
            Err(BootRefused::Differs { recorded, .. }) => Ok(recorded),
            Err(BootRefused::Unknown(unknown)) => Err(Error::from(unknown)),
            Err(BootRefused::BadArgument(error)) => Err(error.into()),
        }
    };
    if let Ok(told) = ctx.run.ask("objects/agree", ctx.now(), |told| told == own, agree).await {
        ctx.judge(holds(told == BACKEND, Violation::Record), format_args!("backend of {}", node.id));
    }
}

/// The views for people: spending and paused seats.
pub(super) async fn views<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let node = ctx.node(number);
    let before = ctx.models.spend.lock().acknowledged();
    if let Ok(usage) = ctx.run.ask("budgets/usage", due, |_| true, node.budgets().usage(&ctx.windows)).await
        && let Some((_, usage)) = usage.iter().find(|(scope, _)| *scope == BudgetScope::Org)
    {
        for period in Period::ALL {
            ctx.judge(ctx.models.spend.lock().company_told(before, usage[period].spent), "usage");
        }
    }
    ctx.list("pauses/list", node.pauses(), ctx.now()).await;
}

/// The pause before a node writes its hints again.
const HINT_RETRY: Duration = Duration::from_millis(100);

/// A placer starts, and reads which seats each node held last.
pub(super) async fn restart<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let handles = Vec::from_iter((0..ctx.seats).map(|seat| ctx.handle(seat)));
    let seats = Vec::from_iter(handles.iter().map(String::as_str));
    let hints = ctx.node(number).leases.hints(&seats);
    if let Ok(hints) = ctx.run.ask("epochs/hints", due, |_| true, hints).await {
        ctx.judge(holds(hints.len() == ctx.seats, Violation::ListingShort), "hints");
    }
}

/// Sets up the company before the measurement: a revision and credentials.
pub(super) async fn founded<S: Store>(ctx: &Context<S>) {
    operators::activate(ctx, 0, ctx.now()).await;
    for secret in 0..operators::SECRETS {
        operators::secret(ctx, secret, ctx.now()).await;
    }
}

/// Admits the nodes, lets them agree on the files, and creates a mailbox and a budget counter for every seat.
pub(super) async fn joined<S: Store>(ctx: &Context<S>) {
    let booted = ctx.nodes.iter().enumerate().map(async |(index, node)| {
        agree(ctx, node, BACKEND).await;
        if let Some(admission) = ctx.take(&node.id) {
            admit(ctx, node, admission).await;
        }
        let handles = Vec::from_iter((index..ctx.seats).step_by(ctx.nodes.len()).map(|seat| ctx.handle(seat)));
        let hints = HintRecord::of(handles.iter().map(String::as_str));
        // A missing record would count as a short listing.
        while node.leases.store_hints(&node.id, &hints).await.is_err() && !ctx.run.before(ctx.now() + HINT_RETRY).await
        {
        }
        for seat in (index..ctx.seats).step_by(ctx.nodes.len()) {
            let mut mailbox = Monotonic::new(ctx.handle(seat));
            let created = ctx.write("mailboxes/create", node.mailboxes(), (&mut mailbox, 0), ctx.now());
            // Otherwise `budgets/usage` lists more counters every minute, and a short run measures too little load.
            let turn = Turn::of_seat(ctx, seat as u64, 0, ctx.now());
            join(created, Box::pin(turn.post_charge())).await;
        }
    });
    join_all(booted).await;
}
