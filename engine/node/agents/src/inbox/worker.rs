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
use super::rest::{CompanyChanges, ended};
use super::wake::InboxWaker;
use super::{InboxesInner, WorkedSeat};
use crate::turn::{AttemptStop, TurnJournal, TurnPermit};

/// The shortest time between two looks at the inbox of a seat without a budget.
const LOOK_AFTER: Duration = Duration::from_secs(5);

/// The loop of one held seat.
pub(super) struct InboxWorker<'a> {
    held: &'a WorkedSeat<'a>,
    wake: &'a InboxWaker,
    backlog: Backlog,
    /// Set while only an announcement or a report can bring more to do.
    caught_up: Option<CaughtUp>,
    removals: PendingRemovals,
    /// The deliveries of each lane that runs or waits. Dropping the sender ends its wait.
    given: Vec<(Lane, Vec<String>, oneshot::Sender<()>)>,
    /// The lanes that go on with the next read.
    retries: BTreeMap<Lane, LaneRetries>,
    companies: CompanyChanges,
}

/// Every delivery up to a revision is worked, or belongs to a lane that has not reported.
struct CaughtUp {
    through: u64,
    /// How often the connection was lost before that read. Each loss may hide announcements.
    losses: u64,
}

impl<'a> InboxWorker<'a> {
    pub(super) fn new(held: &'a WorkedSeat<'a>, wake: &'a InboxWaker) -> InboxWorker<'a> {
        let (backlog, caught_up, removals, given, retries) = Default::default();
        InboxWorker { held, wake, backlog, caught_up, removals, given, retries, companies: held.shared.runtime.watch() }
    }

    /// Runs turns until the seat ends, and then waits for those that have begun.
    pub(super) async fn run(&mut self, agent: &impl Agent) {
        Box::pin(unless(ended(self.held.seat), self.look_first())).await;
        let mut running = FuturesUnordered::new();
        loop {
            let attempts = async {
                while running.next().await.is_some() {}
                pending::<()>().await;
            };
            let Some(starts) = unless(attempts, self.next_starts(agent)).await.flatten() else { break };
            for start in starts {
                running.push(Box::pin(start.run(agent)));
            }
        }
        while running.next().await.is_some() {}
        self.take_reports();
        self.removals.flush().await;
    }

    async fn look_first(&mut self) {
        let InboxesInner { env, fleet_store, first_look, .. } = self.held.shared;
        // The first message says that the seat listens.
        self.wake.until_heard().await;
        let _covered = self.wake.take();
        let losses = fleet_store.broadcast().losses();
        let empty_at =
            unless(self.wake.until_heard(), first_look.empty_at(env, fleet_store, self.held.seat.handle())).await;
        self.caught_up = empty_at.flatten().map(|through| CaughtUp { through, losses });
    }

    /// The next lanes that begin, maybe none. `None` when the node gives the seat up.
    async fn next_starts(&mut self, agent: &impl Agent) -> Option<Vec<LaneStart<'a>>> {
        let held = self.held;
        let mut retry = Backoff::default();
        let mut has_failed = false;
        loop {
            // Get the place before reading the inbox. The turn then includes deliveries that arrived during the wait.
            let place = unless(ended(held.seat), self.until_admitted(agent)).await?;
            self.take_reports();
            self.companies.mark_unchanged();
            let next = match Box::pin(self.start(place, self.room(agent))).await {
                Ok(starts) => {
                    held.shared.waits.clear_if(held.seat.handle(), |reason| has_failed && reason == Reason::Store);
                    return Some(starts);
                }
                Err(stop) => {
                    has_failed = true;
                    let (next, why) = held.wait_after(stop, None);
                    if let Some((reason, why)) = why {
                        held.shared.waits.set(held.seat.handle(), reason, &why);
                    }
                    next
                }
            };
            Box::pin(held.rest(&next, &mut retry, &mut self.companies)).await;
        }
    }

    /// How many lanes may begin. After a crash they run one by one, so that a sound turn hides no other from the brake.
    fn room(&self, agent: &impl Agent) -> usize {
        let most = self
            .held
            .concurrency()
            .filter(|_| !self.held.counts.has_suspects() && !agent.suspects(self.held.seat.handle()));
        self.held.lanes.lock().room(most.unwrap_or(1))
    }

