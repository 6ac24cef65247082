//! Token budgets: what the company and each seat spent in a day, a week and a month, and whether a charge still fits.
//!
//! Each scope has one record in the `budgets` bucket, written by compare-and-set. Callers pass the windows and the time.
//!
//! - Every charge counts on the company first and then on the seat. A refused charge counts too, because it was billed.
//! - If the seat's write fails, the company's record stays. [`ChargeError::SeatUncounted`] has the missing tokens.
//! - A charge is never counted twice. After a lost reply, the next read tells whether the write was stored; see
//!   [`coordproto::attempt`].
//! - A charge waits 12 s for its result, or as long as [`election::wait_until`] says.
//! - Charges that wait for the same record share one write.
//! - When the result is unknown, the round stops as in an outage: [`FailsClosed::fails_closed`].
//!
//! Uses [`coordproto::tally`] and [`crate::store`]. Tests: `tests/src/cases/budgets.rs` and in this directory.

mod company;
mod counter;
mod meters;
mod reservations;
mod restamp;
mod room;

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use coordproto::answer::{BadArgument, Cause, Error, Unknown};
use coordproto::batch::Item;
use coordproto::key::{Key, KeyPrefix};
use coordproto::record::budget::Scope;
use coordproto::slot::BUDGETS;
use coordproto::tally::{self, Ceilings, Charged, Refusal, Usage, Verdict};
use coordproto::window::Windows;
use futures_util::future::try_join;
use jiff::Timestamp;
use tokio::sync::oneshot;

pub use self::reservations::{NoRoom, Reservation, Shortage, Terms};
use crate::election;
use crate::metrics::answers::{Answer, Failure};
use crate::slots::Settings;
use crate::slots::budgets::counter::{Caller, Counter, Job, record};
use crate::store::{Bucket, OpenError, Store, operation};
use crate::tasks;

/// The budgets of a company. Clones share one queue of charges.
pub struct Budgets<S: Store> {
    counter: Arc<Counter<S::Bucket>>,
    /// Where the records of a program's budget lie. `None` for the company's.
    prefix: Option<KeyPrefix>,
}

