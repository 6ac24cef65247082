//! A program's own budget: opened once with its zone and ceilings, and then charged in one call.
//!
//! Uses [`Budgets`] and [`ChargeIds`] below the budget's prefix in the fleet's bucket. Tests: `engine/tests/engine/budget.rs`.

mod reserved;

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Cause, Error as StoreError, Landing, Unknown};
use coordproto::key::{Key, KeyPrefix};
use coordproto::record::charge::{ChargeProgress, ChargeReceipt, ChargeRecord};
use coordproto::reserve::{TokenHold, check_tokens};
use coordproto::slot::days;
use coordproto::tally::{Ceilings, Usage};
use coordproto::window::{ByPeriod, Period, Windows, Zone};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;

pub use self::reserved::Reserved;
use self::reserved::Settlement;
use super::once::IdError;
use super::reservations::ReservationsById;
use super::{Coordination, Error};
use crate::slots::buckets::Buckets;
use crate::slots::budgets::{Budgets, Caps, ChargeError, NoRoom, ProgramBudget, Refused, Terms, outliving};
use crate::slots::ledger::ChargeIds;
use crate::store::modify::{FirstRequest, ModifyStep, modify};
use crate::store::nats::NatsStore;
use crate::store::{Store, WriteContent};

/// The key of the zone's name. No scope has it.
const ZONE_KEY: &str = "zone";

/// How often a budget in use writes its zone again. The bucket's age would otherwise end that record before the spend.
const ZONE_REFRESH_INTERVAL: Duration = days(1);

/// The settings of a [`Budget`]. Await it to open the budget. See [`Coordination::budget`].
///
/// A ceiling is at least 1. A period without one is counted too. The ceilings are not stored, so give each process the same ones.
#[must_use = "await it to open the budget"]
pub struct OpenBudget<S: Store = Buckets<NatsStore>> {
    coordination: Coordination<S>,
    name: String,
    zone: String,
    total: ByPeriod<Option<u64>>,
    of_each_account: ByPeriod<Option<u64>>,
    reservation_ttl: Duration,
}

impl<S: Store> OpenBudget<S> {
    pub(super) fn new(coordination: Coordination<S>, name: &str, zone: &str) -> OpenBudget<S> {
        OpenBudget {
            coordination,
            name: name.to_owned(),
            zone: zone.to_owned(),
            total: ByPeriod::default(),
            of_each_account: ByPeriod::default(),
            reservation_ttl: Terms::DEFAULT_TTL,
        }
    }

    /// The ceiling of a calendar day.
    pub fn per_day(mut self, tokens: u64) -> OpenBudget<S> {
        self.total.day = Some(tokens);
        self
    }

    /// The ceiling of a week, which begins on Monday.
    pub fn per_week(mut self, tokens: u64) -> OpenBudget<S> {
        self.total.week = Some(tokens);
        self
    }

    /// The ceiling of a calendar month.
    pub fn per_month(mut self, tokens: u64) -> OpenBudget<S> {
        self.total.month = Some(tokens);
        self
    }

    /// The ceiling of a day for each [account](Budget::account).
    pub fn per_account_and_day(mut self, tokens: u64) -> OpenBudget<S> {
        self.of_each_account.day = Some(tokens);
        self
    }

    /// The ceiling of a week for each [account](Budget::account).
    pub fn per_account_and_week(mut self, tokens: u64) -> OpenBudget<S> {
        self.of_each_account.week = Some(tokens);
        self
    }

    /// The ceiling of a month for each [account](Budget::account).
    pub fn per_account_and_month(mut self, tokens: u64) -> OpenBudget<S> {
        self.of_each_account.month = Some(tokens);
        self
    }

    /// How long a reservation lasts without a renewal. Afterwards it counts as spent in full. From a second to two hours.
    /// Default: five minutes.
    ///
    /// The engine renews it while you keep its [`Reserved`]. So this time matters when a process dies, and in an outage of the
    /// brokers, which can end a reservation if it lasts two thirds of it.
    pub fn reservation_ttl(mut self, ttl: Duration) -> OpenBudget<S> {
        self.reservation_ttl = ttl;
        self
    }

