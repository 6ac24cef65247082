//! The routes of leases and charges, their limits, and the parts behind them.
//!
//! Uses [`crate::leases`] and [`crate::charges`]. Tests: `engine/node/tests/node/together/http_leases.rs`.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use engine::env::Env;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Api, ApiError, charges, draining, leases};
use crate::charges::Charges;
use crate::leases::{Leases, WAITERS_MAX};
use crate::plane::Plane;
use crate::runtime::Runtime;

/// The most requests at once: acquires, renewals and releases, and the others. So waiting acquires cannot delay a renewal.
const CLIENTS_MAX: usize = 256;

/// The largest body in bytes.
const BODY_BYTES_MAX: usize = 16 << 10;

pub(super) fn routes(api: &Api) -> OpenApiRouter<Api> {
    let acquires = OpenApiRouter::new().routes(routes!(leases::acquire));
    let holders = OpenApiRouter::new().routes(routes!(leases::renew)).routes(routes!(leases::release));
    let others = OpenApiRouter::new()
        .routes(routes!(leases::list))
        .routes(routes!(charges::spent))
        .routes(routes!(charges::charge));
    let limited = |class, most| api.limited(class, BODY_BYTES_MAX, most);
    // An acquire keeps its place while it waits. Full queues must leave places for the acquires of free leases.
    limited(acquires, WAITERS_MAX + CLIENTS_MAX)
        .merge(limited(holders, CLIENTS_MAX))
        .merge(limited(others, CLIENTS_MAX))
}

/// The parts behind these routes, or 503 while the node is not connected.
#[derive(Clone)]
pub(super) struct Services {
    pub(super) leases: Leases,
    pub(super) charges: Charges,
}

impl Services {
    pub(super) fn new(env: &Env, plane: &Plane, runtime: &Runtime) -> Services {
        let charges = Charges::new(env.clone(), plane.clone(), runtime.clone());
        Services { leases: Leases::new(env.clone(), plane.clone()), charges }
    }
}

impl FromRequestParts<Api> for Services {
    type Rejection = ApiError;

    async fn from_request_parts(_: &mut Parts, api: &Api) -> Result<Services, ApiError> {
        super::Plane::of(api)?;
        api.0.services.lock().clone().ok_or_else(draining)
    }
}
