//! What the loop of a held seat shares with its lanes. All of them run in one task. Tests: `inbox/tests/lanes.rs`.

use std::time::Duration;

use coordproto::lanes::{Lane, Lanes, SINCE_VERSION};
use engine::Error;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shared;
use super::counts::Counts;
use super::lane::Report;
use super::valve::Valve;
use crate::seats::Seat;
use crate::turn::SharedHead;

/// How long a node relies on its listing of the fleet's builds.
const BUILDS_AGE_MAX: Duration = Duration::from_secs(30);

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

    /// Whether a lane may begin before another one has ended. A node of an older release could not read their head.
    pub(super) async fn may_overtake(&self) -> Result<bool, Error> {
        // A fleet with such a node refuses the setting.
        if self.concurrency().is_some() {
            return Ok(true);
        }
        let Shared { env, plane, .. } = self.shared;
        let mut known = self.shared.has_no_older_node.lock().await;
        if let Some((_, answer)) = known.filter(|(at, _)| env.now().since(*at) < BUILDS_AGE_MAX) {
            return Ok(answer);
        }
        let answer = Box::pin(plane.nodes_before(SINCE_VERSION)).await?.is_empty();
        Ok(known.insert((env.now(), answer)).1)
    }

    /// Says which deliveries a lane's turn works now.
    pub(super) fn show_running(&self, lane: &Lane, ids: Vec<String>) {
        let mut running = self.running.lock();
        running.retain(|(other, _)| other != lane);
        running.extend(ids.into_iter().map(|id| (lane.clone(), id)));
        self.shared.waits.run(self.seat.handle(), running.iter().map(|(_, id)| id.clone()).collect());
    }
}
