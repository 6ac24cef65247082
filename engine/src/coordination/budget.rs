//! A program's own budget: opened once with its zone and ceilings, and then charged in one call.
//!
//! Uses [`Budgets`] below the budget's prefix in the fleet's bucket. Tests: `engine/tests/engine/budget.rs`.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{BadArgument, Landing};
use coordproto::key::{Key, KeyPrefix};
use coordproto::record::budget::Scope;
use coordproto::reserve::{Hold, check_tokens};
use coordproto::slot::{BUDGETS, days};
use coordproto::tally::{Ceilings, Usage};
use coordproto::window::{ByPeriod, Period, Windows, Zone};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::{Coordination, Error};
use crate::slots::buckets::Buckets;
use crate::slots::budgets::{Budgets, Caps, ChargeError, Gate, NoRoom, Refused, Reservation, Terms};
use crate::store::modify::{Begin, Step, modify};
use crate::store::nats::Nats;
use crate::store::{Store, Write};

/// The key of the zone's name. No scope has it.
const ZONE_KEY: &str = "zone";

/// How often a budget in use writes its zone again. The bucket's age would otherwise end that record before the spend.
const ZONE_REFRESH_INTERVAL: Duration = days(1);

/// The settings of a [`Budget`]. Await it to open the budget. See [`Coordination::budget`].
///
/// A ceiling is at least 1. A period without one is counted too. The ceilings are not stored, so give each process the same ones.
#[must_use = "await it to open the budget"]
pub struct OpenBudget<S: Store = Buckets<Nats>> {
    coordination: Coordination<S>,
    name: String,
    zone: String,
    total: ByPeriod<Option<u64>>,
    of_each_account: ByPeriod<Option<u64>>,
    reservation_ttl: Option<Duration>,
}

