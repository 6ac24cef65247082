//! Decodes a stored budget record, and turns the error of its write into that of a charge.
//!
//! Uses [`coordproto::record::budget`]. Tests: `tests/src/cases/budgets.rs`.

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Landing, Unknown};
use coordproto::key::Key;
use coordproto::record::budget::BudgetRecord;

/// Decodes a record. `None` if nothing was spent.
pub(super) fn decode_record(value: Option<&Bytes>) -> Result<Option<BudgetRecord>, Cause> {
    value.map(|value| BudgetRecord::decode(value)).transpose()
}

/// The error of a charge whose record was not written.
pub(super) fn write_error(key: &Key, error: Error) -> Unknown {
    match error {
        Error::Unknown(unknown) => unknown,
        // The broker no longer accepts a record of this size. The caller's arguments are not the cause.
        Error::BadArgument(error) => Unknown {
            op: "charge",
            resource: key.as_str().into(),
            cause: Cause::TooLarge(error.to_string().into()),
            landing: Landing::Settled,
        },
    }
}
