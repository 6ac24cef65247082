//! The results of conditional changes. A change that is not applied returns the current record.
//!
//! Tests: those of [`create`](super::create), [`replace`](super::replace) and [`remove`](super::remove).

use bytes::Bytes;
use coordproto::listing::KeyVersion;

/// A stored record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row<R = Bytes> {
    /// The record.
    pub record: R,
    /// The revision for a change.
    pub revision: u64,
}

/// The result of a create.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "another record may exist"]
pub enum CreateAnswer<R = Bytes> {
    /// Stored, at this revision.
    Created(u64),
    /// This record exists already. Nothing was written.
    Exists(Row<R>),
}

/// The result of a change or a removal.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "another write may have come first"]
pub enum ChangeAnswer<R = Bytes> {
    /// Applied, at this revision.
    Applied(u64),
    /// Another write came first, and this record is current. Nothing was written.
    Conflict(Row<R>),
    /// There is no record. Nothing was written.
    Absent,
}

impl Row {
    /// The value of a version; `None` for a removal marker.
    pub fn live(version: Option<KeyVersion>) -> Option<Row> {
        let version = version?;
        Some(Row { record: version.value?, revision: version.revision })
    }
}

impl CreateAnswer {
    /// Decodes the existing record.
    ///
    /// # Errors
    /// The decoder's error.
    pub fn decoded<R, E>(self, decode: impl FnOnce(Row) -> Result<Row<R>, E>) -> Result<CreateAnswer<R>, E> {
        Ok(match self {
            CreateAnswer::Created(revision) => CreateAnswer::Created(revision),
            CreateAnswer::Exists(row) => CreateAnswer::Exists(decode(row)?),
        })
    }
}

impl ChangeAnswer {
    /// The conflict with a key's current version.
    pub(super) fn conflict_with(version: Option<KeyVersion>) -> ChangeAnswer {
        Row::live(version).map_or(ChangeAnswer::Absent, ChangeAnswer::Conflict)
    }

    /// Decodes the current record of a conflict.
    ///
    /// # Errors
    /// The decoder's error.
    pub fn decoded<R, E>(self, decode: impl FnOnce(Row) -> Result<Row<R>, E>) -> Result<ChangeAnswer<R>, E> {
        Ok(match self {
            ChangeAnswer::Applied(revision) => ChangeAnswer::Applied(revision),
            ChangeAnswer::Conflict(row) => ChangeAnswer::Conflict(decode(row)?),
            ChangeAnswer::Absent => ChangeAnswer::Absent,
        })
    }
}