impl<S: Store> OpenBudget<S> {
    pub(super) fn new(coordination: Coordination<S>, name: &str, zone: &str) -> OpenBudget<S> {
        OpenBudget {
            coordination,
            name: name.to_owned(),
            zone: zone.to_owned(),
            total: ByPeriod::default(),
            of_each_account: ByPeriod::default(),
            reservation_ttl: None,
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

    /// After this time without a settlement, a reservation counts as spent in full. From a second to two hours. Default: five
    /// minutes.
    pub fn reservation_ttl(mut self, ttl: Duration) -> OpenBudget<S> {
        self.reservation_ttl = Some(ttl);
        self
    }

    async fn open(self) -> Result<Budget<S>, Error> {
        let zone = Zone::parse("zone", &self.zone)?;
        if let Some(ttl) = self.reservation_ttl {
            Hold::new(0, ttl, self.coordination.env().wall())
                .map_err(|error| BadArgument { what: "reservation_ttl", ..error })?;
        }
        let caps = Caps { org: ceilings(&self.total)?, seat: ceilings(&self.of_each_account)? };
        let prefix = KeyPrefix::budget(&self.name)?;
        let bucket = self.coordination.bucket_of_budgets().await?;
        let shared = SharedBudget {
            zone_key: prefix.key(&Key::parse(ZONE_KEY)?),
            budgets: Budgets::over(bucket.clone(), Some(prefix)),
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

impl<S: Store> Coordination<S> {
    /// Opens the bucket at its first use, so that a program without a budget creates none.
    async fn bucket_of_budgets(&self) -> Result<S::Bucket, Error> {
        if let Some(bucket) = self.0.budgets.get() {
            return Ok(bucket.clone());
        }
        let opened = self.0.settings.open(&self.0.store, &BUDGETS).await?;
        Ok(self.0.budgets.get_or_init(|| opened).clone())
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
pub struct Budget<S: Store = Buckets<Nats>> {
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
    zone: Zone,
    zone_key: Key,
    caps: Caps,
    reservation_ttl: Option<Duration>,
    /// When this process last stored the zone.
    zone_written: Mutex<Option<Timestamp>>,
}

impl<S: Store> SharedBudget<S> {
    /// The fleet's time and its windows. A charge in another zone, or by a clock that is ahead, would end the day for all.
    async fn windows(&self) -> Result<(Timestamp, Windows), Error> {
        let now = self.coordination.clocks().offsets(self.coordination.env()).fleet_time();
        let written = *self.zone_written.lock();
        if written.is_none_or(|written| written.duration_until(now).unsigned_abs() >= ZONE_REFRESH_INTERVAL) {
            Box::pin(self.store_zone()).await?;
            *self.zone_written.lock() = Some(now);
        }
        Ok((now, Windows::at(now, &self.zone)?))
    }

    async fn store_zone(&self) -> Result<(), Error> {
        let own = Bytes::copy_from_slice(self.zone.name().as_bytes());
        let decide = |stored: Option<&Bytes>| match stored {
            Some(other) if *other != own => Ok(Step::Keep(Some(other.clone()))),
            _ => Ok(Step::Put(Write::Value(own.clone()), None)),
        };
        match modify(&self.bucket, &self.zone_key, Begin::Reading, ("store zone", &self.name), decide).await? {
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

    fn checked_account(&self) -> Result<Option<&str>, BadArgument> {
        let Some(account) = self.account.as_deref() else { return Ok(None) };
        Scope::Seat(account.into()).key().map_err(|error| BadArgument { what: "account", ..error })?;
        Ok(Some(account))
    }

    /// Counts tokens that are already spent. Returns what is [used](Budget::used) now, or the ceiling that they have passed.
    ///
    /// The tokens count in both cases. To stay below a ceiling, [reserve](Budget::reserve) instead.
    ///
    /// # Errors
    /// An invalid account, or more than 10^15 tokens; or unknown. Then stop spending, but do not report the budget as spent. The tokens may be counted, so a
    /// repeat can count them twice.
    pub async fn charge(&self, tokens: u64) -> Result<Result<Usage, Refused>, Error> {
        check_tokens(tokens)?;
        let SharedBudget { budgets, caps, .. } = &*self.shared;
        let (now, windows) = self.shared.windows().await?;
        let (gate, usage) = match self.checked_account()? {
            None => Box::pin(budgets.charge_org(tokens, &windows, caps.org, now)).await?,
            Some(account) => match Box::pin(budgets.charge(account, tokens, &windows, caps, now)).await {
                Ok(charge) => (charge.gate, charge.counters.seat),
                Err(ChargeError::BadArgument(error)) => return Err(error.into()),
                Err(ChargeError::Unknown(unknown)) => return Err(unknown.into()),
                // The total has the tokens already.
                Err(ChargeError::SeatUncounted { unknown, .. }) => return Err(unknown.after(Landing::InFlight).into()),
            },
        };
        Ok(match gate {
            Gate::Admitted => Ok(usage),
            Gate::Refused(refused) => Err(refused),
        })
    }

    /// Holds the most that a call can cost, if it fits beside all that is spent and reserved. A refusal costs nothing.
    ///
    /// # Errors
    /// An invalid account or amount; or unknown. Do not make the call. Tokens in doubt may later count as spent.
    pub async fn reserve(&self, tokens: u64) -> Result<Result<Reserved<S>, NoRoom>, Error> {
        let (now, windows) = self.shared.windows().await?;
        let mut terms = Terms::new(self.checked_account()?, tokens, self.shared.caps);
        terms.ttl = self.shared.reservation_ttl.unwrap_or(terms.ttl);
        let reservation = Box::pin(self.shared.budgets.reserve(&terms, &windows, now)).await?;
        Ok(reservation.map(|reservation| Reserved { shared: self.shared.clone(), reservation }))
    }

    /// What the account has spent, or without one the whole budget: `day.spent`, `week.spent` and `month.spent`.
    ///
    /// # Errors
    /// An invalid account, or unknown.
    pub async fn used(&self) -> Result<Usage, Error> {
        let (_, windows) = self.shared.windows().await?;
        Ok(match self.checked_account()? {
            None => self.shared.budgets.used_org(&windows).await?,
            Some(account) => self.shared.budgets.used(account, &windows).await?.seat,
        })
    }
}

/// Tokens that [`Budget::reserve`] holds.
#[must_use = "without a settlement, all its tokens count as spent"]
pub struct Reserved<S: Store = Buckets<Nats>> {
    shared: Arc<SharedBudget<S>>,
    reservation: Reservation,
}

impl<S: Store> Reserved<S> {
    /// Counts what the call has really cost, also above the reservation, and frees the rest.
    ///
    /// # Errors
    /// More than 10^15 tokens, or unknown. The whole reservation may then count as spent.
    pub async fn settle(self, tokens: u64) -> Result<(), Error> {
        check_tokens(tokens)?;
        let (now, windows) = self.shared.windows().await?;
        Ok(Box::pin(self.shared.budgets.settle(self.reservation, tokens, &windows, now)).await?)
    }
}

impl<S: Store> std::fmt::Debug for Reserved<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.reservation.fmt(f)
    }
}
