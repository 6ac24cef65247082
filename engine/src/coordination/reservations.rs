//! Reservations with an id, which any process can repeat and settle.
//!
//! Uses the slots `budgets` and `ledger`. See `docs/internals/budgets.md`. Tests: `engine/node/src/http/services/charges/tests/reservations.rs`.

use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::record::charge::{self, ChargeRecord, Progress, Stage};
use coordproto::reserve::{self, Hold};
use coordproto::window::Windows;
use jiff::Timestamp;
use tokio::sync::oneshot;

use super::Coordination;
use super::once::{IdError, SETTLE_WITHIN, repeat};
use crate::slots::budgets::{NoRoom, Reservation, Terms};
use crate::store::Store;
use crate::{election, tasks};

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
        charge::key(id)?;
        let env = self.env();
        let mut record = self.attempt(Stage::Reserve, terms.seat.clone(), terms.tokens);
        let until = Some(env.now() + SETTLE_WITHIN);
        let held = Box::pin(election::wait_until(until, self.budgets().reserve(terms, windows, now)));
        let held = env.within(env.now() + election::OVER_WITHIN, held).await;
        let earlier = match held.unwrap_or_else(|_| Err(Unknown::in_flight("reserve", id, Cause::Timeout).into()))? {
            // The first attempt may be what takes the room.
            Err(no_room) => match self.reservation(id).await? {
                Some(earlier) => earlier,
                None => return Ok(Err(no_room)),
            },
            Ok(reservation) => {
                record.progress = Progress::Reserved(reservation.hold.due);
                let this = self.clone();
                let id = id.to_owned();
                let own = record.clone();
                let windows = windows.clone();
                let (reply, replied) = oneshot::channel();
                tasks::detach(election::wait_until(until, async move {
                    let noted = Box::pin(this.ledger().note_charge(&id, &own)).await;
                    if !matches!(noted, Ok(None) | Err(Error::Unknown(Unknown { landing: Landing::InFlight, .. }))) {
                        let _logged = Box::pin(this.budgets().settle(reservation, 0, &windows, now)).await;
                    }
                    drop(reply.send(noted.map(|earlier| earlier.unwrap_or(own))));
                }));
                self.in_time(replied).await??
            }
        };
        Ok(Ok(hold(id, terms.tokens, &repeat(earlier, &record)?)?))
    }

    /// Settles the reservation with this id, once. Returns what it held, or `None` if a quorum knows no such id.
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
        reserve::check_tokens(tokens)?;
        let Some(ChargeRecord { seat, tokens: reserved, progress, .. }) = self.reservation(id).await? else {
            return Ok(None);
        };
        let hold = hold(id, reserved, &progress)?;
        let record = self.attempt(Stage::Settle, seat.clone(), tokens);
        let budgets = self.budgets().clone();
        let windows = windows.clone();
        let settle = async move {
            Box::pin(budgets.settle(Reservation { seat, hold }, tokens, &windows, now)).await?;
            Ok(Progress::Settled)
        };
        self.count_once::<IdError>((id.to_owned(), record), settle, |_| true).await.map(|_| Some(hold))
    }

    fn attempt(&self, stage: Stage, seat: Option<String>, tokens: u64) -> ChargeRecord {
        let mut record = ChargeRecord::begun(format!("{:016x}", self.env().random()), seat, tokens);
        record.stage = Some(stage);
        record
    }

    async fn reservation(&self, id: &str) -> Result<Option<ChargeRecord>, Error> {
        Box::pin(election::wait(self.env(), election::confirm_absence(|| self.ledger().reservation(id)))).await
    }
}

fn hold(id: &str, tokens: u64, progress: &Progress) -> Result<Hold, Error> {
    match progress {
        Progress::Reserved(due) => Ok(Hold::stored(tokens, *due)),
        _ => Err(Unknown::settled("read reservation", id, Cause::Undecodable("it holds no tokens".into())).into()),
    }
}
