//! Tells a client that its connection ends, after a reply that left the request's body unread.
//!
//! hyper closes such a connection without a word, and the client's next request on it fails. Tests:
//! `engine/node/tests/node/access/scopes.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::CONNECTION;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::{StreamExt, stream};

pub(super) async fn announce_close(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    let is_read = Arc::new(AtomicBool::new(false));
    let at_end = Arc::clone(&is_read);
    let end = stream::poll_fn(move |_| {
        at_end.store(true, Ordering::Release);
        Poll::Ready(None)
    });
    let mut response = next.run(request.map(|body| Body::from_stream(body.into_data_stream().chain(end)))).await;
    if !is_read.load(Ordering::Acquire) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
