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
//! # The path of a charge
//! 1. [`Budgets::charge`] makes one `PendingCharge` for the company ("org" in names), and one for the seat.
//! 2. `outliving.rs` runs the two in a detached task, so that a caller that leaves cannot separate them.
//! 3. `charge_queue.rs` puts the charges that wait for the same record into one `BudgetWrite`.
//! 4. The queue writes a seat's record itself. The company's goes to `shared_writer.rs`, where one process writes for the fleet.
//! 5. The process that writes calls `coordproto::reserve::count`. That adds the tokens to the record, which is then stored.
//! 6. The process that charged calls `BudgetWrite::judge`. That admits or refuses each charge by the spend before it.
//!
//! Reservations take the same path from step 3. A program's `Budget` enters at [`Budgets::charge_for_receipt`], with other keys
//! (`scope_key.rs`): its total is the "company", and an account is a "seat". Its writes go on through an outage.
//!
//! Uses [`coordproto::tally`] and [`crate::store`]. Tests: `tests/src/cases/budgets.rs` and `budgets/tests.rs`.

mod charge_queue;
mod meters;
mod outcome;
mod outliving;
mod record;
mod reservations;
mod restamp;
mod room;
mod scope_key;
mod shared_writer;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::batch::PendingCharge;
use coordproto::record::budget::BudgetScope;
use coordproto::record::charge::{ChargeReceipt, Spent};
use coordproto::reserve;
use coordproto::slot::BUDGETS;
use coordproto::tally::{Ceilings, ChargeResult, ChargeVerdict, Usage};
use coordproto::window::Windows;
use futures_util::future::try_join;
use jiff::Timestamp;

use self::charge_queue::{ChargeQueue, RecordChange};
pub use self::outcome::{ChargeDecision, ChargeError, ChargeOutcome, FailsClosed, Refused, Round, ScopeUsage};
pub use self::outliving::SETTLE_TIMEOUT;
pub(crate) use self::outliving::outliving;
pub use self::reservations::{NoRoom, Reservation, Shortage, Terms};
pub(crate) use self::scope_key::ProgramBudget;
use self::scope_key::ScopeKey;
use self::shared_writer::is_counted_without_verdict;
use crate::slots::BucketSettings;
use crate::store::{OpenError, SlotBucket, Store, operation};

/// How long a charge waits for its result: longer than the election of a new leader.
const CHARGE_TIMEOUT: Duration = Duration::from_secs(12);

/// The budgets of a company. Clones share one queue of charges.
pub struct Budgets<S: Store> {
    slot: SlotBucket<S::Bucket>,
    /// Set once the bucket is open.
    queue: Arc<OnceLock<Arc<ChargeQueue<S::Bucket>>>>,
    /// `None` for the company's budgets.
    program: Option<Arc<ProgramBudget>>,
}

