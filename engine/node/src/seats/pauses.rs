//! Paused seats: a host follows them, and an operator sets and lifts them.
//!
//! Until the first complete answer, and after a record that it cannot read, a host counts every seat as paused. Uses
//! [`engine::slots::pauses`]. Tests: `seats/tests.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::answer::{BadArgument, Cause};
use coordproto::key::Key;
use coordproto::record::seat_pause::SeatPause;
use engine::broadcast::Message;
use engine::coordination::balancer::SUBJECT;
use engine::env::Env;
use engine::lease::LeaseView;
use engine::slots::table::{Change, Create, Row};
use engine::store::Store;
use engine::store::follow::WatchEvent;
use serde::{Deserialize, Serialize};

use super::claims::HeldSeat;
use super::host::RunningHost;
use super::{Block, End};
use crate::api::seats::Paused;
use crate::plane::ask::{Topic, json};
use crate::plane::{Plane, node_of, on};

/// The longest reason. Every node with seats reads each pause.
const WHY_BYTES_MAX: usize = 16 << 10;

/// How long an operator's request waits for the seat's holder.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// How long the holder may take to answer before it is asked again.
const ANSWER_WITHIN: Duration = Duration::from_millis(100);

/// A question on the subject of the balancers.
#[derive(Serialize, Deserialize)]
#[serde(tag = "about", rename_all = "lowercase")]
enum Question {
    /// Asks the holder of a seat whether it follows a pause. The answer is a [`Confirmation`].
    Paused {
        seat: String,
        /// Whether the running turn has to stop, too.
        turn_stopped: bool,
    },
}

/// The holder of a paused seat starts no turn of it.
#[derive(Serialize, Deserialize)]
struct Confirmation {
    /// The holder.
    node: String,
    /// Whether a turn still runs that began before the pause.
    has_turn: bool,
}

/// The paused seats as a host knows them.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// Each with whether its running turn was stopped. `None`: unknown.
    last: Option<BTreeMap<String, bool>>,
    /// Their handles, by the key of the record. A removal names only the key.
    handles: BTreeMap<String, String>,
    /// Whether the host follows their changes now.
    is_current: bool,
}

impl Pauses {
    /// Whether the host follows this pause, and the end of the running turn if the pause asks for it.
    fn follow_one(&self, seat: &str, turn_stopped: bool) -> bool {
        let stopped = self.last.as_ref().and_then(|paused| paused.get(seat));
        self.is_current && stopped.is_some_and(|stopped| *stopped || !turn_stopped)
    }

    /// Whether no turn of this seat may start.
    pub(super) fn holds(&self, seat: &str) -> bool {
        !self.is_current || self.last.as_ref().is_none_or(|paused| paused.contains_key(seat))
    }

    fn stops_turn(&self, seat: &str) -> bool {
        self.last.as_ref().and_then(|paused| paused.get(seat)).is_some_and(|stopped| *stopped)
    }

    fn follow(&mut self, event: WatchEvent<Row<SeatPause>>) {
        let entry = |row: Row<SeatPause>| (row.record.handle, row.record.turn_stopped);
        match (event, &mut self.last) {
            (WatchEvent::Snapshot { entries, .. }, paused) => {
                let handle = |(key, row): &(Key, Row<SeatPause>)| (key.as_str().to_owned(), row.record.handle.clone());
                self.handles = entries.iter().map(handle).collect();
                *paused = Some(entries.into_iter().map(|(_, row)| entry(row)).collect());
                self.is_current = true;
            }
            (WatchEvent::Changed(key, Some(row)), Some(paused)) => {
                self.handles.insert(key.as_str().to_owned(), row.record.handle.clone());
                paused.extend([entry(row)]);
            }
            (WatchEvent::Changed(key, None), Some(paused)) => {
                if let Some(handle) = self.handles.remove(key.as_str()) {
                    paused.remove(&handle);
                }
            }
            // A pause may be missed until the next snapshot. The last ones stay, so that they stop no turn a second time.
            (WatchEvent::Interrupted(unknown), paused) => {
                self.is_current = false;
                if matches!(unknown.cause, Cause::Undecodable(_)) {
                    *paused = None;
                }
            }
            (WatchEvent::Changed(..), None) => {}
        }
    }
}

impl<S: Store> RunningHost<S> {
    pub(super) fn follow_pauses(&mut self, event: WatchEvent<Row<SeatPause>>) {
        let pauses = &self.balancer.workload.pauses;
        // A change concerns one seat. Reading all would make pausing a whole company quadratic.
        let concerned: Vec<&HeldSeat> = match &event {
            WatchEvent::Changed(key, row) => {
                let handle = row.as_ref().map(|row| &row.record.handle).or_else(|| pauses.handles.get(key.as_str()));
                handle.and_then(|handle| self.balancer.get(handle)).into_iter().collect()
            }
            WatchEvent::Snapshot { .. } | WatchEvent::Interrupted(_) => self.balancer.held().collect(),
        };
        let seats = concerned.into_iter().map(|held| (held.seat.clone(), pauses.stops_turn(held.seat.handle())));
        let seats = Vec::from_iter(seats);
        let pauses = &mut self.balancer.workload.pauses;
        pauses.follow(event);
        for (seat, was_stopped) in seats {
            seat.block(Block::Paused, pauses.holds(seat.handle()));
            // The seat comes back to this node at once, paused and without its turn.
            if pauses.stops_turn(seat.handle()) && !was_stopped {
                seat.end(End::Fenced);
            }
        }
    }

