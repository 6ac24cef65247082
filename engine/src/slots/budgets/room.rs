//! The question before a call: whether the budgets have room. It costs less than [`Budgets::refuse`], and records nothing.
//!
//! Uses `counter`. Tests: `tests/src/cases/budgets.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::listing::KeyVersion;
use coordproto::tally::Ceilings;
use coordproto::window::Windows;
use futures_util::future::try_join;
use jiff::Timestamp;

use super::{Budgets, Caps, ScopeKey};
use crate::store::{Bucket, Store, operation};

const OP: &str = "has room";

impl<S: Store> Budgets<S> {
    /// Whether every capped window of the company and the seat has room for a token. The leader answers in one round trip, or in
    /// two if another process has charged the seat. Concurrent calls share the company's read.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; or unknown. Do not make the call after an unknown.
    pub async fn has_room(&self, seat: &str, windows: &Windows, caps: &Caps) -> Result<bool, Error> {
        operation::read(&self.slot, async {
            let org = self.org();
            let seat = self.seat(seat)?;
            let counter = self.counter().await?;
            let now = self.time_in(windows);
            let company = counter.company_read.run(|_| false, || counter.bucket.get(&org.key));
            let own = seat.has_room(counter.current(&seat.key), windows, caps.seat, now);
            let (company, own) = try_join(org.has_room(company, windows, caps.org, now), own).await?;
            Ok(company && own)
        })
        .no_if(|has_room| !has_room)
        .await
    }
}

impl ScopeKey {
    /// A scope without a ceiling needs no `read`.
    async fn has_room(
        &self,
        read: impl Future<Output = Result<Option<KeyVersion>, Unknown>>,
        windows: &Windows,
        ceilings: Ceilings,
        now: Timestamp,
    ) -> Result<bool, Unknown> {
        if ceilings == Ceilings::default() {
            return Ok(true);
        }
        let value = read.await.map_err(|unknown| self.told(OP, unknown))?.and_then(|version| version.value);
        Ok(ceilings.has_room(&self.usage(OP, value.as_ref(), windows, now)?))
    }
}
