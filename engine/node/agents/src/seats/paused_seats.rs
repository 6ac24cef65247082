//! The paused seats as a host knows them, and their effect on the seats that it holds.
//!
//! A host must never start a turn of a paused seat. While its watch of the pauses is not current, it cannot tell which
//! seats those are, so it counts every seat as paused.
//!
//! Uses the watch of [`engine::slots::pauses`]. Tests: `engine/node/src/tests/seats.rs`.

use std::collections::BTreeMap;

use coordproto::answer::Cause;
use coordproto::record::seat_pause::SeatPause;
use crewlet_state::fleet_store::NodeStore;
use engine::broadcast::BroadcastMessage;
use engine::coordination::balancer::Balancer;
use engine::slots::table::Row;
use engine::store::follow::WatchEvent;

use super::claims::{HeldSeat, SeatWorkload};
use super::pauses::{PauseConfirmation, PauseQuestion};
use super::{Block, End, Seat};

/// What the watch of the pauses has delivered so far.
#[derive(Debug, Default)]
pub(super) struct PausedSeats {
    /// For each paused seat, whether its pause also stops the running turn. `None` before the first snapshot, and after
    /// an unreadable record.
    stops_turn_by_seat: Option<BTreeMap<String, bool>>,
    /// The seat of each record, because the event of a removal has only the record's key.
    seat_by_key: BTreeMap<String, String>,
    /// Whether the watch delivers changes now.
    is_current: bool,
}

impl PausedSeats {
    /// Whether no turn of this seat may start.
    pub(super) fn blocks(&self, seat: &str) -> bool {
        !self.is_current || self.stops_turn_by_seat.as_ref().is_none_or(|paused| paused.contains_key(seat))
    }

    fn stops_turn(&self, seat: &str) -> bool {
        self.stops_turn_by_seat.as_ref().and_then(|paused| paused.get(seat)) == Some(&true)
    }

    /// Whether the host has seen this seat's pause.
    /// With `turn_stopped`, only a pause that stops the running turn counts.
    fn has_seen(&self, seat: &str, turn_stopped: bool) -> bool {
        let stops_turn = self.stops_turn_by_seat.as_ref().and_then(|paused| paused.get(seat));
        self.is_current && stops_turn.is_some_and(|stops_turn| *stops_turn || !turn_stopped)
    }

    fn update(&mut self, event: WatchEvent<Row<SeatPause>>) {
        match event {
            WatchEvent::Snapshot { entries, .. } => {
                let mut paused = BTreeMap::new();
                self.seat_by_key.clear();
                for (key, row) in entries {
                    self.seat_by_key.insert(key.as_str().to_owned(), row.record.handle.clone());
                    paused.insert(row.record.handle, row.record.turn_stopped);
                }
                self.stops_turn_by_seat = Some(paused);
                self.is_current = true;
            }
            WatchEvent::Changed(key, row) => {
                let Some(paused) = &mut self.stops_turn_by_seat else { return };
                if let Some(row) = row {
                    self.seat_by_key.insert(key.as_str().to_owned(), row.record.handle.clone());
                    paused.insert(row.record.handle, row.record.turn_stopped);
                } else if let Some(seat) = self.seat_by_key.remove(key.as_str()) {
                    paused.remove(&seat);
                }
            }
            // The known pauses stay. Otherwise the next snapshot would show them as new,
            // and end their seats a second time.
            WatchEvent::Interrupted(unknown) => {
                self.is_current = false;
                if matches!(unknown.cause, Cause::Undecodable(_)) {
                    self.stops_turn_by_seat = None;
                }
            }
        }
    }
}

/// A held seat that an event may concern.
struct AffectedSeat {
    seat: Seat,
    /// Whether a pause had stopped its turn before the event.
    was_stopped: bool,
}

/// Takes in an event of the watch, and blocks, unblocks or ends the seats that it concerns.
pub(super) fn follow(balancer: &mut Balancer<NodeStore, SeatWorkload>, event: WatchEvent<Row<SeatPause>>) {
    let affected = affected_seats(balancer, &event);
    let pauses = &mut balancer.workload.pauses;
    pauses.update(event);
    for AffectedSeat { seat, was_stopped } in affected {
        seat.block(Block::Paused, pauses.blocks(seat.handle()));
        // Ending the seat stops its turn. This node then claims the seat again, and it starts as paused.
        if pauses.stops_turn(seat.handle()) && !was_stopped {
            seat.end(End::Fenced);
        }
    }
}

/// A change concerns one seat. Visiting all seats for each change would make pausing a whole company quadratic.
fn affected_seats(
    balancer: &Balancer<NodeStore, SeatWorkload>,
    event: &WatchEvent<Row<SeatPause>>,
) -> Vec<AffectedSeat> {
    let pauses = &balancer.workload.pauses;
    let affected =
        |held: &HeldSeat| AffectedSeat { seat: held.seat.clone(), was_stopped: pauses.stops_turn(held.seat.handle()) };
    match event {
        WatchEvent::Changed(key, row) => {
            let handle = row.as_ref().map(|row| &row.record.handle).or_else(|| pauses.seat_by_key.get(key.as_str()));
            handle.and_then(|handle| balancer.get(handle)).map(affected).into_iter().collect()
        }
        WatchEvent::Snapshot { .. } | WatchEvent::Interrupted(_) => balancer.held().map(affected).collect(),
    }
}

/// The reply to an operator's question, if this node holds the seat and has seen its pause.
pub(super) fn confirmation(
    balancer: &Balancer<NodeStore, SeatWorkload>,
    node: &str,
    question: &BroadcastMessage,
) -> Option<PauseConfirmation> {
    // A newer build may send other messages on this subject.
    let PauseQuestion::Paused { seat, turn_stopped } = serde_json::from_slice(&question.payload).ok()?;
    let held = balancer.get(&seat)?;
    let has_seen = balancer.workload.pauses.has_seen(&seat, turn_stopped);
    has_seen.then(|| PauseConfirmation { node: node.to_owned(), has_turn: held.seat.state().has_turn })
}
