//! The event log.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::payload::Payload;

/// An event without its payload.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = EventRow)]
pub struct Row {
    pub id: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// The node that published it.
    pub source: String,
    pub timestamp: Timestamp,
    pub failed: bool,
    pub summary: String,
}

/// A page of events.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Events)]
pub struct Rows {
    pub events: Vec<Row>,
    /// Why the page may lack events. Each is also a warning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<String>,
}

/// An event with its payload.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Event {
    #[serde(flatten)]
    pub row: Row,
    #[schema(value_type = Payload)]
    pub payload: Value,
}
