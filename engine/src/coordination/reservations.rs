//! Reservations with an id, which any process can repeat and settle.
//!
//! Uses [`Budgets`] and [`ChargeIds`]. See `docs/internals/budgets.md`.
//! Tests: `engine/node/src/http/services/charges/tests/reservations.rs`, `engine/tests/engine/budget/ids.rs`.

use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::record::charge::{self, ChargeRecord, Progress, Stage};
use coordproto::reserve::{self, Hold};
use coordproto::window::Windows;
use jiff::Timestamp;
use tokio::sync::oneshot;

use super::Coordination;
use super::once::{IdError, SETTLE_WITHIN, repeat};
use crate::election;
use crate::slots::budgets::{Budgets, NoRoom, Reservation, Terms, outliving};
use crate::slots::ledger::ChargeIds;
use crate::store::Store;

/// # For a Crewlet node: reservations with an id
impl<S: Store> Coordination<S> {
    /// As [`Budgets::reserve`](crate::slots::budgets::Budgets::reserve). For seven days, a repeat gets the hold of the first yes.
    /// A refusal leaves the id free.
    ///
    /// # Errors
    /// Invalid terms, an id with other terms, or unknown. Do not make the call.
    pub async fn reserve(
        &self,
        id: &str,
        terms: &Terms,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Result<Hold, NoRoom>, IdError> {
        self.company_reservations().reserve(id, terms, windows, now).await
    }

    /// Settles the reservation with this id, once. Returns what it held, or `None` if a quorum knows no such id.
    /// It outlives its caller.
    ///
    /// # Errors
    /// Too many tokens, another count than that of an earlier settlement, or unknown.
    pub async fn settle(
        &self,
        id: &str,
        tokens: u64,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Option<Hold>, IdError> {
        self.company_reservations().settle(id, tokens, windows, now).await
    }

    fn company_reservations(&self) -> Reservations<S> {
        Reservations { coordination: self.clone(), budgets: self.budgets().clone(), ids: self.ledger().charge_ids() }
    }
}

/// The reservations with an id of one budget: the company's, or a program's own.
pub(super) struct Reservations<S: Store> {
    pub(super) coordination: Coordination<S>,
    pub(super) budgets: Budgets<S>,
    pub(super) ids: ChargeIds<S::Bucket>,
}

impl<S: Store> Reservations<S> {
    /// See [`Coordination::reserve`].
    pub(super) async fn reserve(
        self,
        id: &str,
        terms: &Terms,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Result<Hold, NoRoom>, IdError> {
        charge::key(id)?;
        let env = self.coordination.env();
        let mut record = self.attempt(Stage::Reserve, terms.seat.clone(), terms.tokens);
        let until = Some(env.now() + SETTLE_WITHIN);
        let held = Box::pin(election::wait_until(until, self.budgets.reserve(terms, windows, now)));
        let held = env.within(env.now() + election::OVER_WITHIN, held).await;
        let earlier = match held.unwrap_or_else(|_| Err(Unknown::in_flight("reserve", id, Cause::Timeout).into()))? {
            // The first attempt may be what takes the room.
            Err(no_room) => match self.find(id).await? {
                Some(earlier) => earlier,
                None => return Ok(Err(no_room)),
            },
            Ok(reservation) => {
                record.progress = Progress::Reserved(reservation.hold.due);
                let Reservations { budgets, ids, .. } = self;
                let own_id = id.to_owned();
                let own = record.clone();
                let windows = windows.clone();
                let (reply, replied) = oneshot::channel();
                // The tokens are held, so they need their id, or their end, also without the caller.
                env.detach(election::wait_until(until, async move {
                    let noted = Box::pin(ids.note_charge_over(&own_id, &own, &mut None)).await;
                    if !matches!(noted, Ok(None) | Err(Error::Unknown(Unknown { landing: Landing::InFlight, .. }))) {
                        let _logged = Box::pin(budgets.settle(reservation, 0, &windows, now)).await;
                    }
                    drop(reply.send(noted.map(|earlier| earlier.unwrap_or(own))));
                }));
                self.coordination.in_time(id, replied).await??
            }
        };
        Ok(Ok(hold(id, terms.tokens, &repeat(id, earlier, &record)?)?))
    }

    /// See [`Coordination::settle`].
    pub(super) async fn settle(
        self,
        id: &str,
        tokens: u64,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Option<Hold>, IdError> {
        reserve::check_tokens(tokens)?;
        let env = self.coordination.env().clone();
        let settlement = Box::pin(self.find_and_settle(id.to_owned(), tokens, windows.clone(), now));
        let settled = outliving(&env, settlement).await;
        settled.unwrap_or_else(|cause| Err(IdError::InDoubt(Unknown::in_flight("settle", id, cause))))
    }

    async fn find_and_settle(
        self,
        id: String,
        tokens: u64,
        windows: Windows,
        now: Timestamp,
    ) -> Result<Option<Hold>, IdError> {
        let Some(ChargeRecord { seat, tokens: reserved, progress, .. }) = self.find(&id).await? else {
            return Ok(None);
        };
        let hold = hold(&id, reserved, &progress)?;
        let record = self.attempt(Stage::Settle, seat.clone(), tokens);
        let Reservations { coordination, budgets, ids } = self;
        let settle = async move {
            Box::pin(budgets.settle(Reservation { seat, hold }, tokens, &windows, now)).await?;
            Ok(Progress::Settled)
        };
        coordination.count_once_among::<IdError>(ids, (id, record), settle, |_| true).await.map(|_| Some(hold))
    }

    fn attempt(&self, stage: Stage, seat: Option<String>, tokens: u64) -> ChargeRecord {
        let mut record = ChargeRecord::begun(format!("{:016x}", self.coordination.env().random()), seat, tokens);
        record.stage = Some(stage);
        record
    }

    async fn find(&self, id: &str) -> Result<Option<ChargeRecord>, Error> {
        let read = election::confirm_absence(|| self.ids.reservation(id));
        Box::pin(election::wait(self.coordination.env(), read)).await
    }
}

fn hold(id: &str, tokens: u64, progress: &Progress) -> Result<Hold, Error> {
    match progress {
        Progress::Reserved(due) => Ok(Hold::stored(tokens, *due)),
        _ => Err(Unknown::settled("read reservation", id, Cause::Undecodable("it holds no tokens".into())).into()),
    }
}
