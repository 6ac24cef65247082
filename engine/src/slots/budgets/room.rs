//! Checks before a call whether the budgets have room. It costs less than [`Budgets::refuse`], and records nothing.
//!
//! Uses [`charge_queue`](super::charge_queue). Tests: `tests/src/cases/budgets.rs`.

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
            let queue = self.queue().await?;
            let now = self.time_in(windows);
            // No earlier result is final, so each call gets that of a read which began after it.
            let org_read = queue.org_read.run(|_| false, || queue.bucket.get(&org.key));
            let seat_check = seat.has_room(queue.read_current(&seat.key), windows, caps.seat, now);
            let org_check = org.has_room(org_read, windows, caps.org, now);
            let (org_has_room, seat_has_room) = try_join(org_check, seat_check).await?;
            Ok(org_has_room && seat_has_room)
        })
        .no_if(|has_room| !has_room)
        .await
    }
}

impl ScopeKey {
    /// A scope without a ceiling never polls `read`, so it sends no request.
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
        let value = read.await.map_err(|unknown| self.name_error(OP, unknown))?.and_then(|version| version.value);
        Ok(ceilings.has_room(&self.usage(OP, value.as_ref(), windows, now)?))
    }
}