    /// Waits until a lane may begin, and the inbox may have something for it.
    ///
    /// A seat waits for one place at a time, so the seats of a full node take turns.
    async fn until_admitted(&mut self, agent: &impl Agent) -> TurnPermit<'a> {
        let WorkedSeat { shared, seat, changed, .. } = self.held;
        loop {
            self.take_reports();
            if self.room(agent) == 0 {
                unless(changed.notified(), Box::pin(self.while_full())).await;
            } else if self.caught_up.is_some() && !self.wake.has_heard() {
                unless(changed.notified(), self.wake.until_heard()).await;
            } else if seat.state().is_open() {
                let place = Box::pin(shared.places.take()).await;
                if seat.state().is_open() {
                    return place;
                }
            } else {
                shared.waits.clear(seat.handle());
                // The sender lives as long as the seat.
                let opens = async { drop(seat.watch().wait_for(|state| state.is_open()).await) };
                unless(changed.notified(), Box::pin(opens)).await;
            }
        }
    }

    /// Waits for another company. Ends the waits for a budget when an operator has dropped all deliveries.
    async fn while_full(&mut self) {
        let InboxesInner { env, fleet_store, waits, .. } = self.held.shared;
        let seat = self.held.seat.handle();
        let emptied = async {
            while waits.of(seat).is_some_and(|wait| wait.reason == Reason::Budget) {
                self.wake.notified().await;
                env.sleep(LOOK_AFTER).await;
                if matches!(fleet_store.inbox().waiting_count(seat).await, Ok(Some(0))) {
                    self.given.clear();
                }
            }
            pending::<()>().await;
        };
        unless(self.companies.changed(), emptied).await;
    }

    fn take_reports(&mut self) {
        for LaneReport { lane, retries, left, removals, is_idle } in std::mem::take(&mut *self.held.reports.lock()) {
            left.iter().for_each(|id| self.backlog.forget(id));
            self.removals.extend(removals);
            self.held.lanes.lock().release(&lane);
            self.given.retain(|(other, ..)| *other != lane);
            self.caught_up.take_if(|_| !is_idle || !self.backlog.is_empty());
            self.retries.extend((!is_idle).then_some((lane, retries)));
        }
    }

    /// Step 1: reads the oldest deliveries of the lanes that neither run nor wait.
    async fn start(&mut self, place: TurnPermit<'a>, room: usize) -> Result<Vec<LaneStart<'a>>, AttemptStop> {
        let held = self.held;
        let InboxesInner { env, fleet_store, waits, places, .. } = held.shared;
        let journal = TurnJournal::new(env, fleet_store, waits, held.seat, &held.head);
        let losses = fleet_store.broadcast().losses();
        let (skipped, gives_way) = held.lanes.lock().skip(room);
        let (front, mut beside) = self.read(&skipped, losses).await?;
        let abandoned = self.forget_absent(&front, journal.unattended());
        beside.is_unpaused &= abandoned.is_empty();
        Box::pin(journal.close_abandoned(abandoned)).await?;
        let ready = lanes::split(front.letters, |letter| &letter.record.conversation);
        if ready.is_empty() && held.lanes.lock().busy() == 0 {
            waits.clear(held.seat.handle());
        }
        let more = std::iter::from_fn(|| places.try_take());
        let places = Vec::from_iter([place].into_iter().chain(more).take(room.min(ready.len())));
        let is_last = front.is_all && !gives_way && places.len() == ready.len();
        self.caught_up = is_last.then_some(CaughtUp { through: front.through, losses });
        let mut starts = Vec::new();
        for ((lane, letters), place) in ready.into_iter().zip(places) {
            let ids = letters.iter().map(|it| it.record.delivery.id.clone());
            let (stays, dropped) = oneshot::channel();
            held.lanes.lock().begin(&lane);
            self.given.push((lane.clone(), ids.collect(), stays));
            let report =
                LaneReport { retries: self.retries.remove(&lane).unwrap_or_default(), lane, ..LaneReport::default() };
            let run = LaneRun { held, journal: journal.sibling(), beside: beside.clone(), is_last, report };
            starts.push(LaneStart { run, letters, place, companies: self.companies.clone(), dropped });
        }
        Ok(starts)
    }

    async fn read(&mut self, skipped: &BTreeSet<Lane>, losses: u64) -> Result<(Front, EarlyChecks), Error> {
        let shared = self.held.shared;
        let seat = self.held.seat.handle();
        let heard = self.wake.take();
        if let Some(emptied) = self.caught_up.take().filter(|it| it.losses == losses && skipped.is_empty())
            && let Some(read) = announced::read(shared, seat, emptied.through, heard).await?
        {
            return Ok(read);
        }
        self.removals.flush().await;
        let front =
            { shared.fleet_store.inbox().front(seat, skipped, &mut self.backlog, DELIVERIES_MAX, BYTES_MAX).await };
        Ok((front?, EarlyChecks::default()))
    }

    /// Ends the waits and counts of deliveries that have left the inbox. Returns those of `turns` that seem to have none left.
    fn forget_absent(&mut self, front: &Front, mut turns: Vec<Turn>) -> Vec<Turn> {
        let held = self.held;
        let counted = self.held.counts.deliveries();
        let given =
            self.given.iter().flat_map(|(_, ids, _)| ids).chain(self.retries.values().flat_map(|it| &it.oldest));
        let mut absent: BTreeSet<String> =
            turns.iter().flat_map(|turn| &turn.deliveries).chain(given).chain(&counted).cloned().collect();
        let mut empty: BTreeSet<Lane> = self.retries.keys().cloned().collect();
        let read = front.letters.iter().map(|it| (it.record.delivery.id.clone(), Some(&it.record.conversation)));
        for (id, lane) in read.chain(self.backlog.deliveries()) {
            absent.remove(&id);
            match lane {
                Some(lane) => drop(empty.take(lane)),
                None if absent.is_empty() => break,
                None => {}
            }
        }
        for id in counted.iter().filter(|id| absent.contains(*id)) {
            // A long backlog lacks what was replayed since its scan.
            if front.is_all { held.counts.forget(id) } else { held.counts.trust(id) }
        }
        empty.retain(|lane| self.retries[lane].oldest.as_ref().is_none_or(|id| absent.contains(id)));
        self.given.retain(|(_, ids, _)| !ids.iter().any(|id| absent.contains(id)));
        for lane in empty {
            self.retries.remove(&lane);
            held.lanes.lock().release(&lane);
            held.shared.waits.end_lane(held.seat.handle(), &lane);
        }
        turns.retain(|turn| turn.deliveries.iter().all(|id| absent.contains(id)));
        turns
    }
}
