//! Reserves tokens before a call, and settles the real count after it. Each costs the writes of one charge.
//!
//! Uses `counter`. `docs/internals/budgets.md` has the protocol. Tests: `tests/src/cases/reservations.rs`.

use std::fmt;
use std::time::Duration;

use coordproto::answer::{Error, Landing, Unknown};
use coordproto::record::budget::Scope;
use coordproto::reserve::{self, Hold, Step};
use coordproto::tally::{self, Ceilings, Verdict};
use coordproto::window::Windows;
use jiff::Timestamp;

use super::counter::{Caller, Job};
use super::{Budgets, Caps, Place, Refused, ended, outliving};
use crate::store::{Store, operation};

/// What to reserve.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Terms {
    /// The seat that pays beside the company.
    pub seat: Option<String>,
    /// The most that the call can cost.
    pub tokens: u64,
    /// The ceilings that the tokens must fit under.
    pub caps: Caps,
    /// After this time without a settlement, all tokens count as spent.
    pub ttl: Duration,
}

impl Terms {
    /// Terms with a TTL of five minutes.
    pub fn new(seat: Option<&str>, tokens: u64, caps: Caps) -> Terms {
        Terms { seat: seat.map(str::to_owned), tokens, caps, ttl: Duration::from_secs(300) }
    }

    /// The refusal of tokens that are above a ceiling by themselves. It needs no request.
    pub fn never_fits(&self, windows: &Windows) -> Option<NoRoom> {
        let unspent = tally::used(None, windows);
        let seat = self.seat.as_deref();
        let scopes = seat
            .map(|seat| (Scope::Seat(seat.into()), self.caps.seat))
            .into_iter()
            .chain([(Scope::Org, self.caps.org)]);
        let refused =
            |(scope, ceilings)| Some(Refused { scope, refusal: reserve::tightest(&unspent, &ceilings, self.tokens)? });
        scopes
            .filter_map(refused)
            .map(|refused| NoRoom::new(refused, self.tokens))
            .find(|it| it.shortage == Shortage::NeverFits)
    }
}

/// Tokens that are held. It has no clone, because a second settlement would free the tokens of another call.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "without a settlement, all its tokens count as spent"]
pub struct Reservation {
    pub(crate) seat: Option<String>,
    pub(crate) hold: Hold,
}

impl Reservation {
    /// Its tokens and its deadline.
    pub fn hold(&self) -> Hold {
        self.hold
    }
}

/// A refused reservation. It has cost no token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NoRoom {
    /// When to ask again.
    pub shortage: Shortage,
    /// The scope and its window. Its spend does not have the refused tokens.
    pub refused: Refused,
    /// The refused tokens.
    pub tokens: u64,
}

/// What takes the room of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    /// Other reservations. Ask again soon.
    Reserved,
    /// The spend. Ask again in the next window.
    Spent,
    /// The tokens are above the ceiling. Ask for fewer.
    NeverFits,
}

impl NoRoom {
    fn new(refused: Refused, tokens: u64) -> NoRoom {
        let shortage = match refused.refusal.limit.get().checked_sub(tokens) {
            None => Shortage::NeverFits,
            Some(left) if left < refused.refusal.used => Shortage::Spent,
            Some(_) => Shortage::Reserved,
        };
        NoRoom { shortage, refused, tokens }
    }
}

impl fmt::Display for NoRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NoRoom { shortage, refused: Refused { scope, refusal }, tokens } = self;
        let whose = if *scope == Scope::Org { "company" } else { "seat" };
        let period = refusal.window.label.period();
        let budget = format!("the {whose}'s budget of {} tokens a {period}", refusal.limit);
        match shortage {
            Shortage::Reserved => write!(f, "other calls have reserved the rest of {budget}"),
            Shortage::Spent => write!(f, "{budget} has no room for {tokens} until {:.0}", refusal.window.end),
            Shortage::NeverFits => write!(f, "a reservation of {tokens} tokens can never fit {budget}"),
        }
    }
}

impl std::error::Error for NoRoom {}