    async fn open(self) -> Result<Budget<S>, Error> {
        let zone = Zone::parse("zone", &self.zone)?;
        TokenHold::new(0, self.reservation_ttl, self.coordination.env().wall())
            .map_err(|error| BadArgument { what: "reservation_ttl", ..error })?;
        let caps = Caps { org: ceilings(&self.total)?, seat: ceilings(&self.of_each_account)? };
        let prefix = KeyPrefix::budget(&self.name)?;
        let slot = self.coordination.0.records.budgets_bucket.clone();
        let bucket = slot.bucket().await?.clone();
        let shared = SharedBudget {
            zone_key: prefix.key(&Key::parse(ZONE_KEY)?),
            ids: ChargeIds::below(slot.clone(), prefix.clone()),
            budgets: Budgets::of_program(slot, ProgramBudget { name: self.name.clone(), prefix }),
            coordination: self.coordination,
            name: self.name,
            bucket,
            zone,
            caps,
            reservation_ttl: self.reservation_ttl,
            zone_written: Mutex::default(),
        };
        shared.windows().await?;
        Ok(Budget { shared: Arc::new(shared), account: None })
    }
}

fn ceilings(tokens: &ByPeriod<Option<u64>>) -> Result<Ceilings, BadArgument> {
    Ceilings::parse(Period::ALL.into_iter().filter_map(|period| Some((period.name(), tokens[period]?))))
}

impl<S: Store> IntoFuture for OpenBudget<S> {
    type Output = Result<Budget<S>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.open())
    }
}

/// An exact spending limit that processes share. A token is any unit that you count. Clones are cheap.
pub struct Budget<S: Store = Buckets<NatsStore>> {
    shared: Arc<SharedBudget<S>>,
    account: Option<Arc<str>>,
}

impl<S: Store> Clone for Budget<S> {
    fn clone(&self) -> Self {
        Budget { shared: self.shared.clone(), account: self.account.clone() }
    }
}

struct SharedBudget<S: Store> {
    coordination: Coordination<S>,
    name: String,
    bucket: S::Bucket,
    budgets: Budgets<S>,
    ids: ChargeIds<S::Bucket>,
    zone: Zone,
    zone_key: Key,
    caps: Caps,
    reservation_ttl: Duration,
    /// When this process last stored the zone.
    zone_written: Mutex<Option<Timestamp>>,
}

impl<S: Store> SharedBudget<S> {
    /// The fleet's time. A charge by a clock that is ahead would end the day for all.
    fn now(&self) -> Timestamp {
        self.coordination.clocks().offsets(self.coordination.env()).fleet_time()
    }

    /// The time and its windows, without a request. It is for the end of a reservation, whose zone was checked before.
    fn current_windows(&self) -> Result<(Timestamp, Windows), BadArgument> {
        let now = self.now();
        Ok((now, Windows::at(now, &self.zone)?))
    }

    /// As [`SharedBudget::current_windows`], and keeps the zone stored. A charge in another zone would end the day for all.
    async fn windows(&self) -> Result<(Timestamp, Windows), Error> {
        let now = self.now();
        let written = *self.zone_written.lock();
        if written.is_none_or(|written| written.duration_until(now).unsigned_abs() >= ZONE_REFRESH_INTERVAL) {
            Box::pin(self.store_zone()).await?;
            *self.zone_written.lock() = Some(now);
        }
        Ok(self.current_windows()?)
    }

    fn reservations(&self) -> ReservationsById<S> {
        ReservationsById {
            coordination: self.coordination.clone(),
            budgets: self.budgets.clone(),
            ids: self.ids.clone(),
        }
    }

    fn in_doubt(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::in_flight(op, format!("budget {:?}", self.name), cause)
    }

