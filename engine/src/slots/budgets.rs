//! Token budgets: what the company and each seat spent in a day, a week and a month, and whether a charge still fits.
//!
//! Each scope has one record in the `budgets` bucket, written by compare-and-set. Callers pass the windows and the time.
//!
//! - Every charge counts on the company first and then on the seat. A refused charge counts too, because it was billed.
//! - If the seat's write fails, the company's record stays. [`ChargeError::SeatUncounted`] has the missing tokens.
//! - A charge is never counted twice. After a lost reply, the next read tells whether the write was stored; see
//!   [`coordproto::attempt`].
//! - A charge waits 12 s for its result, or as long as [`failover::wait_until`](crate::failover::wait_until) says.
//! - Charges that wait for the same record share one write.
//! - When the result is unknown, the round stops as in an outage: [`FailsClosed::fails_closed`].
//!
//! Uses [`coordproto::tally`] and [`crate::store`]. Tests: `tests/src/cases/budgets.rs` and in this directory.

mod company;
mod counter;
mod meters;
mod outliving;
mod place;
mod reservations;
mod restamp;
mod room;

use std::fmt;
use std::sync::{Arc, OnceLock};

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::batch::PendingCharge;
use coordproto::record::budget::BudgetScope;
use coordproto::record::charge::{ChargeReceipt, Spent};
use coordproto::reserve;
use coordproto::slot::BUDGETS;
use coordproto::tally::{CeilingRefusal, Ceilings, ChargeResult, ChargeVerdict, Usage};
use coordproto::window::Windows;
use futures_util::future::try_join;
use jiff::Timestamp;

pub use self::outliving::SETTLE_WITHIN;
pub(crate) use self::outliving::outliving;
pub(crate) use self::place::ProgramBudget;
use self::place::ScopeKey;
pub use self::reservations::{NoRoom, Reservation, Shortage, Terms};
use crate::metrics::answers::{OperationEnd, OperationError};
use crate::slots::BucketSettings;
use crate::slots::budgets::counter::{ChargeQueue, RecordChange};
use crate::store::{OpenError, SlotBucket, Store, operation};

/// The budgets of a company. Clones share one queue of charges.
pub struct Budgets<S: Store> {
    slot: SlotBucket<S::Bucket>,
    /// Set once the bucket is open.
    counter: Arc<OnceLock<Arc<ChargeQueue<S::Bucket>>>>,
    /// `None` for the company's.
    program: Option<Arc<ProgramBudget>>,
}

impl<S: Store> Clone for Budgets<S> {
    fn clone(&self) -> Self {
        Budgets { slot: self.slot.clone(), counter: self.counter.clone(), program: self.program.clone() }
    }
}

/// The ceilings that a charge is checked against.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caps {
    /// The company's.
    pub org: Ceilings,
    /// The seat's.
    pub seat: Ceilings,
}

/// The counters of the company and of a seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopeUsage {
    /// The company's.
    pub org: Usage,
    /// The seat's.
    pub seat: Usage,
}

/// The result of a charge. Both scopes count its tokens, also when it was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the charge may have been refused"]
pub struct ChargeOutcome {
    /// Whether both scopes had room.
    pub gate: ChargeDecision,
    /// The counters after the charge.
    pub counters: ScopeUsage,
}

/// The decision of both scopes together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChargeDecision {
    /// Every capped window of both scopes had room.
    Admitted,
    /// At least one window had no room.
    Refused(Refused),
}

/// The scope that refused a charge, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The scope whose window had no room.
    pub scope: BudgetScope,
    /// The window, its spend and its ceiling. If several windows are full, this is the one that ends last. On a tie the
    /// longer window wins, and then the company's.
    pub refusal: CeilingRefusal,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CeilingRefusal { window, used, limit } = &self.refusal;
        if let BudgetScope::Seat(handle) = &self.scope {
            write!(f, "{handle}: ")?;
        }
        write!(f, "{used} of {limit} tokens a {} are spent until {:.0}", window.label.period(), window.end)
    }
}

impl std::error::Error for Refused {}

