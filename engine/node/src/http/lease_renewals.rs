//! Renews many leases in one request, with yes, no or unknown for each.
//!
//! Uses [`crate::http::services::leases`]. Tests: in this file, and `engine/node/tests/node/together/operated_leases.rs`.

use std::collections::HashSet;

use axum::Json;
use axum::extract::State;
use coordproto::answer::BadArgument;
use engine::env::Instant;
use futures_util::future::join_all;
use nodeproto::api::error::Undecided;
use nodeproto::api::leases::{LeaseRenewal, LeaseRenewals, NamedLeaseProof, RenewLeases};

use super::Api;
use super::auth::Coordinator;
use super::doubt::{Failure, bounded};
use super::extract::JsonBody;
use super::leases::{held_lease, lease_refusal};
use super::services::Clients;
use super::services::leases::{Answer, LeaseError, Name, check_secret};

/// The most leases in one request.
const LEASES_MAX: usize = 100;

/// The largest body in bytes. It has room for the longest names.
pub(super) const BODY_BYTES_MAX: usize = 256 << 10;

/// The most requests at once.
pub(super) const REQUESTS_MAX: usize = 32;

fn renewal_reply(name: &Name, answer: Result<Answer, Failure>, secret: String, arrived: Instant) -> LeaseRenewal {
    let mut one = LeaseRenewal { name: name.as_str().to_owned(), status: 503, ..LeaseRenewal::default() };
    match answer {
        Ok(Ok(grant)) => (one.status, one.lease) = (200, Some(held_lease(name, &grant, secret, arrived))),
        Ok(Err(occupant)) => (one.status, one.refusal) = (409, Some(lease_refusal("not_held", name, &occupant))),
        Err(Failure::Undecided(unknown)) => one.unknown = Some(unknown),
        // The arguments were checked, so the broker's size limit was lowered after the acquire.
        Err(Failure::Request(error)) => {
            let detail = error.detail.unwrap_or_default().into();
            one.unknown = Some(Undecided { error: error.error.into_owned(), detail, in_doubt: false });
        }
    }
    one
}

/// Renews many leases. Each has its own status, so a 200 of the request does not say that any is held.
#[utoipa::path(post, path = "/leases/renew", operation_id = "renew_leases", tag = "coordination",
    security(("token" = ["coordinate"])),
    request_body = RenewLeases,
    responses((status = 200, body = LeaseRenewals), (status = 503, body = Undecided))
)]
pub(super) async fn renew(
    _coordinator: Coordinator,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    JsonBody(RenewLeases { leases: proofs }): JsonBody<RenewLeases>,
) -> Result<Json<LeaseRenewals>, Failure> {
    let arrived = api.0.env.now();
    let api = &api;
    let leases = &leases;
    let names = checked_names(&proofs)?;
    let renewals = names.into_iter().zip(proofs).map(|(name, proof)| async move {
        let answer = bounded(api, true, Box::pin(leases.renew(&name, proof.token, &proof.secret))).await;
        renewal_reply(&name, answer, proof.secret, arrived)
    });
    Ok(Json(LeaseRenewals { leases: join_all(renewals).await }))
}

/// Finds every bad argument before the first write.
fn checked_names(proofs: &[NamedLeaseProof]) -> Result<Vec<Name>, LeaseError> {
    if proofs.len() > LEASES_MAX {
        let rule = format!("at most {LEASES_MAX} in one request");
        return Err(BadArgument::new("leases", proofs.len().to_string(), rule).into());
    }
    let mut names = Vec::new();
    let mut seen = HashSet::new();
    for proof in proofs {
        check_secret(&proof.secret)?;
        let name = Name::parse(&proof.name)?;
        // Renewals of one lease would conflict with each other.
        if !seen.insert(name.as_str().to_owned()) {
            return Err(BadArgument::new("leases", name.as_str(), "each name at most once").into());
        }
        names.push(name);
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn renewal_without_an_answer_is_unknown_and_not_refused() {
        let (name, now) = (Name::parse("a").unwrap(), engine::env::Env::seeded(1).now());
        let one = renewal_reply(&name, Err(Failure::undecided("unavailable", "why", true)), String::new(), now);
        let unknown = json!({"error": "unavailable", "detail": "why", "in_doubt": true});
        assert_eq!(json!(one), json!({"name": "lock:a", "status": 503, "unknown": unknown}));
    }
}
