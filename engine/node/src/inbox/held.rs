//! What the loop of a held seat shares with its lanes. All of them run in one task. Tests: `inbox/tests/lanes.rs`.

use coordproto::lanes::{Lane, Lanes};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shared;
use super::counts::Counts;
use super::lane::Report;
use super::valve::Valve;
use crate::seats::Seat;
use crate::turn::SharedHead;

pub(super) struct Held<'a> {
    pub(super) shared: &'a Shared,
    pub(super) seat: &'a Seat,
    pub(super) head: SharedHead,
    pub(super) counts: Counts<'a>,
    pub(super) valve: Valve<'a>,
    pub(super) lanes: Mutex<Lanes>,
    /// Those that the loop has not taken yet. Their lanes stay out of its reads until then.
    pub(super) reports: Mutex<Vec<Report>>,
    /// Wakes the loop when a lane stops, or reports.
    pub(super) changed: Notify,
    running: Mutex<Vec<(Lane, String)>>,
}

impl<'a> Held<'a> {
    pub(super) fn new(shared: &'a Shared, seat: &'a Seat) -> Held<'a> {
        let (head, lanes, reports, changed, running) = Default::default();
        let counts = Counts::new(&shared.plane, seat.handle());
        let valve = Valve::new(&shared.clock);
        Held { shared, seat, head, counts, valve, lanes, reports, changed, running }
    }

    /// The role's `concurrent_conversations`.
    pub(super) fn concurrency(&self) -> Option<usize> {
        self.shared.runtime.current()?.company.roles.get(self.seat.handle())?.concurrent_conversations
    }

    /// Says which deliveries a lane's turn works now.
    pub(super) fn show_running(&self, lane: &Lane, ids: Vec<String>) {
        let mut running = self.running.lock();
        running.retain(|(other, _)| other != lane);
        running.extend(ids.into_iter().map(|id| (lane.clone(), id)));
        self.shared.waits.run(self.seat.handle(), running.iter().map(|(_, id)| id.clone()).collect());
    }
}
