//! Names the query parameters that a route does not read.
//!
//! Clients add their own, so most get a warning. Uses the API's description. Tests: `engine/node/tests/http/flags.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use coordproto::record::status::cut;
use serde_json::json;
use utoipa::openapi::OpenApi;

use super::extract::Warnings;
use crate::api::error::ApiError;

/// The parameters that hold a change back. A route that ignored one would do what the client wanted to prevent.
const SAFEGUARDS: [&str; 3] = ["dry_run", "rehearse", "confirm_within"];

/// The longest name of a parameter in a warning, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The routes by method and path, such as `post /config/undo`.
#[derive(Clone)]
pub(super) struct Routes(Arc<BTreeMap<String, Route>>);

struct Route {
    parameters: Vec<String>,
    /// The log names each route once, so that a client which polls cannot fill it.
    is_logged: AtomicBool,
}

impl Routes {
    pub(super) fn of(description: &OpenApi) -> Routes {
        let paths = json!(description.paths);
        let mut routes = BTreeMap::new();
        // The sender of a webhook chooses its own parameters.
        for (path, methods) in
            paths.as_object().into_iter().flatten().filter(|(path, _)| !path.starts_with("/webhooks/"))
        {
            for (method, operation) in methods.as_object().into_iter().flatten() {
                let all = operation["parameters"].as_array().into_iter().flatten();
                let names = all.filter(|one| one["in"] == "query").filter_map(|one| one["name"].as_str());
                let route = Route { parameters: names.map(str::to_owned).collect(), is_logged: AtomicBool::new(false) };
                routes.insert(format!("{method} {path}"), route);
            }
        }
        Routes(Arc::new(routes))
    }
}

/// Refuses a safeguard that the route lacks, and warns of every other unknown parameter.
pub(super) async fn check(State(routes): State<Routes>, request: Request, next: Next) -> Response {
    let path = request.uri().query().and_then(|_| request.extensions().get::<MatchedPath>());
    let name = path.map(|path| format!("{} {}", request.method().as_str().to_ascii_lowercase(), path.as_str()));
    let Some((name, route)) = name.and_then(|name| routes.0.get_key_value(&name)) else {
        return next.run(request).await;
    };
    let mut unknown = match Query::<Vec<(String, String)>>::try_from_uri(request.uri()) {
        Ok(Query(given)) => given,
        Err(rejection) => return rejection.into_response(),
    };
    unknown.retain(|(parameter, _)| !route.parameters.contains(parameter));
    let changes = !request.method().is_safe() && name != "post /config/plan";
    let is_off = |value: &str| value == "0" || value.eq_ignore_ascii_case("false");
    let is_safeguard = |(parameter, value): &&(String, String)| SAFEGUARDS.contains(&&**parameter) && !is_off(value);
    if let Some((parameter, _)) = unknown.iter().find(is_safeguard).filter(|_| changes) {
        let why = format!("this route has no parameter `{parameter}`. Nothing was changed");
        return ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(why).into_response();
    }
    let response = next.run(request).await;
    let mut warnings = Warnings::default();
    for (parameter, _) in unknown.iter().filter(|_| response.status().is_success()) {
        let parameter = cut(parameter, NAME_BYTES_MAX);
        if !route.is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(route = name.as_str(), parameter = &*parameter, "http_parameter_ignored");
        }
        let known = if route.parameters.is_empty() { "none".to_owned() } else { route.parameters.join(", ") };
        warnings.add(format!("the parameter `{parameter}` has no effect. This route reads: {known}"));
    }
    (warnings, response).into_response()
}
