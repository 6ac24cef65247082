//! The third answer of the routes of leases and charges: a 503 that says whether a write is in doubt.
//!
//! Uses [`super::error`]. Tests: in this file, and `engine/node/tests/node/together/http_leases.rs`.

use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use coordproto::answer::{Error, Landing};
use engine::env::Env;
use nodeproto::api::error::Undecided;

use super::Api;
use super::error::Code;
use crate::api_error::ApiError;

/// How long the work of such a request may take. With the wait for its place, that is less than the request's own limit.
const ANSWER_WITHIN: Duration = Duration::from_secs(27);

/// The paths of these routes begin with these.
const PATHS: [&str; 2] = ["/leases", "/budgets/"];

/// The refusals that a node gives before a route has begun.
const BEFORE_ANY_WRITE: [&str; 5] = ["company_outdated", "starting", "draining", "busy", "restore_unfinished"];

/// Why a route has neither a yes nor a no.
pub(super) enum Failure {
    Request(ApiError),
    Undecided(Undecided),
}

impl Failure {
    pub(super) fn undecided(error: &str, detail: impl ToString, in_doubt: bool) -> Failure {
        Failure::Undecided(Undecided { error: error.to_owned(), detail: detail.to_string(), in_doubt })
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::BadArgument(error) => {
                Failure::Request(ApiError::new(StatusCode::BAD_REQUEST, "bad_argument").detail(error.to_string()))
            }
            Error::Unknown(unknown) => {
                Failure::undecided("unavailable", &unknown, unknown.landing == Landing::InFlight)
            }
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Failure::Request(error) => error.into_response(),
            Failure::Undecided(undecided) => {
                (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")], Json(undecided)).into_response()
            }
        }
    }
}

/// Runs the work of a route. It gives up in time for its own answer, and when the node stops. Work that `writes` is then in
/// doubt.
pub(super) async fn bounded<T, E: Into<Failure>>(
    api: &Api,
    writes: bool,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Failure> {
    let answer = api.while_connected(in_time(&api.0.env, writes, work)).await;
    answer.unwrap_or_else(|_| Err(Failure::undecided("draining", "the node is stopping", writes)))
}

async fn in_time<T, E: Into<Failure>>(
    env: &Env,
    writes: bool,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Failure> {
    match env.within(env.now() + ANSWER_WITHIN, work).await {
        Ok(answer) => answer.map_err(Into::into),
        Err(_) => Err(Failure::undecided("unavailable", "the store did not answer in time", writes)),
    }
}

/// Gives the 503 of a layer or an extractor the form of the route's own.
pub(super) async fn name_doubt(request: Request, next: Next) -> Response {
    let is_ours = PATHS.iter().any(|path| request.uri().path().starts_with(path));
    let writes = !request.method().is_safe();
    let response = next.run(request).await;
    let is_plain = is_ours && response.status() == StatusCode::SERVICE_UNAVAILABLE;
    let Some(Code(code)) = response.extensions().get::<Code>().filter(|_| is_plain).cloned() else { return response };
    let detail = match axum::body::to_bytes(response.into_body(), usize::MAX).await {
        Ok(body) => serde_json::from_slice::<ApiError>(&body).ok().and_then(|error| error.detail),
        Err(_) => None,
    };
    let in_doubt = writes && !BEFORE_ANY_WRITE.contains(&&*code);
    Failure::undecided(&code, detail.unwrap_or_default(), in_doubt).into_response()
}

#[cfg(test)]
mod tests {
    use coordproto::answer::{Cause, Unknown};

    use super::super::{PLACE_WITHIN, REQUEST_WITHIN};
    use super::*;

    fn in_doubt(answer: Result<(), Failure>) -> bool {
        let Err(Failure::Undecided(undecided)) = answer else { panic!("it is decided") };
        undecided.in_doubt
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_is_in_doubt_before_the_request_times_out() {
        let env = Env::seeded(1);
        for writes in [true, false] {
            let began = env.now();
            assert_eq!(in_doubt(in_time(&env, writes, std::future::pending::<Result<(), Error>>()).await), writes);
            assert!(env.now().since(began) + PLACE_WITHIN < REQUEST_WITHIN);
        }
    }

    #[test]
    fn unknown_is_in_doubt_only_while_its_write_may_be_applied() {
        let unknowns =
            [Unknown::in_flight("renew", "a", Cause::Timeout), Unknown::settled("renew", "a", Cause::Timeout)];
        assert_eq!(unknowns.map(|unknown| in_doubt(Err(Error::from(unknown).into()))), [true, false]);
    }
}