    async fn store_zone(&self) -> Result<(), Error> {
        let own = Bytes::copy_from_slice(self.zone.name().as_bytes());
        let decide = |stored: Option<&Bytes>| match stored {
            Some(other) if *other != own => Ok(ModifyStep::Keep(Some(other.clone()))),
            _ => Ok(ModifyStep::Put(WriteContent::Value(own.clone()), None)),
        };
        match modify(&self.bucket, &self.zone_key, FirstRequest::Reading, ("store zone", &self.name), decide).await? {
            None => Ok(()),
            Some(other) => {
                let rule = format!("the budget {} counts its days in {}", self.name, String::from_utf8_lossy(&other));
                Err(BadArgument::new("zone", self.zone.name(), rule).into())
            }
        }
    }
}

impl<S: Store> Budget<S> {
    /// The same budget for one user or tenant. Its calls count on the account and on the total, and need room in both.
    #[must_use]
    pub fn account(&self, name: &str) -> Budget<S> {
        Budget { shared: self.shared.clone(), account: Some(name.into()) }
    }

    /// Counts tokens that are already spent. Returns what is [used](Budget::used) now, or the ceiling that they have passed.
    ///
    /// The tokens count in both cases, and also if you drop the future. To stay below a ceiling, [reserve](Budget::reserve)
    /// instead. A charge of 0 writes nothing, and is refused if no token is left.
    ///
    /// # Errors
    /// An invalid account, or more than 10^15 tokens; or unknown. Then stop spending, but do not report the budget as spent. The
    /// tokens may be counted, so repeat only a [charge with an id](Budget::charge_with_id).
    pub async fn charge(&self, tokens: u64) -> Result<Result<Usage, Refused>, Error> {
        self.charge_under(None, tokens).await
    }

    /// As [`Budget::charge`], but safe to repeat in any process. For 32 days, a repeat counts nothing, and gets the first result.
    ///
    /// All accounts of a budget share the ids. An id is any text of up to 128 bytes, and costs two more writes.
    ///
    /// # Errors
    /// Also an id that was used with another account or amount. Limit your repeats: if a process dies during its charge, that id
    /// stays unknown.
    pub async fn charge_with_id(&self, id: &str, tokens: u64) -> Result<Result<Usage, Refused>, Error> {
        self.charge_under(Some(id), tokens).await
    }

    async fn charge_under(&self, id: Option<&str>, tokens: u64) -> Result<Result<Usage, Refused>, Error> {
        check_tokens(tokens)?;
        self.check_account()?;
        let charge = Box::pin(self.clone().count(id.map(str::to_owned), tokens));
        let ended = outliving(self.shared.coordination.env(), charge).await;
        let receipt = ended.map_err(|cause| self.shared.in_doubt("charge", cause))??;
        let unreadable = || self.shared.in_doubt("charge", Cause::Undecodable("its receipt lacks a window".into()));
        let result = receipt.result(&self.shared.zone).ok_or_else(unreadable)?;
        Ok(result.map_err(|(scope, refusal)| Refused { scope, refusal }))
    }

    async fn count(self, id: Option<String>, tokens: u64) -> Result<ChargeReceipt, Error> {
        let shared = self.shared.clone();
        let account = self.account.as_deref().map(str::to_owned);
        let (now, windows) = shared.windows().await?;
        let charge = async move {
            let SharedBudget { budgets, caps, .. } = &*self.shared;
            let charge = budgets.charge_for_receipt(self.account.as_deref(), tokens, &windows, caps, now);
            Box::pin(charge).await.map_err(|error| match error {
                ChargeError::BadArgument(error) => StoreError::from(error),
                ChargeError::Unknown(unknown) => unknown.into(),
                // The total has the tokens already.
                ChargeError::SeatUncounted { unknown, .. } => unknown.after(Landing::InFlight).into(),
            })
        };
        let Some(id) = id else { return Ok(charge.await?) };
        let SharedBudget { coordination, ids, .. } = &*shared;
        let record = ChargeRecord::begun(format!("{:016x}", coordination.env().random()), account, tokens);
        let count = async move { Ok(ChargeProgress::Counted(charge.await?)) };
        let is_in_doubt = |error: &IdError| matches!(error, IdError::InDoubt(_));
        match coordination.count_once_among(ids.clone(), (id.clone(), record), count, is_in_doubt).await {
            Ok(ChargeProgress::Counted(receipt)) => Ok(receipt),
            Ok(_) => Err(error_of_id(&id, IdError::Reused)),
            Err(error) => Err(error_of_id(&id, error)),
        }
    }