impl<S: Store> Clone for Budgets<S> {
    fn clone(&self) -> Self {
        Budgets { counter: self.counter.clone(), prefix: self.prefix.clone() }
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
pub struct Counters {
    /// The company's.
    pub org: Usage,
    /// The seat's.
    pub seat: Usage,
}

/// The result of a charge. Both scopes count its tokens, also when it was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the charge may have been refused"]
pub struct Charge {
    /// Whether both scopes had room.
    pub gate: Gate,
    /// The counters after the charge.
    pub counters: Counters,
}

/// The decision of both scopes together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gate {
    /// Every capped window of both scopes had room.
    Admitted,
    /// At least one window had no room.
    Refused(Refused),
}

/// The scope that refused a charge, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The scope whose window had no room.
    pub scope: Scope,
    /// The window, its spend and its ceiling. If several windows are full, this is the one that ends last. On a tie the
    /// longer window wins, and then the company's.
    pub refusal: Refusal,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Refusal { window, used, limit } = &self.refusal;
        if let Scope::Seat(handle) = &self.scope {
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

impl Failure for ChargeError {
    fn answer(&self) -> Option<Answer> {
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
    GoesOn(Box<Counters>),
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

impl FailsClosed for Result<Charge, ChargeError> {
    fn fails_closed(self) -> Result<Round, BadArgument> {
        match self {
            Ok(Charge { gate: Gate::Admitted, counters }) => Ok(Round::GoesOn(Box::new(counters))),
            Ok(Charge { gate: Gate::Refused(refused), .. }) => Ok(Round::OutOfBudget(refused)),
            Err(ChargeError::BadArgument(error)) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "budget_charge_unanswered");
                Ok(Round::Outage(error))
            }
        }
    }
}

/// A scope and the key of its record.
#[derive(Clone)]
struct Place {
    scope: Scope,
    key: Key,
}

impl Place {
    fn new(prefix: Option<&KeyPrefix>, scope: Scope) -> Result<Place, BadArgument> {
        let key = scope.key()?;
        Ok(Place { scope, key: prefix.map(|prefix| prefix.key(&key)).unwrap_or(key) })
    }

    fn org(prefix: Option<&KeyPrefix>) -> Place {
        Place::new(prefix, Scope::Org).expect("it is made of literal bytes")
    }

    fn told(&self, op: &'static str, unknown: Unknown) -> Unknown {
        unknown.during(op, self.scope.to_string())
    }

    fn undecodable(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::settled(op, self.scope.to_string(), cause)
    }
}

impl<S: Store> Budgets<S> {
    /// Opens the bucket. Creates it if it is missing.
    ///
    /// # Errors
    /// As [`Settings::open`].
    pub async fn open(store: &S, settings: &Settings) -> Result<Budgets<S>, OpenError> {
        Ok(Budgets::over(settings.open(store, &BUDGETS).await?, None))
    }

    pub(crate) fn over(bucket: S::Bucket, prefix: Option<KeyPrefix>) -> Budgets<S> {
        Budgets { counter: Arc::new(Counter::new(bucket, Place::org(prefix.as_ref()).key)), prefix }
    }

    fn org(&self) -> Place {
        Place::org(self.prefix.as_ref())
    }

    fn seat(&self, handle: &str) -> Result<Place, BadArgument> {
        Place::new(self.prefix.as_ref(), Scope::Seat(handle.into()))
    }

    /// Like [`Budgets::open`], but every charge gets its own write. Benchmarks compare the two.
    ///
    /// # Errors
    /// As [`Budgets::open`].
    pub async fn open_uncombined(store: &S, settings: &Settings) -> Result<Budgets<S>, OpenError> {
        let bucket = settings.open(store, &BUDGETS).await?;
        Ok(Budgets { counter: Arc::new(Counter::uncombined(bucket, 1)), prefix: None })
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
    ) -> Result<Charge, ChargeError> {
        operation::write(&self.counter.bucket, async {
            let seat = self.seat(seat)?;
            let share = |ceilings| Item { tokens, windows: windows.clone(), check: Some((ceilings, now)) };
            let (org, own) = self.both("charge", &seat, share(caps.org), share(caps.seat)).await?;
            let refused = [(Scope::Org, org), (seat.scope, own)].into_iter().filter_map(|(scope, charged)| {
                let Verdict::Refused(refusal) = charged.verdict else { return None };
                Some(Refused { scope, refusal })
            });
            let named = refused.reduce(later);
            let gate = named.map_or(Gate::Admitted, Gate::Refused);
            Ok(Charge { gate, counters: Counters { org: org.usage, seat: own.usage } })
        })
        .no_if(|charge| charge.gate != Gate::Admitted)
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
    ) -> Result<(Gate, Usage), Unknown> {
        operation::write(&self.counter.bucket, async {
            let share = Item { tokens, windows: windows.clone(), check: Some((ceilings, now)) };
            let Charged { verdict, usage } = self.one("charge", self.org(), share).await?;
            let Verdict::Refused(refusal) = verdict else { return Ok((Gate::Admitted, usage)) };
            Ok((Gate::Refused(Refused { scope: Scope::Org, refusal }), usage))
        })
        .no_if(|(gate, _)| *gate != Gate::Admitted)
        .await
    }

    /// Records tokens that were spent already, on the seat and the company. Checks no ceiling.
    ///
    /// # Errors
    /// As [`Budgets::charge`].
    pub async fn post_charge(&self, seat: &str, tokens: u64, windows: &Windows) -> Result<Counters, ChargeError> {
        operation::write(&self.counter.bucket, async {
            let seat = self.seat(seat)?;
            let share = || Item { tokens, windows: windows.clone(), check: None };
            let (org, own) = self.both("post charge", &seat, share(), share()).await?;
            Ok(Counters { org: org.usage, seat: own.usage })
        })
        .await
    }

    /// Records tokens that were spent already, on the seat only. Use it after [`ChargeError::SeatUncounted`].
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; or unknown.
    pub async fn post_charge_seat(&self, seat: &str, tokens: u64, windows: &Windows) -> Result<Usage, Error> {
        operation::write(&self.counter.bucket, async { Ok(self.post_one(self.seat(seat)?, tokens, windows).await?) })
            .await
    }

    /// Records tokens that were spent already and belong to no seat, on the company only.
    ///
    /// # Errors
    /// Unknown.
    pub async fn post_charge_org(&self, tokens: u64, windows: &Windows) -> Result<Usage, Unknown> {
        operation::write(&self.counter.bucket, self.post_one(self.org(), tokens, windows)).await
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
        operation::write(&self.counter.bucket, async {
            let seat = self.seat(seat)?;
            let stamp = async |place: &Place, ceilings: Ceilings| {
                let refusal = Item { tokens: 0, windows: windows.clone(), check: Some((ceilings, now)) };
                let counter = self.counter.clone();
                let at = place.key.clone();
                let stamped =
                    outliving(|caller| async move { counter.count(&at, Job::Charge(refusal), Some(caller)).await });
                let stamped = stamped.await.unwrap_or_else(|| Err(ended("refuse", &place.scope)));
                let Verdict::Refused(refusal) = stamped.map_err(|unknown| place.told("refuse", unknown))?.verdict
                else {
                    return Ok::<_, Unknown>(None);
                };
                Ok(Some(Refused { scope: place.scope.clone(), refusal }))
            };
            let Some(company) = stamp(&self.org(), caps.org).await? else {
                return Ok(stamp(&seat, caps.seat).await?);
            };
            // A refusal names the window that ends last, of both scopes.
            let found = self.counter.bucket.get(&seat.key).await.map_err(|unknown| seat.told("refuse", unknown))?;
            let value = found.and_then(|version| version.value);
            let record = record(value.as_ref()).map_err(|cause| seat.undecodable("refuse", cause))?;
            let (_, refusal) = tally::refuse(record.as_ref(), windows, &caps.seat, now);
            let own = refusal.map(|refusal| Refused { scope: seat.scope, refusal });
            Ok(own.into_iter().chain([company]).reduce(later))
        })
        .no_if(Option::is_some)
        .await
    }

    /// Whether this process now counts the company's charges for other nodes too.
    pub fn counts_for_others(&self) -> bool {
        self.counter.company.as_ref().is_some_and(|(_, company)| company.counts_for_others())
    }

    /// The current counters of a seat and of the company.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; or unknown, also when a record cannot be read.
    pub async fn used(&self, seat: &str, windows: &Windows) -> Result<Counters, Error> {
        operation::read(&self.counter.bucket, async {
            let seat = self.seat(seat)?;
            let org = self.org();
            let (org, seat) = try_join(self.read("used", &org, windows), self.read("used", &seat, windows)).await?;
            Ok(Counters { org, seat })
        })
        .await
    }

    /// The company's current counters, in one request.
    ///
    /// # Errors
    /// Unknown, also when the record cannot be read.
    pub async fn used_org(&self, windows: &Windows) -> Result<Usage, Unknown> {
        operation::read(&self.counter.bucket, self.read("used", &self.org(), windows)).await
    }

    /// The counters of every scope that has a record, by key.
    ///
    /// # Errors
    /// Unknown, also when one record cannot be read; the error names it.
    /// Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn usage(&self, windows: &Windows) -> Result<Vec<(Scope, Usage)>, Unknown> {
        operation::list(&self.counter.bucket, self.list(|record| Ok(tally::used(record, windows)))).await
    }

    /// Counts a charge on the company and then on the seat.
    async fn both(
        &self,
        op: &'static str,
        seat: &Place,
        org_share: Item,
        seat_share: Item,
    ) -> Result<(Charged, Charged), ChargeError> {
        let org = self.org();
        if seat_share.tokens == 0 {
            let nothing = try_join(self.nothing(op, &org, &org_share), self.nothing(op, seat, &seat_share));
            return Ok(nothing.await?);
        }
        let counter = self.counter.clone();
        let seat = seat.clone();
        let counted = outliving(|caller| async move {
            let company = counter.count(&org.key, Job::Charge(org_share), Some(caller)).await;
            let company = match company {
                Err(unknown) if unknown.op != company::JUDGE_COUNTED => return Err(org.told(op, unknown).into()),
                counted => counted.map_err(|unknown| org.told(op, unknown)),
            };
            let tokens = seat_share.tokens;
            match counter.count(&seat.key, Job::Charge(seat_share), None).await {
                Ok(own) => Ok((company?, own)),
                Err(unknown) => {
                    let unknown = seat.told(op, unknown);
                    // Log it here: the caller may have dropped the future.
                    tracing::error!(scope = %seat.scope, tokens, %unknown, "coord_kv_budget_spend_uncounted");
                    let company = company?;
                    let Scope::Seat(seat) = seat.scope else { unreachable!("it is a seat's") };
                    Err(ChargeError::SeatUncounted { seat, tokens, org: Box::new(company.usage), unknown })
                }
            }
        });
        counted.await.unwrap_or_else(|| Err(ended(op, &Scope::Org).into()))
    }

    async fn post_one(&self, place: Place, tokens: u64, windows: &Windows) -> Result<Usage, Unknown> {
        let share = Item { tokens, windows: windows.clone(), check: None };
        Ok(self.one("post charge", place, share).await?.usage)
    }

    /// Counts a charge on one scope.
    async fn one(&self, op: &'static str, place: Place, share: Item) -> Result<Charged, Unknown> {
        if share.tokens == 0 {
            return self.nothing(op, &place, &share).await;
        }
        let counter = self.counter.clone();
        let at = place.key.clone();
        let counted = outliving(|caller| async move { counter.count(&at, Job::Charge(share), Some(caller)).await });
        let counted = counted.await.unwrap_or_else(|| Err(ended(op, &place.scope)));
        counted.map_err(|unknown| place.told(op, unknown))
    }

    /// The result of a charge of 0 tokens.
    async fn nothing(&self, op: &'static str, place: &Place, share: &Item) -> Result<Charged, Unknown> {
        let usage = self.read(op, place, &share.windows).await?;
        let verdict = if share.check.is_some() { Verdict::Admitted } else { Verdict::Unjudged };
        Ok(Charged { verdict, usage })
    }

    async fn read(&self, op: &'static str, place: &Place, windows: &Windows) -> Result<Usage, Unknown> {
        self.show(op, place, |record| Ok(tally::used(record, windows))).await
    }
}

/// The refusal whose window ends later. On a tie the longer window wins, and then the company's.
fn later(one: Refused, other: Refused) -> Refused {
    let end = |refused: &Refused| {
        (refused.refusal.window.end, refused.refusal.window.label.period(), refused.scope == Scope::Org)
    };
    if end(&other) > end(&one) { other } else { one }
}

/// Runs `work` to its end, even if the caller drops the future. `work` can check whether the caller still waits. Returns
/// `None` when the process shuts down.
async fn outliving<T, F>(work: impl FnOnce(Caller) -> F) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let waits = Arc::new(());
    let work = election::wait_until(election::until(), work(Arc::downgrade(&waits)));
    let (answer, heard) = oneshot::channel();
    // The tokens are spent, so the writes must finish without the caller.
    tasks::detach(async move {
        let _unheard = answer.send(work.await);
    });
    let told = heard.await.ok();
    drop(waits);
    told
}

fn ended(op: &'static str, scope: &Scope) -> Unknown {
    Unknown::in_flight(op, scope.to_string(), Cause::Disconnected)
}

#[cfg(test)]
mod tests;
