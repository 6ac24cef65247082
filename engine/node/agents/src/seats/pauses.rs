//! An operator pauses and resumes a seat.
//!
//! A pause is a record in the store, which the seat's holder sees a moment later. Until then the holder can still start
//! a turn. So [`pause`] also asks the holder until it confirms the pause. `paused_seats` has the holder's side.
//!
//! Uses [`engine::slots::pauses`] and the fleet's broadcast. Tests: `engine/node/src/tests/seats.rs`.

use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::record::seat_pause::SeatPause;
use crewlet_state::fleet_store::ask::{Topic, json};
use crewlet_state::fleet_store::{FleetStore, node_of};
use engine::coordination::balancer::SUBJECT;
use engine::env::Env;
use engine::lease::LeaseView;
use engine::slots::table::{ChangeAnswer, CreateAnswer};
use nodeproto::api::seats::Paused;
use serde::{Deserialize, Serialize};

/// The longest reason. Every node with seats reads each pause.
const WHY_BYTES_MAX: usize = 16 << 10;

/// How long an operator's request waits for the seat's holder.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the first question waits for the holder's reply. Later ones wait longer.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_millis(100);

/// A question on the subject of the balancers.
#[derive(Serialize, Deserialize)]
#[serde(tag = "about", rename_all = "lowercase")]
pub(super) enum PauseQuestion {
    /// Asks the holder of a seat whether it follows a pause. The answer is a [`PauseConfirmation`].
    Paused {
        seat: String,
        /// Whether the running turn has to stop, too.
        turn_stopped: bool,
    },
}

/// The holder's promise that it starts no further turn of a paused seat.
#[derive(Serialize, Deserialize)]
pub(super) struct PauseConfirmation {
    /// The holder.
    pub(super) node: String,
    /// Whether a turn still runs that began before the pause.
    pub(super) has_turn: bool,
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
pub async fn pause(env: &Env, fleet_store: &FleetStore, pause: &SeatPause) -> Result<Paused, PauseError> {
    if pause.why.len() > WHY_BYTES_MAX {
        let rule = format!("the reason of a pause has at most {} KiB", WHY_BYTES_MAX >> 10);
        return Err(PauseError::Store(BadArgument::new("why", format!("{} bytes", pause.why.len()), rule).into()));
    }
    match fleet_store.pauses().create(pause).await? {
        CreateAnswer::Created(_) => {}
        CreateAnswer::Exists(row) if pause.turn_stopped && !row.record.turn_stopped => {
            match fleet_store.pauses().update(pause, row.revision).await? {
                ChangeAnswer::Applied(_) => {}
                ChangeAnswer::Conflict(row) => return Err(PauseError::Already(Box::new(row.record))),
                ChangeAnswer::Absent => return Err(PauseError::NotPaused),
            }
        }
        CreateAnswer::Exists(row) => return Err(PauseError::Already(Box::new(row.record))),
    }
    let seat = pause.handle.clone();
    let by = env.now() + fleet_store.allow_for_distance(CONFIRM_TIMEOUT, 8);
    let mut holder = None;
    let confirmed = env.within(by, wait_for_holder(env, fleet_store, pause, &mut holder)).await;
    let has_turn = matches!(&confirmed, Ok(Some(PauseConfirmation { has_turn: true, .. })));
    Ok(Paused { seat, holder, confirmed: confirmed.is_ok(), has_turn })
}

/// Waits until the seat's holder confirms the pause, or until no node holds the seat.
///
/// It writes the last known holder to `holder`, so that the caller has it even after a timeout.
async fn wait_for_holder(
    env: &Env,
    fleet_store: &FleetStore,
    pause: &SeatPause,
    holder: &mut Option<String>,
) -> Option<PauseConfirmation> {
    let lease = format!("seat:{}", pause.handle);
    let question = json(&PauseQuestion::Paused { seat: pause.handle.clone(), turn_stopped: pause.turn_stopped });
    let mut within = fleet_store.allow_for_distance(FIRST_REPLY_TIMEOUT, 1);
    loop {
        // If the read of the holder is unknown, the loop repeats it.
        if let Ok(found) = fleet_store.holder(&lease).await {
            *holder = found.map(|LeaseView { owner, .. }| node_of(&owner));
            // A seat without a holder needs no confirmation.
            holder.as_ref()?;
            let asked = Topic(env, fleet_store.broadcast(), SUBJECT).ask_all(question.clone(), within);
            // The first timeout allows for the distance to the leaders, but the holder may be farther away.
            within = (within * 2).min(CONFIRM_TIMEOUT / 4);
            if let Ok(mut answers) = asked.await {
                while let Some(confirmation) = answers.next::<PauseConfirmation>().await {
                    if Some(&confirmation.node) == holder.as_ref() {
                        return Some(confirmation);
                    }
                }
            }
        }
        env.sleep(FIRST_REPLY_TIMEOUT / 2).await;
    }
}

/// Lifts the pause of a seat.
///
/// # Errors
/// A seat that is not paused, or that was paused again at the same time. Unknown.
pub async fn resume(fleet_store: &FleetStore, seat: &str) -> Result<(), PauseError> {
    let row = fleet_store.pauses().get(seat).await?.ok_or(PauseError::NotPaused)?;
    match fleet_store.pauses().resume(seat, row.revision).await? {
        ChangeAnswer::Applied(_) | ChangeAnswer::Absent => Ok(()),
        ChangeAnswer::Conflict(row) => Err(PauseError::Already(Box::new(row.record))),
    }
}
