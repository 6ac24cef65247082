//! Acquires, renews, releases and lists leases for programs in any language.
//!
//! Uses [`crate::http::services::leases`]. Tests: `engine/node/tests/node/together/http_leases.rs`.

use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use coordproto::key::KeyClass;
use coordproto::lease::split_bar;
use crewlet_state::fleet_store::node_of;
use engine::env::Instant;
use engine::lease::{CurrentHolder, DelegatedGrant, LeaseView};
use nodeproto::api::error::Undecided;
use nodeproto::api::leases::{
    AcquireLease, HeldLease, LeaseList, LeaseProof, LeaseRefusal, ListedLease, ReleasedLease,
};
use serde::Deserialize;
use utoipa::IntoParams;

use super::auth::{Coordinator, Observer};
use super::backup::GrantedLease;
use super::doubt::{Failure, bounded};
use super::extract::{self, JsonBody, Warnings};
use super::lease_reads::Change;
use super::services::Clients;
use super::{Api, ApiError};
use crate::http::services::leases::{self, DEFAULT_CLASS, LeaseError, Name, TTL_DEFAULT, Target, Terms, WAIT_MAX};

/// A lease as the API lists it.
pub fn listed_lease(view: LeaseView) -> ListedLease {
    let (_, barred) = split_bar(&view.owner);
    ListedLease {
        name: view.resource.name().to_owned(),
        holder: view.holder().to_owned(),
        token: view.epoch,
        acquired_at: view.acquired_at,
        ends_at: view.deadline,
        value: view.value().map(str::to_owned),
        barred,
    }
}

/// How long to wait.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Waiting {
    /// Waits up to this many seconds for the lease. More than 20 counts as 20: ask again. A unit may follow, as in `500ms`.
    #[serde(default, deserialize_with = "extract::seconds")]
    #[param(value_type = Option<u64>)]
    wait: Option<Duration>,
}

/// What to list.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct OfClass {
    /// The part of the names before the first `:`. Default: `lock`.
    class: Option<String>,
}

impl From<LeaseError> for Failure {
    fn from(error: LeaseError) -> Failure {
        match error {
            LeaseError::Reserved(_) => Failure::Request(
                ApiError::new(StatusCode::BAD_REQUEST, "reserved_class")
                    .detail(error.to_string())
                    .hint("use another class, such as `lock`"),
            ),
            LeaseError::Stopping => Failure::undecided("draining", error, false),
            LeaseError::Busy { .. } | LeaseError::Crowded { .. } => Failure::undecided("busy", error, false),
            LeaseError::Store(error) => error.into(),
        }
    }
}

/// Takes a lease. The client renews it; no node does.
#[utoipa::path(post, path = "/leases/{name}/acquire", operation_id = "acquire_lease", tag = "coordination",
    security(("token" = ["coordinate"])),
    params(("name" = String, Path, description = "`class:name`. A name without a class gets `lock`."), Waiting),
    request_body = AcquireLease,
    responses((status = 200, body = HeldLease), (status = 409, body = LeaseRefusal), (status = 503, body = Undecided))
)]
pub(super) async fn acquire(
    Coordinator(caller): Coordinator,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Path(name): Path<String>,
    Query(Waiting { wait }): Query<Waiting>,
    JsonBody(AcquireLease { ttl_ms, holder, secret, value }): JsonBody<AcquireLease>,
) -> Result<Response, Failure> {
    let arrived = api.0.env.now();
    let name = Name::parse(&name)?;
    let wait = wait.unwrap_or_default();
    let mut warnings = Warnings::default();
    if wait > WAIT_MAX {
        warnings.add(format!("`wait` is at most {} s: ask again", WAIT_MAX.as_secs()));
    }
    let secret = secret.map_or_else(leases::new_secret, Ok);
    let secret = secret.map_err(|error| Failure::undecided("unavailable", error, false))?;
    let ttl = ttl_ms.map_or(TTL_DEFAULT, Duration::from_millis);
    let terms = Terms { holder: holder.as_deref().unwrap_or(&caller), secret: &secret, ttl, value: value.as_deref() };
    let acquired = leases.acquire(&name, &terms, arrived + wait.min(WAIT_MAX), || api.is_draining());
    let reply = match bounded(&api, true, Box::pin(acquired)).await? {
        Ok(grant) => (Extension(GrantedLease), held(&name, &grant, secret, arrived)).into_response(),
        Err(occupant) => refused("held", &name, &occupant),
    };
    Ok((warnings, reply).into_response())
}

