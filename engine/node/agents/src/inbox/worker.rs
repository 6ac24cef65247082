//! The loop of one held seat: it reads the inbox, and gives the oldest deliveries of each conversation to a lane.
//!
//! `docs/internals/delivery.md` draws it. Uses [`nodeproto::lanes`] and [`super::lane`]. Tests: `inbox/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::slots::inbox::{Backlog, Front};
use crewlet_state::support::race::unless;
use engine::backoff::Backoff;
use futures_util::future::pending;
use futures_util::stream::{FuturesUnordered, StreamExt};
use nodeproto::lanes::{self, Lane};
use nodeproto::record::journal::Turn;
use nodeproto::wait::Reason;
use tokio::sync::oneshot;

use super::agent::Agent;
use super::announced::{self, BYTES_MAX, DELIVERIES_MAX, EarlyChecks};
use super::finish::PendingRemovals;
use super::lane::{LaneReport, LaneRetries, LaneRun, LaneStart};
use super::rest::{CompanyChanges, PlannedWait, WaitCause, seat_ended};
use super::wake::InboxWaker;
use super::{InboxesInner, WorkedSeat};
use crate::turn::{AttemptStop, TurnJournal, TurnPermit};

/// The shortest time between two checks whether the inbox of a seat without a budget is empty.
const EMPTY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The loop of one held seat.
pub(super) struct InboxWorker<'a> {
    held: &'a WorkedSeat<'a>,
    waker: &'a InboxWaker,
    /// What earlier reads have found behind the deliveries that they returned.
    backlog: Backlog,
    /// Set while only an announcement or a lane's report can bring more work. The loop then sends no request.
    caught_up: Option<CaughtUp>,
    removals: PendingRemovals,
    running_lanes: Vec<RunningLane>,
    /// The lanes that have reported with work left. They continue with the next read.
    retries: BTreeMap<Lane, LaneRetries>,
    companies: CompanyChanges,
}

/// A lane that runs an attempt, or waits after one.
struct RunningLane {
    lane: Lane,
    delivery_ids: Vec<String>,
    /// Dropping it ends the lane's wait. It never interrupts an attempt.
    _cancel_wait: oneshot::Sender<()>,
}

/// Every delivery up to the revision `through` is worked, or belongs to a lane that has not reported.
struct CaughtUp {
    through: u64,
    /// How often the connection was lost before that read. Each loss may hide announcements.
    connection_losses: u64,
}

impl<'a> InboxWorker<'a> {
    pub(super) fn new(held: &'a WorkedSeat<'a>, waker: &'a InboxWaker) -> InboxWorker<'a> {
        InboxWorker {
            held,
            waker,
            backlog: Backlog::default(),
            caught_up: None,
            removals: PendingRemovals::default(),
            running_lanes: Vec::new(),
            retries: BTreeMap::new(),
            companies: held.shared.runtime.watch(),
        }
    }

    /// Runs turns until the seat ends, and then waits for those that have begun.
    pub(super) async fn run(&mut self, agent: &impl Agent) {
        Box::pin(unless(seat_ended(self.held.seat), self.look_first())).await;
        let mut running = FuturesUnordered::new();
        loop {
            // The lanes run in this task, so they advance only while it polls them.
            let drive_lanes = async {
                while running.next().await.is_some() {}
                pending::<()>().await;
            };
            let Some(starts) = unless(drive_lanes, self.next_starts(agent)).await.flatten() else { break };
            for start in starts {
                running.push(Box::pin(start.run(agent)));
            }
        }
        while running.next().await.is_some() {}
        self.take_reports();
        self.removals.flush().await;
    }

    /// Spares the seat its first read, if the node's shared request shows that its inbox is empty.
    async fn look_first(&mut self) {
        let InboxesInner { env, fleet_store, first_look, .. } = self.held.shared;
        // The first wake says that the seat has subscribed. An earlier look could miss a delivery and its announcement.
        self.waker.until_heard().await;
        let _covered_by_the_look = self.waker.take();
        let connection_losses = fleet_store.broadcast().losses();
        // After an announcement, the seat has to read its inbox anyway.
        let empty_at =
            unless(self.waker.until_heard(), first_look.empty_at(env, fleet_store, self.held.seat.handle())).await;
        self.caught_up = empty_at.flatten().map(|through| CaughtUp { through, connection_losses });
    }

    /// The next lanes that begin, maybe none. `None` when the node gives the seat up.
    async fn next_starts(&mut self, agent: &impl Agent) -> Option<Vec<LaneStart<'a>>> {
        let held = self.held;
        let mut backoff = Backoff::default();
        let mut has_failed = false;
        loop {
            // Get the permit before reading the inbox. The turn then includes deliveries that arrived during the wait.
            let permit = unless(seat_ended(held.seat), self.wait_for_work_and_permit(agent)).await?;
            self.take_reports();
            // Only a company that is applied after this read may end a wait early.
            self.companies.mark_unchanged();
            let next = match Box::pin(self.prepare_lanes(permit, self.room_for_lanes(agent))).await {
                Ok(starts) => {
                    held.shared.waits.clear_if(held.seat.handle(), |reason| has_failed && reason == Reason::Store);
                    return Some(starts);
                }
                Err(stop) => {
                    has_failed = true;
                    let PlannedWait { next, cause } = held.plan_wait(stop, None);
                    if let Some(WaitCause { reason, detail }) = cause {
                        held.shared.waits.set(held.seat.handle(), reason, &detail);
                    }
                    next
                }
            };
            Box::pin(held.wait_for(&next, &mut backoff, &mut self.companies)).await;
        }
    }

