//! The routes of leases and charges, their limits, and the parts behind them.
//!
//! Uses [`crate::http::services::leases`] and [`crate::http::services::charges`]. Tests: `engine/node/tests/node/together/http_leases.rs`.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::middleware::from_fn;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::services::Clients;
use super::{Api, ApiError, charges, lease_bars, lease_renewals, leases};
use crate::http::services::leases::{OBSERVERS_MAX, WAITERS_MAX};

/// The most requests at once: acquires, renewals and releases, and the others. So waiting acquires cannot delay a renewal.
const CLIENTS_MAX: usize = 256;

/// The largest body in bytes.
const BODY_BYTES_MAX: usize = 16 << 10;

pub(super) fn routes(api: &Api) -> OpenApiRouter<Api> {
    let acquires = OpenApiRouter::new().routes(routes!(leases::acquire));
    let holders = OpenApiRouter::new().routes(routes!(leases::renew)).routes(routes!(leases::release));
    let reads = OpenApiRouter::new().routes(routes!(leases::list)).routes(routes!(super::lease_reads::read));
    let others = OpenApiRouter::new()
        .routes(routes!(lease_bars::bar))
        .routes(routes!(lease_bars::end))
        .routes(routes!(charges::spent))
        .routes(routes!(charges::charge))
        .routes(routes!(super::reservations::reserve))
        .routes(routes!(super::reservations::settle));
    let batches = OpenApiRouter::new().routes(routes!(lease_renewals::renew));
    let limited = |class, most| api.limited(class, BODY_BYTES_MAX, most);
    // An acquire keeps its place while it waits. Full queues must leave places for the acquires of free leases.
    limited(acquires, WAITERS_MAX + CLIENTS_MAX)
        .merge(limited(holders, CLIENTS_MAX))
        .merge(api.limited(batches, lease_renewals::BODY_BYTES_MAX, lease_renewals::REQUESTS_MAX))
        .merge(limited(reads, OBSERVERS_MAX + CLIENTS_MAX))
        .merge(limited(others, CLIENTS_MAX))
        .layer(from_fn(super::names::warn_of_lookalike))
}

impl FromRequestParts<Api> for Clients {
    type Rejection = ApiError;

    async fn from_request_parts(_: &mut Parts, api: &Api) -> Result<Clients, ApiError> {
        api.service(|services| services.clients.clone()).ok_or_else(|| api.not_serving())
    }
}
