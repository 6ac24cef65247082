//! What a node does with each seat that it holds: its start-up, its deliveries, and its end.
//!
//! Uses [`crate::seats::brake`], [`crate::inbox`], [`crate::turn`] and the seat's own MCP servers. Tests: `engine/node/tests/node/run/seats.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use coordproto::record::change::Kind;
use engine::tasks::{self, Task};

use crate::control::{Control, Dependencies};
use crate::http::Api;
use crate::inbox::{Agents, Inboxes, Skips};
use crate::mcp::{Rows, Servers, State};
use crate::observe::activity::Activity;
use crate::observe::metrics::{Page, node};
use crate::runtime::Applied;
use crate::seats::brake::Brakes;
use crate::seats::{self, Block, End, Seat};
use crate::support::race::unless;
use crate::turn::{self, Turns};

/// Works the deliveries of each held seat, beside the seat's own MCP servers.
pub(super) fn worker(
    control: &Control,
    servers: Servers,
    max_concurrent: usize,
    activity: Activity,
    host: &seats::Handle,
    api: &Api,
) -> seats::Worker {
    let waits = api.waits().clone();
    let sources = api.sources();
    let lossy = api.faults().lossy.clone();
    let Dependencies { env, plane, local, runtime, .. } = control.deps().clone();
    let skips = Some(Skips::new(&env, &plane, &local));
    let inboxes = Inboxes::with_waits(env.clone(), plane.clone(), runtime.clone(), max_concurrent, waits, skips);
    let changes = control.changes().clone();
    let status = host.status();
    let cannot_read = host.cannot_read.clone();
    let brakes = Brakes::new(env.clone(), plane.clone(), changes.clone());
    let turns = Turns::with_faults(
        api.faults().clone(),
        turn::Options { env, plane, local, runtime: runtime.clone(), servers: servers.clone() },
    );
    let shown = sources.add(gauges(turns.clone(), &servers, max_concurrent));
    let agents = Agents { turns, brakes, activity };
    let looking = inboxes.clone();
    let looking: Task<()> = tasks::spawn(async move { looking.run_with(&lossy).await });
    Arc::new(move |seat: Seat| {
        // Both end with the last clone of this worker.
        let _kept = (&looking, &shown);
        let inboxes = inboxes.clone();
        let agents = agents.clone();
        let servers = servers.clone();
        let runtime = runtime.clone();
        let changes = changes.clone();
        let status = status.clone();
        let cannot_read = cannot_read.clone();
        Box::pin(async move {
            let handle = seat.handle();
            let Agents { brakes, activity, .. } = &agents;
            changes.note(Kind::SeatsTaken, [handle], "");
            let work = async {
                if !brakes.pass(&seat).await {
                    return;
                }
                let starting = start(brakes, &servers, handle, runtime.current().as_deref()).await;
                unless(starting, inboxes.serve(&seat, &agents)).await;
                Box::pin(servers.stop_own(handle, seat.fenced())).await;
                brakes.end(handle).await;
            };
            let overdue = async {
                let mut state = seat.watch();
                // A seat that only moves may finish its turn.
                drop(state.wait_for(|state| state.end >= Some(End::Voluntary)).await);
                let _ending = activity.end(handle, seat.token());
                std::future::pending::<()>().await;
            };
            unless(overdue, work).await;
            let has_role = runtime.current().is_some_and(|applied| applied.company.roles.contains_key(handle));
            let why = why_given_up(&seat.state(), *status.borrow(), has_role, cannot_read.load(Ordering::Relaxed));
            changes.note(Kind::SeatsGivenUp, [handle], why);
        })
    })
}

/// What a scrape reads of the parts that work the seats.
fn gauges(turns: Turns, servers: &Servers, max_concurrent: usize) -> impl Fn(&mut Page) + use<> {
    let rows = servers.rows();
    move |page| {
        page.set(&node::TURNS_MAX, &[], max_concurrent as f64);
        page.set(&node::KEYS_COOLING, &[], turns.keys_cooling() as f64);
        let rows = rows.borrow();
        for (state, name) in [(State::Running, "running"), (State::Starting, "starting"), (State::Failed, "failed")] {
            page.set(&node::MCP_SERVERS, &[name], rows.values().filter(|row| row.state == state).count() as f64);
        }
    }
}

/// Starts the seat's own servers. The returned future keeps the seat recorded as at work until they have answered or failed.
/// It never ends.
async fn start(
    brakes: &Brakes,
    servers: &Servers,
    seat: &str,
    applied: Option<&Applied>,
) -> impl Future<Output = ()> + use<> {
    let has_own =
        applied.and_then(|applied| applied.company.roles.get(seat)).is_some_and(|role| !role.mcp_servers.is_empty());
    let working = if has_own { Some(brakes.begin(seat).await) } else { None };
    if let Some(Err(faults)) = applied.map(|applied| servers.start_own(seat, applied)) {
        tracing::warn!(seat, ?faults, "seat_servers_not_started");
    }
    let mut rows = servers.rows();
    let prefix = format!("{seat}/");
    async move {
        if working.is_some() {
            let starts =
                |rows: &Rows| rows.iter().any(|(name, row)| name.starts_with(&prefix) && row.state == State::Starting);
            // The sender lives as long as the node's servers.
            drop(rows.wait_for(|rows| !starts(rows)).await);
        }
        drop(working);
        std::future::pending().await
    }
}

/// Why a node gave a seat up, in the words of the list of changes.
fn why_given_up(state: &seats::State, host: seats::Status, has_role: bool, cannot_read: bool) -> &'static str {
    match state.end {
        None => "its work ended by itself",
        Some(_) if !has_role => "the company does not have it any more",
        Some(_) if !host.posture.admits_work() => "the node cannot apply the company",
        Some(_) if cannot_read => "the node cannot read the store",
        Some(_) if host.withdrawn => "the node stops",
        Some(End::Fenced) if state.blocks.contains(&Block::Paused) => "its turn was stopped for a pause",
        Some(End::Fenced) => "its lease was lost",
        Some(_) => "its place is on another node",
    }
}

#[cfg(test)]
mod tests {
    use coordproto::posture::Posture;

    use super::*;

    #[test]
    fn reason_of_a_hand_over_is_the_first_that_applies() {
        let host = |withdrawn, posture| seats::Status { seats: 1, withdrawn, posture };
        let (serves, sheds) = (host(false, Posture::Serve), host(true, Posture::Shed));
        let ended = |end, paused: bool| {
            let seat = Seat::new("ada", 1, paused.then_some(Block::Paused));
            seat.end(end);
            seat.state()
        };
        for (state, host, has_role, why) in [
            (ended(End::Moved, false), serves, true, "its place is on another node"),
            (ended(End::Voluntary, false), serves, false, "the company does not have it any more"),
            (ended(End::Voluntary, true), host(true, Posture::Serve), true, "the node stops"),
            (ended(End::Fenced, false), sheds, true, "the node cannot apply the company"),
            (ended(End::Fenced, true), serves, true, "its turn was stopped for a pause"),
            (ended(End::Fenced, false), serves, true, "its lease was lost"),
            (seats::State::default(), serves, true, "its work ended by itself"),
        ] {
            assert_eq!(why_given_up(&state, host, has_role, false), why);
        }
        let why = why_given_up(&ended(End::Voluntary, false), host(true, Posture::Serve), true, true);
        assert_eq!(why, "the node cannot read the store");
    }
}
