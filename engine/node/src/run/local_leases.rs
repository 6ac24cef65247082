//! `coordination.type = "local"`: the leases of a lone node end with its process. Its clients' leases stay.
//!
//! The lock of the broker's directory proves that the earlier process has ended. Tests: `engine/node/tests/node/process.rs`.

use crate::plane::Plane;

/// Deletes the leases of the earlier process, so that this one claims its seats at once. Their fencing tokens go on.
pub(super) async fn begin(plane: &Plane) {
    tracing::info!("seat_placement_is_process_local");
    if let Plane::Nats(store) = plane
        && let Err(unknown) = store.forget_leases().await
    {
        tracing::warn!(%unknown, "local_leases_not_deleted");
    }
}