    /// Holds the most that a call can cost, if it fits beside all that is spent and reserved.
    ///
    /// A refusal costs nothing. Nor does a call whose future you drop, or whose answer is unknown: the engine frees what it may
    /// have reserved, once the brokers answer.
    ///
    /// # Errors
    /// An invalid account or amount; or unknown. Do not make the call.
    pub async fn reserve(&self, tokens: u64) -> Result<Result<Reserved<S>, NoRoom>, Error> {
        let terms = self.terms(tokens)?;
        let (now, windows) = self.shared.windows().await?;
        let reservation = Box::pin(self.shared.budgets.reserve(&terms, &windows, now)).await?;
        Ok(reservation.map(|reservation| Reserved::new(self.clone(), reservation.hold(), Settlement::Own(reservation))))
    }

    /// As [`Budget::reserve`], but any process can repeat it, and [settle](Budget::settle_with_id) it. For 32 days, a repeat gets
    /// the first reservation, also after its settlement, and reserves nothing more. A refusal leaves the id free.
    ///
    /// # Errors
    /// Also an id that was used with another account or amount. After unknown or a dropped future, the reservation may stay for
    /// the repeat. So repeat the call, or settle 0 tokens under its id.
    pub async fn reserve_with_id(&self, id: &str, tokens: u64) -> Result<Result<Reserved<S>, NoRoom>, Error> {
        let terms = self.terms(tokens)?;
        let (now, windows) = self.shared.windows().await?;
        let held = Box::pin(self.shared.reservations().reserve(id, &terms, &windows, now)).await;
        let held = held.map_err(|error| error_of_id(id, error))?;
        Ok(held.map(|hold| Reserved::new(self.clone(), hold, Settlement::ById(id.to_owned()))))
    }

    /// As [`Reserved::settle`], for the reservation with this id, on the account that made it. It is safe to repeat in any
    /// process. Returns `false`, and counts nothing, if no reservation has the id.
    ///
    /// # Errors
    /// An invalid id or amount, another amount than that of an earlier settlement, or unknown.
    pub async fn settle_with_id(&self, id: &str, tokens: u64) -> Result<bool, Error> {
        let (now, windows) = self.shared.current_windows()?;
        let settled = Box::pin(self.shared.reservations().settle(id, tokens, &windows, now)).await;
        Ok(settled.map_err(|error| error_of_id(id, error))?.is_some())
    }

    /// What the account has used, or without one the whole budget: `day.spent`, `week.spent` and `month.spent`. Each window also
    /// has `reserved`, the tokens of open reservations. A new one must fit beside both.
    ///
    /// # Errors
    /// An invalid account, or unknown.
    pub async fn used(&self) -> Result<Usage, Error> {
        let (now, windows) = self.shared.windows().await?;
        Ok(self.shared.budgets.meter(self.account.as_deref(), &windows, now).await?)
    }

    fn check_account(&self) -> Result<(), BadArgument> {
        self.shared.budgets.check_seat(self.account.as_deref())
    }

    fn terms(&self, tokens: u64) -> Result<Terms, BadArgument> {
        self.check_account()?;
        let mut terms = Terms::new(self.account.as_deref(), tokens, self.shared.caps);
        terms.ttl = self.shared.reservation_ttl;
        Ok(terms)
    }
}

fn error_of_id(id: &str, error: IdError) -> Error {
    match error {
        IdError::BadArgument(error) => error.into(),
        IdError::Reused => {
            BadArgument::new("id", id, "an earlier call with it had another account or another amount").into()
        }
        IdError::Unanswered(unknown) | IdError::InDoubt(unknown) => unknown.into(),
    }
}
