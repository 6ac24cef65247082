//! Reads what the scopes have spent and reserved.
//!
//! Uses [`coordproto::reserve`]. Tests: `tests/src/cases/reservations.rs`.

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Filter;
use coordproto::record::budget::{BudgetRecord, Scope};
use coordproto::reserve::Meter;
use coordproto::window::Windows;
use jiff::Timestamp;

use super::counter::record;
use super::{Budgets, Place};
use crate::store::listing::{LIST_WITHIN, paced};
use crate::store::{Bucket, Store, operation};

impl<S: Store> Budgets<S> {
    /// What a seat has spent and reserved, or the company for `None`.
    ///
    /// # Errors
    /// As [`Budgets::used`].
    pub async fn meter(&self, seat: Option<&str>, windows: &Windows, now: Timestamp) -> Result<Meter, Error> {
        operation::read(&self.counter.bucket, async {
            let place = seat.map_or_else(|| Ok(self.org()), |seat| self.seat(seat))?;
            Ok(self.show("used", &place, |record| Meter::of(record, windows, now)).await?)
        })
        .await
    }

    /// As [`Budgets::usage`], with the reservations.
    ///
    /// # Errors
    /// As [`Budgets::usage`].
    pub async fn meters(&self, windows: &Windows, now: Timestamp) -> Result<Vec<(Scope, Meter)>, Unknown> {
        operation::list(&self.counter.bucket, self.list(|record| Meter::of(record, windows, now))).await
    }

    pub(super) async fn show<T>(
        &self,
        op: &'static str,
        place: &Place,
        view: impl Fn(Option<&BudgetRecord>) -> Result<T, Cause>,
    ) -> Result<T, Unknown> {
        let version = self.counter.bucket.get(&place.key).await.map_err(|unknown| place.told(op, unknown))?;
        let record = record(version.and_then(|version| version.value).as_ref());
        record.and_then(|record| view(record.as_ref())).map_err(|cause| place.undecodable(op, cause))
    }

    pub(super) async fn list<T>(
        &self,
        view: impl Fn(Option<&BudgetRecord>) -> Result<T, Cause>,
    ) -> Result<Vec<(Scope, T)>, Unknown> {
        const OP: &str = "usage";
        let bucket = &self.counter.bucket;
        // The keys of programs' budgets have more segments.
        let listing = paced::list(bucket, &Filter::one_segment(), bucket.env().now() + LIST_WITHIN).await;
        let listing = listing.map_err(|unknown| unknown.during(OP, bucket.name()))?;
        let mut views = Vec::with_capacity(listing.entries.len());
        for (key, version) in listing.entries {
            // A fleet has tens of thousands of records. Renewals on this thread must not wait for all of them.
            tokio::task::coop::consume_budget().await;
            // Ignore keys that name no scope.
            let (Some(scope), Some(value)) = (Scope::of(&key), version.value) else { continue };
            let place = Place { scope, key };
            let viewed = record(Some(&value)).and_then(|record| view(record.as_ref()));
            let viewed = viewed.map_err(|cause| place.undecodable(OP, cause))?;
            views.push((place.scope, viewed));
        }
        Ok(views)
    }
}
