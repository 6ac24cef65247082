//! Refuses a query parameter that a route does not read. The route would do something else than the client meant.
//!
//! Uses the API's description. Tests: `engine/node/tests/http/flags.rs` and `engine/node/tests/http/mistakes.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use coordproto::record::status::cut;
use serde_json::json;
use utoipa::openapi::OpenApi;

use crate::api_error::ApiError;

/// Other people's programs call these, and add their own parameters. No parameter could change their answers.
const UNCHECKED_PATHS: [&str; 5] = ["/dashboard", "/health", "/metrics", "/ready", "/webhooks/{integration}"];

/// A parameter with one of these words probably has a token, as a browser's `EventSource` invites.
const TOKEN_WORDS: [&str; 4] = ["token", "auth", "bearer", "key"];

/// The longest name of a parameter in a refusal, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The parameters of each route, by method and path, such as `post /config/undo`.
#[derive(Clone)]
pub(super) struct Routes(Arc<BTreeMap<String, Vec<String>>>);

impl Routes {
    pub(super) fn of(description: &OpenApi) -> Routes {
        let paths = json!(description.paths);
        let mut routes = BTreeMap::new();
        for (path, methods) in paths.as_object().into_iter().flatten() {
            if UNCHECKED_PATHS.contains(&path.as_str()) {
                continue;
            }
            for (method, operation) in methods.as_object().into_iter().flatten() {
                let all = operation["parameters"].as_array().into_iter().flatten();
                let names = all.filter(|one| one["in"] == "query").filter_map(|one| one["name"].as_str());
                routes.insert(format!("{method} {path}"), names.map(str::to_owned).collect());
            }
        }
        Routes(Arc::new(routes))
    }
}

pub(super) async fn check(State(routes): State<Routes>, request: Request, next: Next) -> Response {
    match refusal(&routes, &request) {
        Some(refusal) => refusal,
        None => next.run(request).await,
    }
}

fn refusal(routes: &Routes, request: &Request) -> Option<Response> {
    request.uri().query()?;
    let path = request.extensions().get::<MatchedPath>()?.as_str();
    let known = routes.0.get(&format!("{} {path}", request.method().as_str().to_ascii_lowercase()))?;
    let given = match Query::<Vec<(String, String)>>::try_from_uri(request.uri()) {
        Ok(Query(given)) => given,
        Err(rejection) => return Some(rejection.into_response()),
    };
    let (unknown, _) = given.iter().find(|(name, _)| !known.contains(name))?;
    if path == "/events/stream" && TOKEN_WORDS.iter().any(|word| unknown.to_ascii_lowercase().contains(word)) {
        let refusal = ApiError::new(StatusCode::BAD_REQUEST, "token_in_url")
            .detail("the node reads no token from a URL, because logs and browsers keep URLs")
            .hint("send it in the header `Authorization: Bearer`");
        return Some(refusal.into_response());
    }
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    let why = format!("this route has no parameter `{}`. It reads: {known}", cut(unknown, NAME_BYTES_MAX));
    let mut refusal = ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(why);
    if !request.method().is_safe() {
        refusal = refusal.hint("nothing was changed. A field of the JSON body does not belong in the query");
    }
    Some(refusal.into_response())
}
