//! Refuses new work while the brokers are overloaded.
//!
//! Uses [`crate::plane`]. Tests: `engine/node/tests/faults/overload.rs`.

use std::sync::Arc;

use axum::http::StatusCode;

use super::ApiError;
use crate::plane::Plane;

/// How many deliveries an overloaded node stores at once. They show it when the overload ends, and a lone sender on slow
/// brokers is never refused.
const AT_ONCE: usize = 2;

/// Counts the deliveries that the API is storing: each holds a clone.
#[derive(Clone, Default)]
pub(super) struct Storing(Arc<()>);

impl Storing {
    /// Counts one more until the result is dropped.
    pub(super) fn admit(&self, plane: &Plane) -> Result<Storing, ApiError> {
        if Arc::strong_count(&self.0) > AT_ONCE && plane.is_overloaded() {
            let refusal = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded");
            return Err(refusal
                .detail("the brokers are overloaded, and nothing was stored")
                .hint("send it again later"));
        }
        Ok(self.clone())
    }
}
