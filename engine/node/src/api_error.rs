//! The error response of the HTTP API, which the server and the client share. `http/error.rs` builds it.
//!
//! The other requests and replies are in [`nodeproto::api`]. Tests: `loadgen/tests/surface`.

use std::borrow::Cow;

use nodeproto::api::error::Problem;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// An error response.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiError {
    #[serde(skip)]
    pub status: u16,
    /// What went wrong, for programs.
    #[schema(value_type = String)]
    pub error: Cow<'static, str>,
    /// The same for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub detail: Option<Box<str>>,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub hint: Option<Box<str>>,
    /// Every broken rule of a document, or each cause of another refusal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Problem>)]
    pub problems: Vec<Value>,
    /// The revision that is active instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub current_revision_id: Option<Box<str>>,
    /// The revision that was stored without becoming active.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    pub stored_revision_id: Option<Box<str>>,
}
