//! Reads what the scopes have spent and reserved. Every reading counts expired reservations as spent, as the next write will.
//!
//! Uses [`coordproto::reserve`]. Tests: `tests/src/cases/reservations.rs`.

use bytes::Bytes;
use coordproto::answer::{Error, Unknown};
use coordproto::key::KeyFilter;
use coordproto::record::budget::BudgetScope;
use coordproto::reserve;
use coordproto::tally::Usage;
use coordproto::window::{Period, Windows};
use futures_util::future::try_join;
use jiff::Timestamp;

use super::record::decode_record;
use super::{Budgets, ScopeKey, ScopeUsage};
use crate::store::listing::{LIST_TIMEOUT, paced};
use crate::store::{Bucket, Store, operation};

impl<S: Store> Budgets<S> {
    /// The current counters of a seat and of the company.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent; or unknown, also when a record cannot be read.
    pub async fn used(&self, seat: &str, windows: &Windows) -> Result<ScopeUsage, Error> {
        operation::read(&self.slot, async {
            let seat = self.seat(seat)?;
            let org = self.org();
            let now = self.time_in(windows);
            let read = |scope_key| self.read("used", scope_key, windows, now);
            let (org, seat) = try_join(read(&org), read(&seat)).await?;
            Ok(ScopeUsage { org, seat })
        })
        .await
    }

    /// The company's current counters, in one request.
    ///
    /// # Errors
    /// Unknown, also when the record cannot be read.
    pub async fn used_org(&self, windows: &Windows) -> Result<Usage, Unknown> {
        operation::read(&self.slot, self.read("used", &self.org(), windows, self.time_in(windows))).await
    }

    /// The counters of every scope that has a record, by key.
    ///
    /// # Errors
    /// Unknown, also when one record cannot be read; the error names it.
    /// Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn usage(&self, windows: &Windows) -> Result<Vec<(BudgetScope, Usage)>, Unknown> {
        self.meters(windows, self.time_in(windows)).await
    }

    /// The counters of a seat at the time `now`, or those of the company for `None`.
    ///
    /// # Errors
    /// As [`Budgets::used`].
    pub async fn meter(&self, seat: Option<&str>, windows: &Windows, now: Timestamp) -> Result<Usage, Error> {
        operation::read(&self.slot, async {
            let scope_key = match seat {
                Some(seat) => self.seat(seat)?,
                None => self.org(),
            };
            Ok(self.read("used", &scope_key, windows, now).await?)
        })
        .await
    }

    /// As [`Budgets::usage`], at the time `now`.
    ///
    /// # Errors
    /// As [`Budgets::usage`].
    pub async fn meters(&self, windows: &Windows, now: Timestamp) -> Result<Vec<(BudgetScope, Usage)>, Unknown> {
        operation::list(&self.slot, self.list(windows, now)).await
    }

    /// The current time for a caller that passes only its windows: this machine's clock, kept within their day.
    pub(super) fn time_in(&self, windows: &Windows) -> Timestamp {
        let day = windows[Period::Day];
        self.slot.env().wall().clamp(day.start, day.end)
    }

    pub(super) async fn read(
        &self,
        op: &'static str,
        scope_key: &ScopeKey,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Usage, Unknown> {
        let bucket = self.slot.bucket().await?;
        let version = bucket.get(&scope_key.key).await.map_err(|unknown| scope_key.name_error(op, unknown))?;
        scope_key.usage(op, version.and_then(|version| version.value).as_ref(), windows, now)
    }

    async fn list(&self, windows: &Windows, now: Timestamp) -> Result<Vec<(BudgetScope, Usage)>, Unknown> {
        const OP: &str = "usage";
        let bucket = self.slot.bucket().await?;
        // The keys of programs' budgets have more segments.
        let listing = paced::list(bucket, &KeyFilter::one_segment(), bucket.env().now() + LIST_TIMEOUT).await;
        let listing = listing.map_err(|unknown| unknown.during(OP, bucket.name()))?;
        let mut usages = Vec::with_capacity(listing.entries.len());
        for (key, version) in listing.entries {
            // A fleet has tens of thousands of records. Renewals on this thread must not wait for all of them.
            tokio::task::coop::consume_budget().await;
            // Ignore keys that name no scope.
            let (Some(scope), Some(value)) = (BudgetScope::of(&key), version.value) else { continue };
            let scope_key = ScopeKey::of_company(scope, key);
            let usage = scope_key.usage(OP, Some(&value), windows, now)?;
            usages.push((scope_key.scope, usage));
        }
        Ok(usages)
    }
}

impl ScopeKey {
    /// The counters in the stored `value` of this scope.
    pub(super) fn usage(
        &self,
        op: &'static str,
        value: Option<&Bytes>,
        windows: &Windows,
        now: Timestamp,
    ) -> Result<Usage, Unknown> {
        let usage = decode_record(value).and_then(|record| reserve::used(record.as_ref(), windows, now));
        usage.map_err(|cause| self.undecodable(op, cause))
    }
}