/// Why the result of a charge is unknown. No variant is a refusal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChargeError {
    /// An invalid argument. Nothing was sent.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// The company's write has no trustworthy reply, and the seat's write was not sent. The error says whether the
    /// company's write may still be applied. If it is known to count, and only its verdict is unknown, the seat is charged too.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The company counted the charge. The seat did not, or its write is unknown. Retry only the seat's part.
    #[error("{tokens} tokens are counted on the company and missing on seat {seat}: {unknown}")]
    SeatUncounted {
        /// The seat's handle.
        seat: Box<str>,
        /// The tokens missing from the seat's record.
        tokens: u64,
        /// The company's counters after the charge.
        org: Box<Usage>,
        /// Why the seat's write failed, and whether it may still be applied.
        unknown: Unknown,
    },
}

impl OperationError for ChargeError {
    fn answer(&self) -> Option<OperationEnd> {
        match self {
            ChargeError::BadArgument(_) => None,
            ChargeError::Unknown(unknown) | ChargeError::SeatUncounted { unknown, .. } => unknown.answer(),
        }
    }
}

impl From<Error> for ChargeError {
    fn from(error: Error) -> ChargeError {
        match error {
            Error::BadArgument(error) => error.into(),
            Error::Unknown(unknown) => unknown.into(),
        }
    }
}

/// What a round does after its charge.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the round may have to stop"]
pub enum Round {
    /// The round continues. These are the counters.
    GoesOn(Box<ScopeUsage>),
    /// The round stops, and the agent gets the message that the budget is spent.
    OutOfBudget(Refused),
    /// The round stops as in an outage. The agent gets no message about a budget.
    Outage(ChargeError),
}

/// What a round does when its charge is unknown.
pub trait FailsClosed {
    /// Stops the round when the charge is unknown, and logs it. Every token costs money, so an unreachable counter must not
    /// lift the ceilings.
    ///
    /// # Errors
    /// Passes an invalid argument on.
    fn fails_closed(self) -> Result<Round, BadArgument>;
}

impl FailsClosed for Result<ChargeOutcome, ChargeError> {
    fn fails_closed(self) -> Result<Round, BadArgument> {
        match self {
            Ok(ChargeOutcome { gate: ChargeDecision::Admitted, counters }) => Ok(Round::GoesOn(Box::new(counters))),
            Ok(ChargeOutcome { gate: ChargeDecision::Refused(refused), .. }) => Ok(Round::OutOfBudget(refused)),
            Err(ChargeError::BadArgument(error)) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "budget_charge_unanswered");
                Ok(Round::Outage(error))
            }
        }
    }
}

