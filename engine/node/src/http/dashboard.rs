//! The fleet's page and its files, which are part of the binary. They hold no data, so they need no token.
//!
//! Uses `dashboards/` and the list that `build.rs` writes. Tests: `engine/node/tests/node/live/page.rs`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::extract::Path;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use sha2::{Digest, Sha256};

use super::ApiError;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const INDEX: &str = "fleet/index.html";

/// A path below `dashboards/`, with the content of its file.
macro_rules! embed {
    ($path:literal) => {
        ($path, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../dashboards/", $path)))
    };
}

const OWN: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/page.rs"));

/// What the page shares with the load generator's report.
const SHARED: &[(&str, &[u8])] = &[
    embed!("page.css"),
    embed!("charts.js"),
    embed!("figures.js"),
    embed!("uplot/LICENSE"),
    embed!("uplot/uPlot.iife.min.js"),
    embed!("uplot/uPlot.min.css"),
];

struct File {
    content: &'static [u8],
    /// It follows the content, so nodes of one build agree behind a load balancer.
    tag: String,
}

static FILES: LazyLock<BTreeMap<&str, File>> = LazyLock::new(|| {
    let file = |&(path, content): &(&'static str, &'static [u8])| {
        let digest = base64_simd::URL_SAFE_NO_PAD.encode_to_string(&Sha256::digest(content)[..12]);
        (path, File { content, tag: format!("\"{digest}\"") })
    };
    OWN.iter().chain(SHARED).map(file).collect()
});

/// The fleet's page, for a browser. Its files are below `/dashboard/`, and it asks for a token itself.
#[utoipa::path(get, path = "/dashboard", operation_id = "get_dashboard", tag = "node",
    params(("If-None-Match" = Option<String>, Header, description = "The `ETag` of a stored copy.")),
    responses(
        (status = 200, description = "The page.", content_type = "text/html; charset=utf-8", body = String,
            headers(("ETag" = String))),
        (status = 304, description = "`If-None-Match` names the page's `ETag`.", headers(("ETag" = String))),
    )
)]
pub(super) async fn page(request: HeaderMap) -> Response {
    serve(INDEX, &request)
}

/// One file of the page.
pub(super) async fn file(Path(path): Path<String>, request: HeaderMap) -> Response {
    match &*path {
        // The page's relative URLs work only at its own address.
        INDEX => Redirect::temporary("../../dashboard").into_response(),
        path => serve(path, &request),
    }
}

/// Leads a browser from the node's bare address to the page. The address is relative, because a proxy may add a prefix.
pub(super) async fn root() -> Redirect {
    Redirect::temporary("dashboard")
}

/// As [`root`], for the page's address with a final slash.
pub(super) async fn without_slash() -> Redirect {
    Redirect::temporary("../dashboard")
}

fn serve(path: &str, request: &HeaderMap) -> Response {
    let Some(File { content, tag }) = FILES.get(path) else {
        return ApiError::new(StatusCode::NOT_FOUND, "not_found").detail("the page has no such file").into_response();
    };
    let headers = [
        (ETAG, &**tag),
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    // A proxy that compresses the file makes its tag weak.
    let names = |given: &[u8]| {
        let given = given.trim_ascii();
        given == b"*" || given.strip_prefix(b"W/").unwrap_or(given) == tag.as_bytes()
    };
    if request.get_all(IF_NONE_MATCH).iter().flat_map(|tags| tags.as_bytes().split(|byte| *byte == b',')).any(names) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    (headers, [(CONTENT_TYPE, media_type(path))], *content).into_response()
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}
