//! Secrets, and the keys that seal them.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A secret without its value.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Row {
    pub name: String,
    pub set_by: String,
    pub set_at: Timestamp,
    /// The key that sealed it.
    pub key_id: Option<String>,
    /// The value, if it was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub value: Option<String>,
}

/// Every secret.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Rows {
    pub secrets: Vec<Row>,
}

/// What one call has deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Forgotten {
    pub key_id: String,
    /// How many records this call deleted.
    pub deleted: usize,
    /// Whether another call has to go on.
    pub more: bool,
}

/// What one call has sealed, and what is left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rekeyed {
    /// The key.
    pub key_id: String,
    /// How many records this call sealed.
    pub sealed: usize,
    /// Whether another call will seal more.
    pub more: bool,
    /// What cannot be sealed, or is unknown.
    pub left: Vec<NotResealed>,
}

/// Something that may still need an older key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NotResealed {
    /// What it is.
    pub what: String,
    /// Why it is left.
    pub why: String,
}

impl Rekeyed {
    /// Notes something that keeps its earlier key.
    pub fn left(&mut self, what: impl Into<String>, why: impl ToString) {
        self.left.push(NotResealed { what: what.into(), why: why.to_string() });
    }
}
