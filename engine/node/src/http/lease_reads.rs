//! Reads one lease or a class, at once or after its next change.
//!
//! Uses [`crate::http::services::leases`]. Tests: `engine/node/tests/node/together/watched_leases.rs`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use nodeproto::api::error::Undecided;
use nodeproto::api::leases::ObservedLease;
use serde::Deserialize;
use utoipa::IntoParams;

use super::Api;
use super::auth::Observer;
use super::doubt::{Failure, bounded};
use super::extract::{self, Warnings};
use super::leases::listed_lease;
use super::services::Clients;
use super::services::leases::{Leases, Name, Snapshot, Target, WAIT_MAX};

/// Which change to wait for.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Change {
    /// Waits up to this many seconds for a new holder, a release or an expiry. More than 20 counts as 20. A unit may follow.
    #[serde(default, deserialize_with = "extract::seconds")]
    #[param(value_type = Option<u64>)]
    wait: Option<Duration>,
    /// The `version` of the last reply. Without it, the reply comes at once.
    #[param(max_length = 64)]
    after: Option<String>,
}

impl Change {
    pub(super) async fn of(
        self,
        api: &Api,
        leases: &Leases,
        target: Target,
    ) -> Result<(Warnings, Arc<Snapshot>), Failure> {
        let wait = self.wait.unwrap_or_default();
        let after = self.after.unwrap_or_default();
        let mut warnings = Warnings::default();
        if wait > WAIT_MAX {
            warnings.add(format!("`wait` is at most {} s: ask again", WAIT_MAX.as_secs()));
        }
        let observed = leases.observe(&target, &after, wait.min(WAIT_MAX), || api.is_draining());
        Ok((warnings, bounded(api, false, Box::pin(observed)).await?))
    }
}

/// The holder of a lease. A quorum certifies the reply, and an interrupted wait is a 503.
#[utoipa::path(get, path = "/leases/{name}", operation_id = "get_lease", tag = "coordination",
    security(("token" = ["coordinate"]), ("token" = ["read"])),
    params(("name" = String, Path, description = "The name of the acquire."), Change),
    responses((status = 200, body = ObservedLease), (status = 503, body = Undecided))
)]
pub(super) async fn read(
    _observer: Observer,
    State(api): State<Api>,
    Clients { leases, .. }: Clients,
    Path(name): Path<String>,
    Query(change): Query<Change>,
) -> Result<(Warnings, Json<ObservedLease>), Failure> {
    let name = Name::parse(&name)?;
    let (warnings, seen) = change.of(&api, &leases, Target::Lease(name.clone())).await?;
    let lease = seen.leases.first().cloned().map(listed_lease);
    Ok((warnings, Json(ObservedLease { name: name.as_str().to_owned(), lease, version: seen.version.clone() })))
}
