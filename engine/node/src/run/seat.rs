//! What a node does with each seat that it holds: it passes the crash brake, starts the seat's own MCP servers, and
//! works the seat's deliveries until the seat ends.
//!
//! Uses [`crewlet_agents::seats::brake`], [`crewlet_agents::inbox`], [`crewlet_agents::turn`] and [`crewlet_agents::mcp`]. Tests: in this file, and
//! `engine/node/tests/node/run/seats.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crewlet_agents::inbox::{Agents, Inboxes, SkipLog};
use crewlet_agents::mcp::{Rows, Servers, State};
use crewlet_agents::seats::brake::Brakes;
use crewlet_agents::seats::{self, Block, End, Seat};
use crewlet_agents::turn::{self, Turns};
use crewlet_state::applied::{Applied, Runtime};
use crewlet_state::observe::activity::Activity;
use crewlet_state::observe::changes::Changes;
use crewlet_state::observe::metrics::{Page, node};
use crewlet_state::support::race::unless;
use engine::tasks::{self, Task};
use nodeproto::record::change::Kind;
use tokio::sync::watch;

use crate::control::{Control, Dependencies};
use crate::http::Api;

/// Builds the function that the seat host calls for each seat that it has claimed.
pub(super) fn worker(
    control: &Control,
    mcp_servers: Servers,
    max_concurrent: usize,
    activity: Activity,
    host: &seats::Handle,
    api: &Api,
) -> seats::Worker {
    let Dependencies { env, fleet_store, local, runtime, .. } = control.deps().clone();
    let waits = api.waits().clone();
    let skips = SkipLog::new(&env, &fleet_store, &local);
    let inboxes = Inboxes::new(env.clone(), fleet_store.clone(), runtime.clone(), max_concurrent, waits, skips);
    let changes = control.changes().clone();
    let brakes = Brakes::new(env.clone(), fleet_store.clone(), changes.clone());
    let turn_options =
        turn::TurnOptions { env, fleet_store, local, runtime: runtime.clone(), servers: mcp_servers.clone() };
    let turns = Turns::new(api.faults().clone(), turn_options);
    let shown_gauges = api.sources().add(gauges(turns.clone(), &mcp_servers, max_concurrent));
    let inbox_task = spawn_inboxes(inboxes.clone(), api);
    let worker = Arc::new(SeatWorker {
        inboxes,
        agents: Agents { turns, brakes, activity },
        mcp_servers,
        runtime,
        changes,
        host_status: host.status(),
        cannot_read: host.cannot_read.clone(),
    });
    Arc::new(move |seat: Seat| {
        // The closure owns the task and the gauges, so both end when its last clone is dropped.
        let _owned = (&inbox_task, &shown_gauges);
        let worker = worker.clone();
        Box::pin(async move { worker.work(&seat).await })
    })
}

fn spawn_inboxes(inboxes: Inboxes, api: &Api) -> Task<()> {
    let lossy = api.faults().lossy.clone();
    tasks::spawn(async move { inboxes.run(&lossy).await })
}

/// What all seats of a node share.
struct SeatWorker {
    inboxes: Inboxes,
    agents: Agents,
    mcp_servers: Servers,
    runtime: Runtime,
    changes: Changes,
    host_status: watch::Receiver<seats::Status>,
    cannot_read: Arc<AtomicBool>,
}

impl SeatWorker {
    /// Works a seat until it has ended, and records both its start and its end in the fleet's list of changes.
    async fn work(&self, seat: &Seat) {
        let handle = seat.handle();
        self.changes.note(Kind::SeatsTaken, [handle], "");
        unless(self.show_ending(seat), self.serve(seat)).await;

        let is_in_company = self.runtime.current().is_some_and(|applied| applied.company.roles.contains_key(handle));
        // The flag is set before the status changes, so it is read after the status.
        let status = *self.host_status.borrow();
        let cannot_read = self.cannot_read.load(Ordering::Relaxed);
        let why = why_given_up(&seat.state(), status, is_in_company, cannot_read);
        self.changes.note(Kind::SeatsGivenUp, [handle], why);
    }

    async fn serve(&self, seat: &Seat) {
        let handle = seat.handle();
        let brakes = &self.agents.brakes;
        if !brakes.pass(seat).await {
            return;
        }
        let start_up = start_own_servers(brakes, &self.mcp_servers, handle, self.runtime.current().as_deref()).await;
        unless(start_up, self.inboxes.work_with_agents(seat, &self.agents)).await;
        Box::pin(self.mcp_servers.stop_own(handle, seat.fenced())).await;
        brakes.end(handle).await;
    }

    /// Marks the seat as ending in the node's activity, once its turn has a limited time left. It never returns.
    async fn show_ending(&self, seat: &Seat) {
        let mut state = seat.watch();
        // A seat that only moves to another node finishes its turn without a deadline.
        drop(state.wait_for(|state| state.end >= Some(End::Voluntary)).await);
        let _ending = self.agents.activity.end(seat.handle(), seat.token());
        std::future::pending::<()>().await;
    }
}

/// Returns the function that sets the gauges of the turns and the MCP servers at each scrape.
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

/// Starts the seat's own MCP servers.
///
/// A server that starts can kill the process, for example by its memory. So the crash brake counts the seat as at work
/// until each server has answered or failed. The returned future waits for that, and never completes.
async fn start_own_servers(
    brakes: &Brakes,
    servers: &Servers,
    seat: &str,
    applied: Option<&Applied>,
) -> impl Future<Output = ()> + use<> {
    let has_own_servers =
        applied.and_then(|applied| applied.company.roles.get(seat)).is_some_and(|role| !role.mcp_servers.is_empty());
    let working = if has_own_servers { Some(brakes.begin(seat).await) } else { None };
    if let Some(Err(faults)) = applied.map(|applied| servers.start_own(seat, applied)) {
        tracing::warn!(seat, ?faults, "seat_servers_not_started");
    }
    let mut rows = servers.rows();
    let prefix = format!("{seat}/");
    async move {
        if working.is_some() {
            let is_starting =
                |rows: &Rows| rows.iter().any(|(name, row)| name.starts_with(&prefix) && row.state == State::Starting);
            // The sender lives as long as the node's servers.
            drop(rows.wait_for(|rows| !is_starting(rows)).await);
        }
        drop(working);
        std::future::pending().await
    }
}

/// Why a node gave a seat up, in the words of the list of changes.
fn why_given_up(state: &seats::State, host: seats::Status, is_in_company: bool, cannot_read: bool) -> &'static str {
    match state.end {
        None => "its work ended by itself",
        Some(_) if !is_in_company => "the company does not have it any more",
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
    use nodeproto::posture::Posture;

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
        for (state, host, is_in_company, why) in [
            (ended(End::Moved, false), serves, true, "its place is on another node"),
            (ended(End::Voluntary, false), serves, false, "the company does not have it any more"),
            (ended(End::Voluntary, true), host(true, Posture::Serve), true, "the node stops"),
            (ended(End::Fenced, false), sheds, true, "the node cannot apply the company"),
            (ended(End::Fenced, true), serves, true, "its turn was stopped for a pause"),
            (ended(End::Fenced, false), serves, true, "its lease was lost"),
            (seats::State::default(), serves, true, "its work ended by itself"),
        ] {
            assert_eq!(why_given_up(&state, host, is_in_company, false), why);
        }
        let why = why_given_up(&ended(End::Voluntary, false), host(true, Posture::Serve), true, true);
        assert_eq!(why, "the node cannot read the store");
    }
}