    /// How many more lanes may begin.
    fn room_for_lanes(&self, agent: &impl Agent) -> usize {
        let held = self.held;
        // After a crash, lanes run one by one. Otherwise a sound turn would clear the brake for the one that crashes.
        let may_have_crashed = || held.counts.has_suspects() || agent.suspects(held.seat.handle());
        let concurrency = match held.concurrency() {
            Some(concurrency) if !may_have_crashed() => concurrency,
            Some(_) | None => 1,
        };
        held.lanes.lock().room(concurrency)
    }

    /// Waits until a lane may begin, the inbox may have a delivery for it, and the node allows another turn.
    ///
    /// A seat waits for one permit at a time, so the seats of a full node get theirs in rotation.
    async fn wait_for_work_and_permit(&mut self, agent: &impl Agent) -> TurnPermit<'a> {
        let WorkedSeat { shared, seat, lane_changed, .. } = self.held;
        loop {
            self.take_reports();
            if self.room_for_lanes(agent) == 0 {
                unless(lane_changed.notified(), Box::pin(self.wait_while_full())).await;
            } else if self.caught_up.is_some() && !self.waker.has_heard() {
                unless(lane_changed.notified(), self.waker.until_heard()).await;
            } else if seat.state().is_open() {
                let permit = Box::pin(shared.permits.take()).await;
                // The seat may have been blocked during the wait.
                if seat.state().is_open() {
                    return permit;
                }
            } else {
                shared.waits.clear(seat.handle());
                // The wait cannot fail, because the sender lives as long as the seat.
                let opens = async { drop(seat.watch().wait_for(|state| state.is_open()).await) };
                unless(lane_changed.notified(), Box::pin(opens)).await;
            }
        }
    }

    /// Waits for another company, which may allow more lanes.
    ///
    /// A full seat does not read its inbox, and a wait for a budget can be long. So this also ends those waits once an
    /// operator has dropped all deliveries.
    async fn wait_while_full(&mut self) {
        let InboxesInner { env, fleet_store, waits, .. } = self.held.shared;
        let seat = self.held.seat.handle();
        let cancel_waits_when_empty = async {
            while waits.of(seat).is_some_and(|wait| wait.reason == Reason::Budget) {
                self.waker.notified().await;
                env.sleep(EMPTY_CHECK_INTERVAL).await;
                if matches!(fleet_store.inbox().waiting_count(seat).await, Ok(Some(0))) {
                    self.running_lanes.clear();
                }
            }
            pending::<()>().await;
        };
        unless(self.companies.changed(), cancel_waits_when_empty).await;
    }

    /// Takes back the lanes that have ended, so that the next read includes them again.
    fn take_reports(&mut self) {
        for report in std::mem::take(&mut *self.held.reports.lock()) {
            let LaneReport { lane, retries, removed_ids, removals, is_idle } = report;
            for id in &removed_ids {
                self.backlog.forget(id);
            }
            self.removals.extend(removals);
            self.held.lanes.lock().release(&lane);
            self.running_lanes.retain(|running| running.lane != lane);
            if !is_idle || !self.backlog.is_empty() {
                self.caught_up = None;
            }
            if !is_idle {
                self.retries.insert(lane, retries);
            }
        }
    }

    /// Reads the oldest deliveries of the lanes that neither run nor wait, and prepares up to `room` lanes.
    async fn prepare_lanes(&mut self, permit: TurnPermit<'a>, room: usize) -> Result<Vec<LaneStart<'a>>, AttemptStop> {
        let held = self.held;
        let InboxesInner { env, fleet_store, waits, permits, .. } = held.shared;
        // The journal comes before the read, so that it can tell whether the head was known before the deliveries.
        let journal = TurnJournal::new(env, fleet_store, waits, held.seat, &held.journal_head);
        let connection_losses = fleet_store.broadcast().losses();
        let (skipped, has_postponed_lane) = held.lanes.lock().skip(room);
        let (front, mut early_checks) = self.read_inbox(&skipped, connection_losses).await?;

        let abandoned = self.forget_absent(&front, journal.unattended());
        if !abandoned.is_empty() {
            // Closing them takes requests, during which an operator may pause the seat.
            early_checks.is_unpaused = false;
        }
        Box::pin(journal.close_abandoned(abandoned)).await?;

        let ready = lanes::split(front.deliveries, |row| &row.record.conversation);
        if ready.is_empty() && held.lanes.lock().busy() == 0 {
            waits.clear(held.seat.handle());
        }
        // Further lanes get only permits that are free now. The others begin after the next read.
        let free_permits = std::iter::from_fn(|| permits.try_take());
        let lanes_max = room.min(ready.len());
        let permits: Vec<TurnPermit<'a>> = std::iter::once(permit).chain(free_permits).take(lanes_max).collect();
        let empties_inbox = front.is_all && !has_postponed_lane && permits.len() == ready.len();
        self.caught_up = empties_inbox.then_some(CaughtUp { through: front.through, connection_losses });

        let mut starts = Vec::new();
        for ((lane, rows), permit) in ready.into_iter().zip(permits) {
            let delivery_ids = rows.iter().map(|row| row.record.delivery.id.clone()).collect();
            let (cancel_wait, wait_cancelled) = oneshot::channel();
            held.lanes.lock().begin(&lane);
            self.running_lanes.push(RunningLane { lane: lane.clone(), delivery_ids, _cancel_wait: cancel_wait });
            let retries = self.retries.remove(&lane).unwrap_or_default();
            let run = LaneRun {
                held,
                journal: journal.sibling(),
                early_checks: early_checks.clone(),
                empties_inbox,
                report: LaneReport { lane, retries, ..LaneReport::default() },
            };
            starts.push(LaneStart { run, rows, permit, companies: self.companies.clone(), wait_cancelled });
        }
        Ok(starts)
    }

    /// Reads only the announced deliveries if nothing older waits and no announcement was lost. Otherwise reads the
    /// index.
    async fn read_inbox(
        &mut self,
        skipped: &BTreeSet<Lane>,
        connection_losses: u64,
    ) -> Result<(Front, EarlyChecks), Error> {
        let shared = self.held.shared;
        let seat = self.held.seat.handle();
        let heard = self.waker.take();
        if let Some(caught_up) = self.caught_up.take()
            && caught_up.connection_losses == connection_losses
            && skipped.is_empty()
            && let Some(read) = announced::read(shared, seat, caught_up.through, heard).await?
        {
            return Ok(read);
        }
        // The index would still name the deliveries whose removal waits for a burst.
        self.removals.flush().await;
        let front =
            shared.fleet_store.inbox().front(seat, skipped, &mut self.backlog, DELIVERIES_MAX, BYTES_MAX).await?;
        Ok((front, EarlyChecks::default()))
    }

    /// Ends the waits and counts of deliveries that have left the inbox, as after an operator's drop.
    ///
    /// Returns those of `turns` that seem to have no delivery left.
    fn forget_absent(&mut self, front: &Front, mut turns: Vec<Turn>) -> Vec<Turn> {
        let held = self.held;
        let counted = held.counts.deliveries();
        let in_turns = turns.iter().flat_map(|turn| &turn.deliveries);
        let in_running_lanes = self.running_lanes.iter().flat_map(|running| &running.delivery_ids);
        let in_retries = self.retries.values().flat_map(|retries| &retries.oldest_id);

        // Both sets begin with all that the loop remembers, and lose what the inbox still has.
        let mut absent: BTreeSet<String> =
            in_turns.chain(in_running_lanes.chain(in_retries)).chain(&counted).cloned().collect();
        let mut empty_lanes: BTreeSet<Lane> = self.retries.keys().cloned().collect();
        let read = front.deliveries.iter().map(|row| (row.record.delivery.id.clone(), Some(&row.record.conversation)));
        for (id, lane) in read.chain(self.backlog.deliveries()) {
            absent.remove(&id);
            if let Some(lane) = lane {
                empty_lanes.remove(lane);
            } else if absent.is_empty() {
                break;
            }
        }

        for id in counted.iter().filter(|id| absent.contains(*id)) {
            if front.is_all {
                held.counts.forget(id);
            } else {
                // A long backlog lacks what was replayed since its scan, so the count must stay.
                held.counts.clear_suspicion(id);
            }
        }
        // The backlog does not know the lane of every delivery, so a lane's oldest one must be absent too.
        empty_lanes.retain(|lane| self.retries[lane].oldest_id.as_ref().is_none_or(|id| absent.contains(id)));
        // The absent delivery may be the cause of its lane's wait, so that wait ends.
        self.running_lanes.retain(|running| !running.delivery_ids.iter().any(|id| absent.contains(id)));
        for lane in empty_lanes {
            self.retries.remove(&lane);
            held.lanes.lock().release(&lane);
            held.shared.waits.end_lane(held.seat.handle(), &lane);
        }
        turns.retain(|turn| turn.deliveries.iter().all(|id| absent.contains(id)));
        turns
    }
}
