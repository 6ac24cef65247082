//! Lets an operator take a lease from its holder: at its deadline with a bar, or at once by force.
//!
//! Uses [`crate::http::services::leases`]. Tests: `engine/node/tests/node/together/operated_leases.rs`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use nodeproto::api::error::Undecided;
use nodeproto::api::leases::{BarLease, BarredLease, EndLease, LeaseRefusal, ReleasedLease};

use super::auth::Operator;
use super::doubt::{Failure, bounded};
use super::extract::JsonBody;
use super::leases::{millis, refused};
use super::services::Clients;
use super::services::leases::Name;
use super::{Api, ApiError};

/// What a forced end risks.
pub(crate) const ONLY_FENCING: &str =
    "the holder may go on working beside the next one, and only the fencing token protects your data then";

/// Bars the renewals of a tenure. The lease ends at its deadline, and the holder's last grant stays good.
#[utoipa::path(post, path = "/leases/{name}/bar", operation_id = "bar_lease", tag = "coordination",
    security(("token" = ["operate"])),
    params(("name" = String, Path, description = "The name of the acquire.")),
    request_body = BarLease,
    responses((status = 200, body = BarredLease), (status = 409, body = LeaseRefusal), (status = 503, body = Undecided))
)]
pub(super) async fn bar(
    _operator: Operator,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Path(name): Path<String>,
    JsonBody(BarLease { token }): JsonBody<BarLease>,
) -> Result<Response, Failure> {
    let name = Name::parse(&name)?;
    Ok(match bounded(&api, true, Box::pin(leases.bar(&name, token))).await? {
        Ok(left) => {
            Json(BarredLease { name: name.as_str().to_owned(), token, ends_in_ms: millis(left) }).into_response()
        }
        Err(occupant) => refused("not_held", &name, &occupant),
    })
}

/// Ends a tenure before its deadline. Its holder may go on working, and only the fencing token protects then.
#[utoipa::path(post, path = "/leases/{name}/end", operation_id = "end_lease", tag = "coordination",
    security(("token" = ["operate"])),
    params(("name" = String, Path, description = "The name of the acquire.")),
    request_body = EndLease,
    responses(
        (status = 200, body = ReleasedLease), (status = 409, body = LeaseRefusal), (status = 503, body = Undecided),
    )
)]
pub(super) async fn end(
    _operator: Operator,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Path(name): Path<String>,
    JsonBody(EndLease { token, force }): JsonBody<EndLease>,
) -> Result<Response, Failure> {
    let name = Name::parse(&name)?;
    if !force {
        let refusal = ApiError::new(StatusCode::BAD_REQUEST, "needs_force")
            .detail(format!("if a lease ends before its deadline, {ONLY_FENCING}"))
            .hint("`crewlet leases bar` is safe. To end the lease now, add --force, or `\"force\": true` to the body");
        return Err(Failure::Request(refusal));
    }
    Ok(match bounded(&api, true, Box::pin(leases.end(&name, token))).await? {
        Ok(_) => Json(ReleasedLease { name: name.as_str().to_owned(), token }).into_response(),
        Err(occupant) => refused("not_held", &name, &occupant),
    })
}