impl<S: Store> Budgets<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`BucketSettings::open`].
    #[doc(hidden)]
    pub async fn open(store: &S, settings: &BucketSettings) -> Result<Budgets<S>, OpenError> {
        Ok(Budgets::on(settings.open_slot(store, &BUDGETS).await?))
    }

    /// The company's budgets.
    pub(crate) fn on(slot: SlotBucket<S::Bucket>) -> Budgets<S> {
        Budgets { slot, counter: Arc::default(), program: None }
    }

    /// A program's own budget, in the same bucket.
    pub(crate) fn of_program(slot: SlotBucket<S::Bucket>, program: ProgramBudget) -> Budgets<S> {
        Budgets { program: Some(Arc::new(program)), ..Budgets::on(slot) }
    }

    async fn counter(&self) -> Result<&Arc<ChargeQueue<S::Bucket>>, Unknown> {
        let bucket = self.slot.bucket().await?;
        Ok(self.counter.get_or_init(|| Arc::new(ChargeQueue::new(bucket.clone(), self.org().key))))
    }

    fn org(&self) -> ScopeKey {
        ScopeKey::org(self.program.as_ref())
    }

    fn seat(&self, handle: &str) -> Result<ScopeKey, BadArgument> {
        ScopeKey::new(self.program.as_ref(), BudgetScope::Seat(handle.into()))
    }

    /// Refuses a handle that no record can have.
    pub(crate) fn check_seat(&self, handle: Option<&str>) -> Result<(), BadArgument> {
        handle.map_or(Ok(()), |handle| self.seat(handle).map(drop))
    }

    /// The company, and the seat if there is one.
    fn places(&self, seat: Option<&str>) -> Result<Vec<ScopeKey>, BadArgument> {
        let seat = seat.map(|seat| self.seat(seat)).transpose()?;
        Ok([self.org()].into_iter().chain(seat).collect())
    }

    /// Like [`Budgets::open`], but every charge gets its own write. Benchmarks compare the two.
    ///
    /// # Errors
    /// As [`Budgets::open`].
    #[doc(hidden)]
    pub async fn open_uncombined(store: &S, settings: &BucketSettings) -> Result<Budgets<S>, OpenError> {
        let slot = settings.open_slot(store, &BUDGETS).await?;
        let counter = Arc::new(ChargeQueue::uncombined(slot.open().await?.clone(), 1));
        Ok(Budgets { counter: Arc::new(OnceLock::from(counter)), ..Budgets::on(slot) })
    }

    /// Charges a seat and the company in the given windows. `now` is the caller's clock. A charge of 0 tokens writes
    /// nothing.
    ///
    /// If the caller drops the future, both scopes are charged, or neither. The log has the exception: a failed write of
    /// the seat.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; unknown; or a seat that lacks tokens that the company counted.
    pub async fn charge(
        &self,
        seat: &str,
        tokens: u64,
        windows: &Windows,
        caps: &Caps,
        now: Timestamp,
    ) -> Result<ChargeOutcome, ChargeError> {
        operation::write(&self.slot, self.judge_both(seat, tokens, windows, caps, now))
            .no_if(|charge| charge.gate != ChargeDecision::Admitted)
            .await
    }

    /// As [`Budgets::charge`], for tokens that belong to no seat. Returns the decision and the company's counters.
    ///
    /// # Errors
    /// Unknown.
    pub async fn charge_org(
        &self,
        tokens: u64,
        windows: &Windows,
        ceilings: Ceilings,
        now: Timestamp,
    ) -> Result<(ChargeDecision, Usage), Unknown> {
        operation::write(&self.slot, self.judge_org(tokens, windows, ceilings, now))
            .no_if(|(gate, _)| *gate != ChargeDecision::Admitted)
            .await
    }

    /// As [`Budgets::charge`], or as [`Budgets::charge_org`] without a seat. The result can be stored under an id.
    ///
    /// # Errors
    /// As [`Budgets::charge`].
    pub async fn charge_for_receipt(
        &self,
        seat: Option<&str>,
        tokens: u64,
        windows: &Windows,
        caps: &Caps,
        now: Timestamp,
    ) -> Result<ChargeReceipt, ChargeError> {
        operation::write(&self.slot, async {
            let (gate, spent) = if let Some(seat) = seat {
                let ChargeOutcome { gate, counters } = self.judge_both(seat, tokens, windows, caps, now).await?;
                (gate, Spent::new((&counters.org, &caps.org), Some((&counters.seat, &caps.seat))))
            } else {
                let (gate, usage) = self.judge_org(tokens, windows, caps.org, now).await?;
                (gate, Spent::new((&usage, &caps.org), None))
            };
            let ChargeDecision::Refused(refused) = gate else { return Ok(ChargeReceipt::new(spent, None)) };
            let seat = match refused.scope {
                BudgetScope::Org => None,
                BudgetScope::Seat(handle) => Some(handle.into()),
            };
            Ok(ChargeReceipt::new(spent, Some((seat, refused.refusal.window.label.period()))))
        })
        .no_if(|receipt| receipt.refused_by.is_some())
        .await
    }

    /// Records tokens that were spent already, on the seat and the company. Checks no ceiling.
    ///
    /// # Errors
    /// As [`Budgets::charge`].
    pub async fn post_charge(&self, seat: &str, tokens: u64, windows: &Windows) -> Result<ScopeUsage, ChargeError> {
        operation::write(&self.slot, async {
            let seat = self.seat(seat)?;
            let share = || PendingCharge { tokens, windows: windows.clone(), check: None };
            let (org, own) = self.both("post charge", &seat, share(), share()).await?;
            Ok(ScopeUsage { org: org.usage, seat: own.usage })
        })
        .await
    }

    /// Records tokens that were spent already, on the seat only. Use it after [`ChargeError::SeatUncounted`].
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; or unknown.
    pub async fn post_charge_seat(&self, seat: &str, tokens: u64, windows: &Windows) -> Result<Usage, Error> {
        operation::write(&self.slot, async { Ok(self.post_one(self.seat(seat)?, tokens, windows).await?) }).await
    }

    /// Records tokens that were spent already and belong to no seat, on the company only.
    ///
    /// # Errors
    /// Unknown.
    pub async fn post_charge_org(&self, tokens: u64, windows: &Windows) -> Result<Usage, Unknown> {
        operation::write(&self.slot, self.post_one(self.org(), tokens, windows)).await
    }

    /// Records that a call was refused before it was made. Counts no tokens. The record is the company's if it has no room,
    /// else the seat's. Returns `None`, and writes nothing, if both have room.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; or unknown. Do not make the call after an unknown.
    pub async fn refuse(
        &self,
        seat: &str,
        windows: &Windows,
        caps: &Caps,
        now: Timestamp,
    ) -> Result<Option<Refused>, Error> {
        operation::write(&self.slot, async {
            let seat = self.seat(seat)?;
            let stamp = async |place: &ScopeKey, ceilings: Ceilings| {
                let refusal = PendingCharge { tokens: 0, windows: windows.clone(), check: Some((ceilings, now)) };
                let counter = self.counter().await?.clone();
                let at = place.key.clone();
                let stamped = self.for_caller(|caller| async move {
                    counter.count(&at, RecordChange::Charge(refusal), Some(caller)).await
                });
                let stamped = stamped.await.unwrap_or_else(|cause| Err(place.in_doubt("refuse", cause)));
                let ChargeVerdict::Refused(refusal) = stamped.map_err(|unknown| place.told("refuse", unknown))?.verdict
                else {
                    return Ok::<_, Unknown>(None);
                };
                Ok(Some(Refused { scope: place.scope.clone(), refusal }))
            };
            let Some(company) = stamp(&self.org(), caps.org).await? else {
                return Ok(stamp(&seat, caps.seat).await?);
            };
            // A refusal names the window that ends last, of both scopes.
            let usage = self.read("refuse", &seat, windows, now).await?;
            let own = reserve::spent_window(&usage, &caps.seat).map(|refusal| Refused { scope: seat.scope, refusal });
            Ok(own.into_iter().chain([company]).reduce(later))
        })
        .no_if(Option::is_some)
        .await
    }

    /// Whether this process now counts the company's charges for other nodes too.
    #[doc(hidden)]
    pub fn counts_for_others(&self) -> bool {
        let company = self.counter.get().and_then(|counter| counter.company.as_ref());
        company.is_some_and(|(_, company)| company.counts_for_others())
    }

    async fn judge_both(
        &self,
        seat: &str,
        tokens: u64,
        windows: &Windows,
        caps: &Caps,
        now: Timestamp,
    ) -> Result<ChargeOutcome, ChargeError> {
        let seat = self.seat(seat)?;
        let share = |ceilings| PendingCharge { tokens, windows: windows.clone(), check: Some((ceilings, now)) };
        let (org, own) = self.both("charge", &seat, share(caps.org), share(caps.seat)).await?;
        let refused = [(BudgetScope::Org, org), (seat.scope, own)].into_iter().filter_map(|(scope, charged)| {
            let ChargeVerdict::Refused(refusal) = charged.verdict else { return None };
            Some(Refused { scope, refusal })
        });
        let gate = refused.reduce(later).map_or(ChargeDecision::Admitted, ChargeDecision::Refused);
        Ok(ChargeOutcome { gate, counters: ScopeUsage { org: org.usage, seat: own.usage } })
    }

    async fn judge_org(
        &self,
        tokens: u64,
        windows: &Windows,
        ceilings: Ceilings,
        now: Timestamp,
    ) -> Result<(ChargeDecision, Usage), Unknown> {
        let share = PendingCharge { tokens, windows: windows.clone(), check: Some((ceilings, now)) };
        let ChargeResult { verdict, usage } = self.one("charge", self.org(), share).await?;
        let ChargeVerdict::Refused(refusal) = verdict else { return Ok((ChargeDecision::Admitted, usage)) };
        Ok((ChargeDecision::Refused(Refused { scope: BudgetScope::Org, refusal }), usage))
    }

    /// Counts a charge on the company and then on the seat.
    async fn both(
        &self,
        op: &'static str,
        seat: &ScopeKey,
        org_share: PendingCharge,
        seat_share: PendingCharge,
    ) -> Result<(ChargeResult, ChargeResult), ChargeError> {
        let org = self.org();
        if seat_share.tokens == 0 {
            let nothing = try_join(self.nothing(op, &org, &org_share), self.nothing(op, seat, &seat_share));
            return Ok(nothing.await?);
        }
        let counter = self.counter().await?.clone();
        let seat = seat.clone();
        let counted = self.for_caller(|caller| async move {
            let company = counter.count(&org.key, RecordChange::Charge(org_share), Some(caller)).await;
            let company = match company {
                Err(unknown) if unknown.op != company::JUDGE_COUNTED => return Err(org.told(op, unknown).into()),
                counted => counted.map_err(|unknown| org.told(op, unknown)),
            };
            let tokens = seat_share.tokens;
            match counter.count(&seat.key, RecordChange::Charge(seat_share), None).await {
                Ok(own) => Ok((company?, own)),
                Err(unknown) => {
                    let unknown = seat.told(op, unknown);
                    // Log it here: the caller may have dropped the future.
                    tracing::error!(scope = %seat, tokens, %unknown, "coord_kv_budget_spend_uncounted");
                    let company = company?;
                    let BudgetScope::Seat(seat) = seat.scope else { unreachable!("it is a seat's") };
                    Err(ChargeError::SeatUncounted { seat, tokens, org: Box::new(company.usage), unknown })
                }
            }
        });
        counted.await.unwrap_or_else(|cause| Err(self.org().in_doubt(op, cause).into()))
    }

    async fn post_one(&self, place: ScopeKey, tokens: u64, windows: &Windows) -> Result<Usage, Unknown> {
        let share = PendingCharge { tokens, windows: windows.clone(), check: None };
        Ok(self.one("post charge", place, share).await?.usage)
    }

    /// Counts a charge on one scope.
    async fn one(&self, op: &'static str, place: ScopeKey, share: PendingCharge) -> Result<ChargeResult, Unknown> {
        if share.tokens == 0 {
            return self.nothing(op, &place, &share).await;
        }
        let counter = self.counter().await?.clone();
        let at = place.key.clone();
        let counted = self
            .for_caller(|caller| async move { counter.count(&at, RecordChange::Charge(share), Some(caller)).await });
        let counted = counted.await.unwrap_or_else(|cause| Err(place.in_doubt(op, cause)));
        counted.map_err(|unknown| place.told(op, unknown))
    }

    /// The result of a charge of 0 tokens. For a turn it is no charge. A program asks with it whether to go on.
    async fn nothing(
        &self,
        op: &'static str,
        place: &ScopeKey,
        share: &PendingCharge,
    ) -> Result<ChargeResult, Unknown> {
        let Some((ceilings, now)) = share.check else {
            let usage = self.read(op, place, &share.windows, self.time_in(&share.windows)).await?;
            return Ok(ChargeResult { verdict: ChargeVerdict::Unjudged, usage });
        };
        let usage = self.read(op, place, &share.windows, now).await?;
        let refusal = reserve::spent_window(&usage, &ceilings).filter(|_| self.program.is_some());
        Ok(ChargeResult { verdict: refusal.map_or(ChargeVerdict::Admitted, ChargeVerdict::Refused), usage })
    }
}

/// The refusal whose window ends later. On a tie the longer window wins, and then the company's.
fn later(one: Refused, other: Refused) -> Refused {
    let end = |refused: &Refused| {
        (refused.refusal.window.end, refused.refusal.window.label.period(), refused.scope == BudgetScope::Org)
    };
    if end(&other) > end(&one) { other } else { one }
}

#[cfg(test)]
mod tests;
