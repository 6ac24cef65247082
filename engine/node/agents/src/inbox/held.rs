//! What the loop of a held seat shares with its lanes. All of them run in one task. Tests: `inbox/tests/lanes.rs`.

use nodeproto::lanes::{Lane, Lanes};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::InboxesInner;
use super::counts::FailureCounts;
use super::lane::LaneReport;
use super::valve::SeatValve;
use crate::seats::Seat;
use crate::turn::SharedHead;

pub(super) struct WorkedSeat<'a> {
    pub(super) shared: &'a InboxesInner,
    pub(super) seat: &'a Seat,
    pub(super) head: SharedHead,
    pub(super) counts: FailureCounts<'a>,
    pub(super) valve: SeatValve<'a>,
    pub(super) lanes: Mutex<Lanes>,
    /// Those that the loop has not taken yet. Their lanes stay out of its reads until then.
    pub(super) reports: Mutex<Vec<LaneReport>>,
    /// Wakes the loop when a lane stops, or reports.
    pub(super) changed: Notify,
    running: Mutex<Vec<(Lane, String)>>,
}

impl<'a> WorkedSeat<'a> {
    pub(super) fn new(shared: &'a InboxesInner, seat: &'a Seat) -> WorkedSeat<'a> {
        let (head, lanes, reports, changed, running) = Default::default();
        let counts = FailureCounts::new(&shared.fleet_store, seat.handle());
        let valve = SeatValve::new(&shared.clock);
        WorkedSeat { shared, seat, head, counts, valve, lanes, reports, changed, running }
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