impl<S: Store> Clone for Budgets<S> {
    fn clone(&self) -> Self {
        Budgets { slot: self.slot.clone(), queue: self.queue.clone(), program: self.program.clone() }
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

/// The results of one charge on its two scopes.
struct ScopeResults {
    org: ChargeResult,
    seat: ChargeResult,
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
        Budgets { slot, queue: Arc::default(), program: None }
    }

    /// A program's own budget, in the same bucket.
    pub(crate) fn of_program(slot: SlotBucket<S::Bucket>, program: ProgramBudget) -> Budgets<S> {
        Budgets { program: Some(Arc::new(program)), ..Budgets::on(slot) }
    }

    async fn queue(&self) -> Result<&Arc<ChargeQueue<S::Bucket>>, Unknown> {
        let bucket = self.slot.bucket().await?;
        Ok(self.queue.get_or_init(|| Arc::new(ChargeQueue::new(bucket.clone(), self.org().key))))
    }

    fn org(&self) -> ScopeKey {
        ScopeKey::org(self.program.as_ref())
    }

    fn seat(&self, handle: &str) -> Result<ScopeKey, BadArgument> {
        ScopeKey::new(self.program.as_ref(), BudgetScope::Seat(handle.into()))
    }

    /// Refuses a handle that no record can have.
    pub(crate) fn check_seat(&self, handle: Option<&str>) -> Result<(), BadArgument> {
        if let Some(handle) = handle {
            self.seat(handle)?;
        }
        Ok(())
    }

    /// Like [`Budgets::open`], but every charge gets its own write. Benchmarks compare the two.
    ///
    /// # Errors
    /// As [`Budgets::open`].
    #[doc(hidden)]
    pub async fn open_uncombined(store: &S, settings: &BucketSettings) -> Result<Budgets<S>, OpenError> {
        let slot = settings.open_slot(store, &BUDGETS).await?;
        let queue = Arc::new(ChargeQueue::local(slot.open().await?.clone(), 1));
        Ok(Budgets { queue: Arc::new(OnceLock::from(queue)), ..Budgets::on(slot) })
    }

    /// Charges a seat and the company in the given windows. `now` is the caller's clock. A charge of 0 tokens writes
    /// nothing.
    ///
    /// If the caller drops the future, both scopes are charged, or neither. Only a failed write of the seat breaks that
    /// rule, and it is logged.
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
            let charge = || PendingCharge { tokens, windows: windows.clone(), check: None };
            let results = self.count_on_both("post charge", &seat, charge(), charge()).await?;
            Ok(ScopeUsage { org: results.org.usage, seat: results.seat.usage })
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
            let Some(by_org) = self.stamp_refusal(&self.org(), windows, caps.org, now).await? else {
                return Ok(self.stamp_refusal(&seat, windows, caps.seat, now).await?);
            };
            // A refusal names the window that ends last, of both scopes. So the seat's record is read too.
            let usage = self.read("refuse", &seat, windows, now).await?;
            Ok(Some(match reserve::spent_window(&usage, &caps.seat) {
                Some(refusal) => ends_later(Refused { scope: seat.scope, refusal }, by_org),
                None => by_org,
            }))
        })
        .no_if(Option::is_some)
        .await
    }

    /// Whether this process now counts the company's charges for other nodes too.
    #[doc(hidden)]
    pub fn writes_for_others(&self) -> bool {
        let Some(queue) = self.queue.get() else { return false };
        queue.shared_writer.as_ref().is_some_and(|writer| writer.writes_for_others())
    }

    /// Charges the company and a seat, and combines their verdicts.
    async fn judge_both(
        &self,
        seat: &str,
        tokens: u64,
        windows: &Windows,
        caps: &Caps,
        now: Timestamp,
    ) -> Result<ChargeOutcome, ChargeError> {
        let seat = self.seat(seat)?;
        let charge = |ceilings| PendingCharge { tokens, windows: windows.clone(), check: Some((ceilings, now)) };
        let results = self.count_on_both("charge", &seat, charge(caps.org), charge(caps.seat)).await?;
        let by_org = refused_by(BudgetScope::Org, results.org.verdict);
        let by_seat = refused_by(seat.scope, results.seat.verdict);
        let gate = match (by_org, by_seat) {
            (None, None) => ChargeDecision::Admitted,
            (Some(refused), None) | (None, Some(refused)) => ChargeDecision::Refused(refused),
            (Some(by_org), Some(by_seat)) => ChargeDecision::Refused(ends_later(by_org, by_seat)),
        };
        Ok(ChargeOutcome { gate, counters: ScopeUsage { org: results.org.usage, seat: results.seat.usage } })
    }

    async fn judge_org(
        &self,
        tokens: u64,
        windows: &Windows,
        ceilings: Ceilings,
        now: Timestamp,
    ) -> Result<(ChargeDecision, Usage), Unknown> {
        let charge = PendingCharge { tokens, windows: windows.clone(), check: Some((ceilings, now)) };
        let ChargeResult { verdict, usage } = self.count_on_one("charge", self.org(), charge).await?;
        let gate = match refused_by(BudgetScope::Org, verdict) {
            Some(refused) => ChargeDecision::Refused(refused),
            None => ChargeDecision::Admitted,
        };
        Ok((gate, usage))
    }

    async fn post_one(&self, scope_key: ScopeKey, tokens: u64, windows: &Windows) -> Result<Usage, Unknown> {
        let charge = PendingCharge { tokens, windows: windows.clone(), check: None };
        Ok(self.count_on_one("post charge", scope_key, charge).await?.usage)
    }

    /// Counts a charge on the company and then on the seat.
    async fn count_on_both(
        &self,
        op: &'static str,
        seat: &ScopeKey,
        org_charge: PendingCharge,
        seat_charge: PendingCharge,
    ) -> Result<ScopeResults, ChargeError> {
        let org = self.org();
        if seat_charge.tokens == 0 {
            let reads = try_join(self.judge_zero(op, &org, &org_charge), self.judge_zero(op, seat, &seat_charge));
            let (org, seat) = reads.await?;
            return Ok(ScopeResults { org, seat });
        }
        let queue = self.queue().await?.clone();
        let seat = seat.clone();
        let counted = self.run_detached(|caller| async move {
            let org_result = match queue.count(&org.key, RecordChange::Charge(org_charge), Some(caller)).await {
                Ok(result) => Ok(result),
                // The company has counted the tokens, so the seat must count them too. The error is returned after that.
                Err(unknown) if is_counted_without_verdict(&unknown) => Err(org.name_error(op, unknown)),
                Err(unknown) => return Err(org.name_error(op, unknown).into()),
            };
            let tokens = seat_charge.tokens;
            // Without the caller's token: from here on, the charge counts even if the caller has left.
            match queue.count(&seat.key, RecordChange::Charge(seat_charge), None).await {
                Ok(seat_result) => Ok(ScopeResults { org: org_result?, seat: seat_result }),
                Err(unknown) => {
                    let unknown = seat.name_error(op, unknown);
                    // Log it here: the caller may have dropped the future.
                    tracing::error!(scope = %seat, tokens, %unknown, "coord_kv_budget_spend_uncounted");
                    let org_usage = org_result?.usage;
                    let BudgetScope::Seat(seat) = seat.scope else { unreachable!("it is a seat's") };
                    Err(ChargeError::SeatUncounted { seat, tokens, org: Box::new(org_usage), unknown })
                }
            }
        });
        counted.await.unwrap_or_else(|cause| Err(self.org().in_doubt(op, cause).into()))
    }

    /// Counts a charge on one scope.
    async fn count_on_one(
        &self,
        op: &'static str,
        scope_key: ScopeKey,
        charge: PendingCharge,
    ) -> Result<ChargeResult, Unknown> {
        if charge.tokens == 0 {
            return self.judge_zero(op, &scope_key, &charge).await;
        }
        let queue = self.queue().await?.clone();
        let key = scope_key.key.clone();
        let counted = self
            .run_detached(|caller| async move { queue.count(&key, RecordChange::Charge(charge), Some(caller)).await });
        let counted = counted.await.unwrap_or_else(|cause| Err(scope_key.in_doubt(op, cause)));
        counted.map_err(|unknown| scope_key.name_error(op, unknown))
    }

    /// Records a refusal in each window of one scope that has no room. Returns `None` if all have room.
    async fn stamp_refusal(
        &self,
        scope_key: &ScopeKey,
        windows: &Windows,
        ceilings: Ceilings,
        now: Timestamp,
    ) -> Result<Option<Refused>, Unknown> {
        let refusal = PendingCharge::refusal(windows.clone(), ceilings, now);
        let queue = self.queue().await?.clone();
        let key = scope_key.key.clone();
        let stamped = self
            .run_detached(|caller| async move { queue.count(&key, RecordChange::Charge(refusal), Some(caller)).await });
        let stamped = stamped.await.unwrap_or_else(|cause| Err(scope_key.in_doubt("refuse", cause)));
        let result = stamped.map_err(|unknown| scope_key.name_error("refuse", unknown))?;
        let ChargeVerdict::Refused(refusal) = result.verdict else { return Ok(None) };
        Ok(Some(Refused { scope: scope_key.scope.clone(), refusal }))
    }

    /// Answers a charge of 0 tokens with a read. The queue would take such a charge for a refusal to record.
    async fn judge_zero(
        &self,
        op: &'static str,
        scope_key: &ScopeKey,
        charge: &PendingCharge,
    ) -> Result<ChargeResult, Unknown> {
        let Some((ceilings, now)) = charge.check else {
            let usage = self.read(op, scope_key, &charge.windows, self.time_in(&charge.windows)).await?;
            return Ok(ChargeResult { verdict: ChargeVerdict::Unjudged, usage });
        };
        let usage = self.read(op, scope_key, &charge.windows, now).await?;
        // A program charges 0 tokens to ask whether it may go on. For a turn, they are no charge, and are always admitted.
        let verdict = match reserve::spent_window(&usage, &ceilings) {
            Some(refusal) if self.program.is_some() => ChargeVerdict::Refused(refusal),
            _ => ChargeVerdict::Admitted,
        };
        Ok(ChargeResult { verdict, usage })
    }
}

fn refused_by(scope: BudgetScope, verdict: ChargeVerdict) -> Option<Refused> {
    match verdict {
        ChargeVerdict::Refused(refusal) => Some(Refused { scope, refusal }),
        ChargeVerdict::Admitted | ChargeVerdict::Unjudged => None,
    }
}

/// The refusal whose window ends later. On a tie the longer window wins, and then the company's.
fn ends_later(one: Refused, other: Refused) -> Refused {
    let rank = |refused: &Refused| {
        (refused.refusal.window.end, refused.refusal.window.label.period(), refused.scope == BudgetScope::Org)
    };
    if rank(&other) > rank(&one) { other } else { one }
}

#[cfg(test)]
mod tests;