    /// Answers an operator's question, if this node holds the seat and follows its pause. A newer build may send other messages.
    pub(super) async fn confirm_pause(&mut self, question: &Message) {
        let Ok(Question::Paused { seat, turn_stopped }) = serde_json::from_slice(&question.payload) else { return };
        let Some(held) = self.balancer.get(&seat) else { return };
        if self.balancer.workload.pauses.follow_one(&seat, turn_stopped) {
            let answer = Confirmation { node: self.fleet.node().to_owned(), has_turn: held.seat.state().has_turn };
            let send = self.fleet.broadcast().answer(question, json(&answer));
            // Without an answer, the operator's node repeats the question.
            let _unheard = self.deps.env.within(self.deps.env.now() + CONFIRM_WITHIN, send).await;
        }
    }
}

/// Why a seat was not paused or resumed.
#[derive(Debug, thiserror::Error)]
pub enum PauseError {
    /// The seat is paused already.
    #[error("{} paused it at {}: {}", .0.by, .0.at, .0.why)]
    Already(Box<SeatPause>),
    /// The seat is not paused.
    #[error("the seat is not paused")]
    NotPaused,
    /// The store gave no answer, or refused the handle.
    #[error(transparent)]
    Store(#[from] coordproto::answer::Error),
}

/// Pauses a seat, and waits a short time for its holder.
///
/// # Errors
/// A reason above 16 KiB. An existing pause, unless this one also stops the running turn. Unknown.
pub async fn pause(env: &Env, plane: &Plane, pause: &SeatPause) -> Result<Paused, PauseError> {
    if pause.why.len() > WHY_BYTES_MAX {
        let rule = format!("the reason of a pause has at most {} KiB", WHY_BYTES_MAX >> 10);
        return Err(PauseError::Store(BadArgument::new("why", format!("{} bytes", pause.why.len()), rule).into()));
    }
    match on!(plane, store => store.pauses().create(pause).await)? {
        Create::Created(_) => {}
        Create::Exists(row) if pause.turn_stopped && !row.record.turn_stopped => {
            match on!(plane, store => store.pauses().update(pause, row.revision).await)? {
                Change::Applied(_) => {}
                Change::Conflict(row) => return Err(PauseError::Already(Box::new(row.record))),
                Change::Absent => return Err(PauseError::NotPaused),
            }
        }
        Create::Exists(row) => return Err(PauseError::Already(Box::new(row.record))),
    }
    let seat = pause.handle.clone();
    let by = env.now() + plane.allow(CONFIRM_WITHIN, 8);
    let mut holder = None;
    let confirmed = env.within(by, confirm(env, plane, pause, &mut holder)).await;
    let has_turn = matches!(&confirmed, Ok(Some(Confirmation { has_turn: true, .. })));
    Ok(Paused { seat, holder, confirmed: confirmed.is_ok(), has_turn })
}

/// Waits until the seat's holder says that it follows the pause, or until no node holds the seat.
async fn confirm(env: &Env, plane: &Plane, pause: &SeatPause, holder: &mut Option<String>) -> Option<Confirmation> {
    let lease = format!("seat:{}", pause.handle);
    let question = json(&Question::Paused { seat: pause.handle.clone(), turn_stopped: pause.turn_stopped });
    let mut within = plane.allow(ANSWER_WITHIN, 1);
    loop {
        // An unknown holder confirms nothing.
        if let Ok(found) = on!(plane, store => store.holder(&lease).await) {
            *holder = found.map(|LeaseView { owner, .. }| node_of(&owner));
            holder.as_ref()?;
            let asked = Topic(env, plane.broadcast(), SUBJECT).ask_all(question.clone(), within);
            // The holder may be farther away than the leaders.
            within = (within * 2).min(CONFIRM_WITHIN / 4);
            if let Ok(mut answers) = asked.await {
                while let Some(confirmation) = answers.next::<Confirmation>().await {
                    if Some(&confirmation.node) == holder.as_ref() {
                        return Some(confirmation);
                    }
                }
            }
        }
        env.sleep(ANSWER_WITHIN / 2).await;
    }
}

/// Lifts the pause of a seat.
///
/// # Errors
/// A seat that is not paused, or that was paused anew at the same time. Unknown.
pub async fn resume(plane: &Plane, seat: &str) -> Result<(), PauseError> {
    let row = on!(plane, store => store.pauses().get(seat).await)?.ok_or(PauseError::NotPaused)?;
    match on!(plane, store => store.pauses().resume(seat, row.revision).await)? {
        Change::Applied(_) | Change::Absent => Ok(()),
        Change::Conflict(row) => Err(PauseError::Already(Box::new(row.record))),
    }
}