/// Gives a lease its TTL again. After a 409 the holder stops. After a 503 its last reply stays good.
#[utoipa::path(post, path = "/leases/{name}/renew", operation_id = "renew_lease", tag = "coordination",
    security(("token" = ["coordinate"])),
    params(("name" = String, Path, description = "The name of the acquire.")),
    request_body = LeaseProof,
    responses((status = 200, body = HeldLease), (status = 409, body = LeaseRefusal), (status = 503, body = Undecided))
)]
pub(super) async fn renew(
    _coordinator: Coordinator,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Path(name): Path<String>,
    JsonBody(LeaseProof { token, secret }): JsonBody<LeaseProof>,
) -> Result<Response, Failure> {
    let arrived = api.0.env.now();
    let name = Name::parse(&name)?;
    let answer = bounded(&api, true, Box::pin(leases.renew(&name, token, &secret))).await?;
    Ok(match answer {
        Ok(grant) => held(&name, &grant, secret, arrived),
        Err(occupant) => refused("not_held", &name, &occupant),
    })
}

/// Ends a lease. The holder stops its work before it sends this.
#[utoipa::path(post, path = "/leases/{name}/release", operation_id = "release_lease", tag = "coordination",
    security(("token" = ["coordinate"])),
    params(("name" = String, Path, description = "The name of the acquire.")),
    request_body = LeaseProof,
    responses(
        (status = 200, body = ReleasedLease), (status = 409, body = LeaseRefusal), (status = 503, body = Undecided),
    )
)]
pub(super) async fn release(
    _coordinator: Coordinator,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Path(name): Path<String>,
    JsonBody(LeaseProof { token, secret }): JsonBody<LeaseProof>,
) -> Result<Response, Failure> {
    let name = Name::parse(&name)?;
    Ok(match bounded(&api, true, Box::pin(leases.release(&name, token, &secret))).await? {
        Ok(_) => Json(ReleasedLease { name: name.as_str().to_owned(), token }).into_response(),
        Err(occupant) => refused("not_held", &name, &occupant),
    })
}

/// The live leases of a class. A quorum certifies that the list is complete.
#[utoipa::path(get, path = "/leases", operation_id = "list_leases", tag = "coordination",
    security(("token" = ["coordinate"]), ("token" = ["read"])),
    params(OfClass, Change),
    responses((status = 200, body = LeaseList), (status = 503, body = Undecided))
)]
pub(super) async fn list(
    _observer: Observer,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Query(OfClass { class }): Query<OfClass>,
    Query(change): Query<Change>,
) -> Result<(Warnings, Json<LeaseList>), Failure> {
    let class = KeyClass::parse(class.as_deref().unwrap_or(DEFAULT_CLASS)).map_err(LeaseError::from)?;
    let (warnings, seen) = change.of(&api, &leases, Target::Class(class)).await?;
    let leases = seen.leases.iter().cloned().map(listed_lease).collect();
    Ok((warnings, Json(LeaseList { leases, version: seen.version.clone() })))
}

/// The client sent its request before `arrived`, so its own sum ends before the grant does.
pub(super) fn held_lease(name: &Name, grant: &DelegatedGrant, secret: String, arrived: Instant) -> HeldLease {
    let name = name.as_str().to_owned();
    let holder = node_of(&grant.owner);
    let waited_ms = millis(grant.sent.since(arrived));
    let valid_ms = millis(grant.lasts);
    HeldLease { name, holder, token: grant.epoch, secret, waited_ms, valid_ms }
}

pub(super) fn lease_refusal(error: &str, name: &Name, occupant: &CurrentHolder) -> LeaseRefusal {
    let (owner, barred) = occupant.owner.as_deref().map(split_bar).unzip();
    let holder = owner.map(node_of);
    let state = holder.as_ref().map_or_else(|| "free".to_owned(), |holder| format!("held by {holder}"));
    let bar = if barred == Some(true) { " until its deadline: an operator has barred its renewals" } else { "" };
    let detail = format!("{} is {state}{bar}", name.as_str());
    LeaseRefusal { error: error.to_owned(), detail, holder, token: occupant.epoch }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or_default()
}

fn held(name: &Name, grant: &DelegatedGrant, secret: String, arrived: Instant) -> Response {
    Json(held_lease(name, grant, secret, arrived)).into_response()
}

pub(super) fn refused(error: &str, name: &Name, occupant: &CurrentHolder) -> Response {
    (StatusCode::CONFLICT, Json(lease_refusal(error, name, occupant))).into_response()
}