impl<S: Store> Budgets<S> {
    /// Holds tokens on the company and on a seat, if they fit beside all that is spent and reserved.
    ///
    /// If the caller drops the future, the tokens are freed. [`Coordination::reserve`](crate::Coordination::reserve) can be repeated.
    ///
    /// # Errors
    /// Invalid terms, before anything is sent; or unknown. Do not make the call. Tokens in doubt may later count as spent.
    pub async fn reserve(
        &self,
        terms: &Terms,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Result<Reservation, NoRoom>, Error> {
        operation::write(&self.counter.bucket, async {
            let hold = Hold::new(terms.tokens, terms.ttl, now)?;
            let seat = terms.seat.as_deref().map(|seat| self.seat(seat)).transpose()?;
            if let Some(no_room) = terms.never_fits(windows) {
                return Ok(Err(no_room));
            }
            // A seat with a ceiling comes first, so that one without room never takes that of the others.
            let mut places = Vec::from_iter(
                seat.map(|seat| (seat, terms.caps.seat)).into_iter().chain([(self.org(), terms.caps.org)]),
            );
            if terms.caps.seat == Ceilings::default() {
                places.reverse();
            }
            let budgets = self.clone();
            let windows = windows.clone();
            let refused =
                outliving(|caller| async move { budgets.take(places, hold, (&windows, now), caller).await }).await;
            Ok(match refused.unwrap_or_else(|| Err(ended("reserve", &Scope::Org)))? {
                Some(refused) => Err(NoRoom::new(refused, terms.tokens)),
                None => Ok(Reservation { seat: terms.seat.clone(), hold }),
            })
        })
        .no_if(Result::is_err)
        .await
    }

    /// Ends a reservation, and counts the real `tokens` in these windows, also above the reservation. It outlives its caller.
    ///
    /// # Errors
    /// Unknown. A scope without the settlement counts the whole reservation at its deadline.
    pub async fn settle(
        &self,
        reservation: Reservation,
        tokens: u64,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<(), Error> {
        operation::write(&self.counter.bucket, async {
            let places = Vec::from_iter(
                [self.org()].into_iter().chain(reservation.seat.as_deref().map(|seat| self.seat(seat)).transpose()?),
            );
            if tokens > reservation.hold.tokens {
                tracing::warn!(
                    seat = reservation.seat,
                    tokens,
                    reserved = reservation.hold.tokens,
                    "reservation_exceeded"
                );
            }
            let budgets = self.clone();
            let step = Step::settle(reservation.hold, tokens, windows, now);
            let settled = outliving(|_| async move { budgets.end(places, step).await }).await;
            Ok(settled.unwrap_or_else(|| Err(ended("settle", &Scope::Org)))?)
        })
        .await
    }

    /// Takes a hold on all places or on none. One in doubt stays: to free a missing hold would free another call's.
    async fn take(
        &self,
        places: Vec<(Place, Ceilings)>,
        hold: Hold,
        (windows, now): (&Windows, Timestamp),
        caller: Caller,
    ) -> Result<Option<Refused>, Unknown> {
        let mut held = Vec::new();
        let mut result = Ok(None);
        for (place, ceilings) in places {
            let job = Job::Reservation(Step::take(hold, windows, ceilings, now));
            result =
                match self.counter.count(&place.key, job, Some(caller.clone())).await.map(|charged| charged.verdict) {
                    Ok(Verdict::Refused(refusal)) => Ok(Some(Refused { scope: place.scope, refusal })),
                    Err(unknown) => Err(place.told("reserve", unknown)),
                    Ok(_) => {
                        held.push(place);
                        continue;
                    }
                };
            break;
        }
        if result != Ok(None) || caller.strong_count() == 0 {
            self.end(held, Step::settle(hold, 0, windows, now)).await?;
        }
        result
    }

    /// Settles on each place, also after a failure on another.
    async fn end(&self, places: Vec<Place>, step: Step) -> Result<(), Unknown> {
        let mut result = Ok(());
        for place in places {
            if let Err(unknown) = self.counter.count(&place.key, Job::Reservation(step.clone()), None).await {
                tracing::warn!(scope = %place.scope, %unknown, "reservation_not_settled");
                result = Err(place.told("settle", unknown).after(Landing::InFlight));
            }
        }
        result
    }
}
