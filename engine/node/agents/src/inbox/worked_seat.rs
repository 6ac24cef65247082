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

/// A held seat whose inbox this node works.
pub(super) struct WorkedSeat<'a> {
    pub(super) shared: &'a InboxesInner,
    pub(super) seat: &'a Seat,
    pub(super) journal_head: SharedHead,
    pub(super) counts: FailureCounts<'a>,
    pub(super) valve: SeatValve<'a>,
    pub(super) lanes: Mutex<Lanes>,
    /// The reports that the loop has not taken yet. Their lanes stay out of its reads until then.
    pub(super) reports: Mutex<Vec<LaneReport>>,
    /// Wakes the loop when a lane ends its attempt, or reports.
    pub(super) lane_changed: Notify,
    running: Mutex<Vec<RunningDelivery>>,
}

/// A delivery whose turn runs now.
struct RunningDelivery {
    lane: Lane,
    id: String,
}

impl<'a> WorkedSeat<'a> {
    pub(super) fn new(shared: &'a InboxesInner, seat: &'a Seat) -> WorkedSeat<'a> {
        WorkedSeat {
            shared,
            seat,
            journal_head: SharedHead::default(),
            counts: FailureCounts::new(&shared.fleet_store, seat.handle()),
            valve: SeatValve::new(&shared.clock),
            lanes: Mutex::default(),
            reports: Mutex::default(),
            lane_changed: Notify::new(),
            running: Mutex::default(),
        }
    }

    /// The role's `concurrent_conversations`.
    pub(super) fn concurrency(&self) -> Option<usize> {
        self.shared.runtime.current()?.company.roles.get(self.seat.handle())?.concurrent_conversations
    }

    /// The role's `rate`.
    pub(super) fn turns_per_second(&self) -> Option<u32> {
        self.shared.runtime.current()?.company.roles.get(self.seat.handle())?.wakes_per_second
    }

    /// Shows in the seat's status which deliveries a lane's turn works now.
    pub(super) fn publish_running(&self, lane: &Lane, ids: Vec<String>) {
        let mut running = self.running.lock();
        running.retain(|delivery| delivery.lane != *lane);
        running.extend(ids.into_iter().map(|id| RunningDelivery { lane: lane.clone(), id }));
        self.shared.waits.run(self.seat.handle(), running.iter().map(|delivery| delivery.id.clone()).collect());
    }
}
