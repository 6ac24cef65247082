//! A node that charges with one method, in a bucket of that method. Also the plain loop, which the engine is compared with.

use bytes::Bytes;
use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::record::budget::{BudgetRecord, BudgetScope};
use coordproto::slot::BUDGETS;
use coordproto::tally::{self, Ceilings, ChargeResult, ChargeVerdict};
use coordproto::window::Windows;
use engine::slots::BucketSettings;
use engine::slots::budgets::{Budgets, Caps, ChargeDecision, ChargeError, ChargeOutcome, Refused, ScopeUsage};
use engine::store::counting::{CountingStore, RequestCounts};
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::{Bucket, OpenError, Store, WriteContent};
use jiff::Timestamp;

use super::Way;

/// One node with one method. Clones share the same state.
#[derive(Clone)]
pub(super) struct Client<S: Store> {
    way: Way,
    counting: CountingStore<S>,
    budgets: Budgets<CountingStore<S>>,
    bucket: CountingStore<S::Bucket>,
}

/// The windows to charge, and the time at which to judge.
#[derive(Clone)]
pub(super) struct Day {
    pub(super) windows: Windows,
    pub(super) now: Timestamp,
}

impl<S: Store> Client<S> {
    pub(super) async fn open(store: S, settings: &BucketSettings, way: Way) -> Result<Client<S>, OpenError> {
        let counting = CountingStore::new(store);
        let budgets = match way {
            Way::Uncombined => Budgets::open_uncombined(&counting, settings).await?,
            Way::Combined | Way::Plain => Budgets::open(&counting, settings).await?,
        };
        let bucket = settings.open(&counting, &BUDGETS).await?;
        Ok(Client { way, counting, budgets, bucket })
    }

    pub(super) async fn charge(
        &self,
        seat: &str,
        tokens: u64,
        day: &Day,
        caps: &Caps,
    ) -> Result<ChargeOutcome, ChargeError> {
        match self.way {
            Way::Combined | Way::Uncombined => self.budgets.charge(seat, tokens, &day.windows, caps, day.now).await,
            Way::Plain => plain(&self.bucket, seat, tokens, day, caps).await,
        }
    }

    /// Reads the counters as of now or later. A deposed leader's stale answer is not accepted.
    pub(super) async fn used(&self, seats: &[String], day: &Day) -> Result<Vec<ScopeUsage>, Error> {
        // After this barrier, the client recognizes answers older than its own acknowledged writes as stale.
        self.bucket.barrier(self.bucket.deadline()).await?;
        let mut counters = Vec::with_capacity(seats.len());
        for seat in seats {
            counters.push(self.budgets.used(seat, &day.windows).await?);
        }
        Ok(counters)
    }

    /// The requests to the bucket since the last call.
    pub(super) fn calls(&self) -> RequestCounts {
        self.counting.take()
    }
}

/// A charge as a simple client writes it: read, add, compare-and-set, and wait after a conflict.
async fn plain<B: Bucket>(
    bucket: &B,
    seat: &str,
    tokens: u64,
    day: &Day,
    caps: &Caps,
) -> Result<ChargeOutcome, ChargeError> {
    let scopes = [BudgetScope::Org, BudgetScope::Seat(seat.into())];
    let [company, own] = &scopes;
    let org = count(bucket, company, tokens, day, &caps.org).await?;
    let uncounted = |unknown: Unknown| {
        let seat = seat.into();
        let org = Box::new(org.usage);
        ChargeError::SeatUncounted { seat, tokens, org, unknown }
    };
    let own = match count(bucket, own, tokens, day, &caps.seat).await {
        Ok(own) => own,
        Err(Error::Unknown(unknown)) => return Err(uncounted(unknown)),
        Err(Error::BadArgument(error)) => return Err(error.into()),
    };
    let refused = scopes.into_iter().zip([org.verdict, own.verdict]).find_map(|(scope, verdict)| match verdict {
        ChargeVerdict::Refused(refusal) => Some(Refused { scope, refusal }),
        ChargeVerdict::Admitted | ChargeVerdict::Unjudged => None,
    });
    let gate = refused.map_or(ChargeDecision::Admitted, ChargeDecision::Refused);
    Ok(ChargeOutcome { gate, counters: ScopeUsage { org: org.usage, seat: own.usage } })
}

async fn count<B: Bucket>(
    bucket: &B,
    scope: &BudgetScope,
    tokens: u64,
    day: &Day,
    ceilings: &Ceilings,
) -> Result<ChargeResult, Error> {
    let key = scope.key().map_err(|error: BadArgument| Error::from(error))?;
    let add = |value: Option<&Bytes>| {
        let record = value.map(|value| BudgetRecord::decode(value)).transpose()?;
        let (written, charged) = tally::charge(record.as_ref(), &day.windows, ceilings, tokens, day.now);
        Ok(match written {
            Some(written) => ModifyStep::Put(WriteContent::Value(written.encode()), charged),
            None => ModifyStep::Keep(charged),
        })
    };
    modify(bucket, &key, FirstRequest::Reading, ("charge", &scope.to_string()), add).await
}
