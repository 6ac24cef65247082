//! Operations by people, and the work that follows: revisions, credentials, integrations, and the clean-up by the maintenance
//! duty.

use std::time::Duration;

use bytes::Bytes;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::integration::Integration;
use coordproto::record::secret::SecretRecord;
use engine::env::Instant;
use engine::slots::config::ActivationAnswer;
use engine::store::Store;
use futures_util::future::join;

use super::context::{Context, Node};
use super::model::{Monotonic, single_winner};
use super::records::Numbered;
use crate::measure::recorder::Outcome;

pub(super) const SECRETS: u64 = 40;

/// External surfaces of the company.
const SURFACES: u64 = 8;

/// How long a closed channel is kept: short, so that a run of a minute purges some.
const CLOSED_FOR: Duration = Duration::from_secs(10);

/// Two operators activate two revisions over the same one, and one of them wins. Every third time, an operator activates the
/// current revision again, as is done to pick up a credential.
pub(super) async fn activate<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    // One activation at a time, so that the expected revision is current.
    let Some(turn) = ctx.take("activation") else { return ctx.skip("config/activate", due) };
    let node = ctx.node(number);
    let other = ctx.node(number + 1);
    let before = ctx.models.activations.lock().newest();
    if let Ok(current) = ctx.run.ask("config/target", due, Option::is_some, node.config().target()).await {
        ctx.judge(ctx.models.activations.lock().told(before, current.as_ref()), "pointer");
        let current = current.map(|target| target.revision);
        if let Some(again) = current.as_ref().filter(|_| number % 3 == 2) {
            attempt(ctx, node, again, None, number).await;
        } else {
            let (one, other) = join(
                attempt(ctx, node, &format!("r{number}"), current.as_deref(), number),
                attempt(ctx, other, &format!("r{number}-other"), current.as_deref(), number),
            )
            .await;
            // Without a current revision there is no conflict: both activations succeed, one after the other.
            if current.is_some() {
                ctx.judge(single_winner(&[one, other], false), format_args!("activation {number}"));
            }
        }
    }
    ctx.give_back(turn);
}

async fn attempt<S: Store>(
    ctx: &Context<S>,
    node: &Node<S>,
    revision: &str,
    expect: Option<&str>,
    number: u64,
) -> Outcome {
    let body = Bytes::from(format!("{revision} as {} sealed it for activation {number}", node.id));
    let now = ctx.wall();
    let author = "somebody".into();
    let author_kind = "operator".into();
    let source = "api".into();
    let origin = RevisionOrigin { author, author_kind, source, created_at: now };
    let proposal =
        ActivationProposal { expect: expect.map(str::to_owned), ..ActivationProposal::new(revision, origin) };
    let before = {
        let mut account = ctx.models.activations.lock();
        account.sending(revision, &body);
        account.newest()
    };
    let activated = |told: &ActivationAnswer| matches!(told, ActivationAnswer::Activated(_));
    let activate = node.config().activate(&proposal, body.clone(), now);
    let told = ctx.run.ask("config/activate", ctx.now(), activated, activate).await;
    let verdict = match &told {
        Ok(ActivationAnswer::Activated(target)) => ctx.models.activations.lock().activated(before, revision, target),
        Ok(ActivationAnswer::Conflict(target)) => ctx.models.activations.lock().lost(before, &body, target),
        Err(_) => Ok(()),
    };
    ctx.judge(verdict, revision);
    Outcome::of(&told, activated)
}

/// Sets a credential and reads it back. Every fourth time, two nodes delete it first, at the same time.
pub(super) async fn secret<S: Store>(ctx: &Context<S>, number: u64, mut due: Instant) {
    let name = format!("SECRET_{}", number % SECRETS);
    let Some(mut secret) = ctx.take(&name) else { return ctx.skip("secrets/put", due) };
    let [own, other] = [ctx.node(number).secrets(), ctx.node(number + 1).secrets()];
    if number % 4 == 3 && secret.stands.1 > 0 {
        ctx.models.members.lock().leaving(SecretRecord::FAMILY, &name);
        let deletes = [own, other].map(|secrets| secrets.delete_current(&name));
        let answers = ctx.compete(("secrets/delete", &name), due, |deleted| *deleted, deletes).await;
        if answers.iter().any(Result::is_err) {
            return;
        }
        secret.removed();
        ctx.read("secrets/get", other, &mut secret, ctx.now()).await;
        due = ctx.now();
    }
    if ctx.put("secrets/put", own, &mut secret, due).await {
        ctx.read("secrets/get", other, &mut secret, ctx.now()).await;
        ctx.give_back(secret);
    }
}

/// The integration reconcile: reads and rewrites the state of every surface.
pub(super) async fn reconcile<S: Store>(ctx: &Context<S>, node: &Node<S>) {
    ctx.list("integrations/list", node.integrations(), ctx.now()).await;
    for surface in 0..SURFACES {
        // The previous holder of the duty may still be working.
        let Some(mut state) = ctx.take(&format!("surface{surface}")) else { continue };
        if ctx.put("integrations/put", node.integrations(), &mut state, ctx.now()).await {
            ctx.give_back(state);
        }
    }
}

/// Connects a surface. Two nodes then disconnect it at the same time.
pub(super) async fn surface<S: Store>(ctx: &Context<S>, number: u64, due: Instant) {
    let mut state = Monotonic::new(format!("connected{number}"));
    let nodes = [ctx.node(number), ctx.node(number + 1)];
    if !ctx.put("integrations/put", nodes[0].integrations(), &mut state, due).await {
        return;
    }
    ctx.list("integrations/list", nodes[1].integrations(), ctx.now()).await;
    ctx.models.members.lock().leaving(Integration::FAMILY, &state.name);
    let deletes = nodes.map(|node| node.integrations().delete_current(&state.name));
    ctx.compete(("integrations/delete", &state.name), ctx.now(), |deleted| *deleted, deletes).await;
}

/// The maintenance duty: lists the channels, purges closed ones, and lists three other families.
pub(super) async fn upkeep<S: Store>(ctx: &Context<S>, node: &Node<S>, due: Instant) {
    let began = ctx.now();
    if let Ok(aged) = ctx.run.ask("channels/open_list", due, |_| true, node.channels().aged()).await {
        ctx.listed("channels/open_list", began, aged.iter().map(|aged| &aged.row.record));
    }
    ctx.list("channels/all", node.channels(), ctx.now()).await;
    // Purges closed channels only: an open one may still be in use.
    let _counted = ctx.run.ask("channels/purge", ctx.now(), |_| true, node.channels().purge(CLOSED_FOR)).await;
    ctx.list("mailboxes/list", node.mailboxes(), ctx.now()).await;
    ctx.list("positions_maintenance/list", &node.positions().maintenance, ctx.now()).await;
    ctx.list("positions_acks/list", &node.positions().acks, ctx.now()).await;
}
