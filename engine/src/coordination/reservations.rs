//! Reservations with an id, which any process can repeat and settle.
//!
//! Uses [`Budgets`] and [`ChargeIds`]. See `docs/internals/budgets.md`.
//! Tests: `engine/node/src/http/services/charges/tests/reservations.rs`, `engine/tests/engine/budget/ids.rs`.

use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::record::charge::{self, ChargeProgress, ChargeRecord, ReservationStage};
use coordproto::reserve::{self, TokenHold};
use coordproto::window::Windows;
use jiff::Timestamp;
use tokio::sync::oneshot;

use super::Coordination;
use super::once::{IdError, SETTLE_TIMEOUT, answer_repeat};
use crate::failover;
use crate::slots::budgets::{Budgets, NoRoom, Reservation, Terms, outliving};
use crate::slots::ledger::ChargeIds;
use crate::store::Store;

/// # Reservations with an id, on the fleet's budget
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
    ) -> Result<Result<TokenHold, NoRoom>, IdError> {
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
    ) -> Result<Option<TokenHold>, IdError> {
        self.company_reservations().settle(id, tokens, windows, now).await
    }

    fn company_reservations(&self) -> ReservationsById<S> {
        ReservationsById {
            coordination: self.clone(),
            budgets: self.budgets().clone(),
            ids: self.ledger().charge_ids(),
        }
    }
}

/// The reservations with an id of one budget: the company's, or a program's own.
pub(super) struct ReservationsById<S: Store> {
    pub(super) coordination: Coordination<S>,
    pub(super) budgets: Budgets<S>,
    pub(super) ids: ChargeIds<S::Bucket>,
}

impl<S: Store> ReservationsById<S> {
    /// See [`Coordination::reserve`].
    pub(super) async fn reserve(
        self,
        id: &str,
        terms: &Terms,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Result<TokenHold, NoRoom>, IdError> {
        charge::key(id)?;
        let env = self.coordination.env();
        let mut record = self.attempt(ReservationStage::Reserve, terms.seat.clone(), terms.tokens);
        let until = Some(env.now() + SETTLE_TIMEOUT);
        let held = Box::pin(failover::wait_until(until, self.budgets.reserve(terms, windows, now)));
        let held = env.within(env.now() + failover::ELECTION_TIMEOUT, held).await;
        let earlier = match held.unwrap_or_else(|_| Err(Unknown::in_flight("reserve", id, Cause::Timeout).into()))? {
            // The first attempt may be what takes the room.
            Err(no_room) => match self.find(id).await? {
                Some(earlier) => earlier,
                None => return Ok(Err(no_room)),
            },
            Ok(reservation) => {
                record.progress = ChargeProgress::Reserved(reservation.hold.due);
                let ReservationsById { budgets, ids, .. } = self;
                let own_id = id.to_owned();
                let own = record.clone();
                let windows = windows.clone();
                let (reply, replied) = oneshot::channel();
                // The tokens are held, so they need their id, or their end, also without the caller.
                env.detach(failover::wait_until(until, async move {
                    let noted = Box::pin(ids.note_charge_over(&own_id, &own, &mut None)).await;
                    let may_have_id =
                        matches!(noted, Ok(None) | Err(Error::Unknown(Unknown { landing: Landing::InFlight, .. })));
                    if !may_have_id {
                        // No request can settle a reservation without an id, so its tokens are freed now.
                        let _logged = Box::pin(budgets.settle(reservation, 0, &windows, now)).await;
                    }
                    drop(reply.send(noted.map(|earlier| earlier.unwrap_or(own))));
                }));
                self.coordination.wait_for_reply(id, replied).await??
            }
        };
        let progress = answer_repeat(id, earlier, &record)?;
        Ok(Ok(hold_of(id, terms.tokens, &progress)?))
    }

    /// See [`Coordination::settle`].
    pub(super) async fn settle(
        self,
        id: &str,
        tokens: u64,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Option<TokenHold>, IdError> {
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
    ) -> Result<Option<TokenHold>, IdError> {
        let Some(ChargeRecord { seat, tokens: reserved, progress, .. }) = self.find(&id).await? else {
            return Ok(None);
        };
        let hold = hold_of(&id, reserved, &progress)?;
        let record = self.attempt(ReservationStage::Settle, seat.clone(), tokens);
        let ReservationsById { coordination, budgets, ids } = self;
        let settle = async move {
            Box::pin(budgets.settle(Reservation { seat, hold }, tokens, &windows, now)).await?;
            Ok(ChargeProgress::Settled)
        };
        let is_in_doubt = |_: &IdError| true;
        coordination.count_once_among(ids, (id, record), settle, is_in_doubt).await?;
        Ok(Some(hold))
    }

    fn attempt(&self, stage: ReservationStage, seat: Option<String>, tokens: u64) -> ChargeRecord {
        let mut record = ChargeRecord::begun(format!("{:016x}", self.coordination.env().random()), seat, tokens);
        record.stage = Some(stage);
        record
    }

    async fn find(&self, id: &str) -> Result<Option<ChargeRecord>, Error> {
        let read = failover::confirm_absence(|| self.ids.reservation(id));
        Box::pin(failover::wait(self.coordination.env(), read)).await
    }
}

fn hold_of(id: &str, tokens: u64, progress: &ChargeProgress) -> Result<TokenHold, Error> {
    match progress {
        ChargeProgress::Reserved(due) => Ok(TokenHold::stored(tokens, *due)),
        _ => Err(Unknown::settled("read reservation", id, Cause::Undecodable("it holds no tokens".into())).into()),
    }
}
