//! The record of a charge with an id, which keeps a repeat from charging again.
//!
//! A JSON object under `charge.<id>`, in `ledger` or below the prefix of a program's budget. An attempt writes it before it
//! charges, and again with the result. See `docs/internals/budgets.md`. Tests: in this file.

use std::num::NonZeroU64;

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::answer::{BadArgument, Cause};
use crate::key::Key;
use crate::window::Period;

/// The longest id of a charge, in bytes.
pub const ID_BYTES_MAX: usize = 128;

/// One attempt at a charge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChargeRecord {
    /// A random name of the attempt that wrote the record.
    pub attempt: String,
    /// The seat that is charged beside the company.
    pub seat: Option<String>,
    /// The size of the charge.
    pub tokens: u64,
    /// How far the attempt got.
    pub progress: ChargeProgress,
    /// Its part in a reservation. `None` for a charge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<ReservationStage>,
}

/// The two records of a reservation's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReservationStage {
    /// Under `charge.<id>.reserve`.
    Reserve,
    /// Under `charge.<id>.settle`.
    Settle,
}

/// How far an attempt got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChargeProgress {
    /// It is under way, or its process has ended. The tokens may be counted.
    Begun,
    /// It has counted nothing, and never will. Another attempt may take the id.
    Void,
    /// A write of a budget gave no trustworthy answer. The tokens may be counted.
    InDoubt,
    /// The tokens are counted.
    Counted(ChargeReceipt),
    /// The tokens are reserved until this time.
    Reserved(Timestamp),
    /// The tokens are counted, and their reservation has ended.
    Settled,
}

/// The result of a charge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChargeReceipt {
    /// The window that had no room. `None` for an admitted charge.
    pub refused_by: Option<FullWindow>,
    /// The counters after the charge.
    pub spent: Spent,
}

/// The window that refused a charge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FullWindow {
    /// The seat. `None` for the company.
    pub seat: Option<String>,
    /// `day`, `week` or `month`.
    pub period: String,
}

/// What the company and one seat have spent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Spent {
    /// The company's windows, the shortest first.
    pub company: Vec<SpentWindow>,
    /// The seat's windows. `None` if the request names no seat.
    pub seat: Option<Vec<SpentWindow>>,
}

/// One window of a budget.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SpentWindow {
    /// `day`, `week` or `month`.
    pub period: String,
    /// When the allowance is renewed.
    pub ends_at: Timestamp,
    /// The ceiling in tokens. `None` without one.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1))]
    pub ceiling: Option<NonZeroU64>,
    /// Tokens spent.
    pub spent: u64,
    /// Tokens of open reservations. Absent without any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, nullable = false))]
    pub reserved: Option<NonZeroU64>,
    /// When the window last refused a charge.
    pub refused_at: Option<Timestamp>,
}

impl ChargeReceipt {
    /// `refused_by` has the seat of the full window, or `None` for the company's, and its period.
    pub fn new(spent: Spent, refused_by: Option<(Option<String>, Period)>) -> ChargeReceipt {
        let refused_by = refused_by.map(|(seat, period)| FullWindow { seat, period: period.name().to_owned() });
        ChargeReceipt { refused_by, spent }
    }
}

impl ChargeRecord {
    /// The record of an attempt that begins.
    pub fn begun(attempt: String, seat: Option<String>, tokens: u64) -> ChargeRecord {
        ChargeRecord { attempt, seat, tokens, progress: ChargeProgress::Begun, stage: None }
    }

    /// Whether this attempt may write its record over `found`.
    ///
    /// A void record gives way to every other attempt. So an attempt can also shut out its own late first write.
    pub fn replaces(&self, found: &ChargeRecord) -> bool {
        if found.attempt == self.attempt {
            found.progress == ChargeProgress::Begun
        } else {
            found.progress == ChargeProgress::Void
        }
    }

    /// Reads a record.
    ///
    /// # Errors
    /// A value that does not decode.
    pub fn decode(value: &[u8]) -> Result<ChargeRecord, Cause> {
        serde_json::from_slice(value).map_err(Cause::undecodable)
    }

    /// Writes a record.
    pub fn encode(&self) -> Bytes {
        super::encode(self)
    }
}

/// Whether a key of the ledger is that of a charge.
pub fn is_key(key: &str) -> bool {
    key.starts_with("charge.")
}

/// The key of a charge. It has two segments, and a trigger's key has one.
///
/// # Errors
/// An id that is empty or longer than [`ID_BYTES_MAX`].
pub fn key(id: &str) -> Result<Key, BadArgument> {
    key_of(id, None)
}

/// The key of a charge, or of one stage of a reservation.
///
/// # Errors
/// As [`key`].
pub fn key_of(id: &str, stage: Option<ReservationStage>) -> Result<Key, BadArgument> {
    if id.is_empty() || id.len() > ID_BYTES_MAX {
        return Err(BadArgument::new("id", format!("{} bytes", id.len()), format!("from 1 to {ID_BYTES_MAX} bytes")));
    }
    let stage = stage.map(|stage| match stage {
        ReservationStage::Reserve => "reserve",
        ReservationStage::Settle => "settle",
    });
    Key::from_segments("id", id, ["charge", id].into_iter().chain(stage))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keeps_its_wire_shape() {
        let begun = ChargeRecord::begun("a1".into(), Some("ada".into()), 7);
        assert_eq!(begun.encode(), r#"{"attempt":"a1","seat":"ada","tokens":7,"progress":"begun"}"#);
        let receipt = ChargeReceipt::new(Spent { company: Vec::new(), seat: None }, Some((None, Period::Week)));
        let counted = ChargeRecord { progress: ChargeProgress::Counted(receipt), ..begun };
        let wire = r#"{"attempt":"a1","seat":"ada","tokens":7,"progress":{"counted":{"refused_by":{"seat":null,"period":"week"},"spent":{"company":[],"seat":null}}}}"#;
        assert_eq!(counted.encode(), wire);
        assert_eq!(ChargeRecord::decode(wire.as_bytes()), Ok(counted));
        let newer = br#"{"attempt":"a1","seat":null,"tokens":7,"progress":"refunded"}"#;
        assert!(matches!(ChargeRecord::decode(newer), Err(Cause::Undecodable(_))));
    }

    #[test]
    fn attempt_replaces_only_its_own_begun_record_and_the_void_one_of_another() {
        let record =
            |attempt: &str, progress| ChargeRecord { progress, ..ChargeRecord::begun(attempt.into(), None, 1) };
        let replaces = |attempt| {
            [ChargeProgress::Begun, ChargeProgress::Void, ChargeProgress::InDoubt]
                .map(|progress| record("own", ChargeProgress::Void).replaces(&record(attempt, progress)))
        };
        assert_eq!((replaces("own"), replaces("other")), ([true, false, false], [false, true, false]));
    }

    #[test]
    fn id_of_any_content_is_one_segment_up_to_its_limit() {
        assert_eq!(key("a.b>").unwrap().as_str(), "charge.a=2Eb=3E");
        assert!(key(&" ".repeat(ID_BYTES_MAX)).is_ok());
        assert_eq!(["", &"x".repeat(ID_BYTES_MAX + 1)].map(|id| key(id).unwrap_err().what), ["id", "id"]);
    }
}
