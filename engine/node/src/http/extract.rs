//! Reads the query parameters and JSON bodies of requests as clients write them, and warns of what a request did not get.
//!
//! Uses [`coordproto::input`]. Tests: `engine/node/tests/http/flags.rs`.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, Request};
use axum::http::header::{CONTENT_TYPE, WARNING};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, IntoResponseParts, Response, ResponseParts};
use coordproto::input;
use coordproto::record::status::cut;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};

use crate::api_error::ApiError;

/// The most warnings of a reply, and the longest one in encoded bytes. Proxies limit the size of headers.
const WARNINGS_MAX: usize = 4;
const WARNING_BYTES_MAX: usize = 400;

/// What a warning percent-encodes, beside all that is not ASCII. A quoted string of HTTP would lose a backslash.
const ENCODED: &AsciiSet = &CONTROLS.add(b'"').add(b'\\').add(b'%');

/// What stands before the text of a warning, and after it.
const WARNING_FORM: (&str, &str) = ("299 - \"", "\"");

/// The `Content-Type` in lower case, without its parameters. It is empty without the header.
pub(super) fn media_type(headers: &HeaderMap) -> String {
    let header = String::from_utf8_lossy(headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes));
    header.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Whether the `Content-Type` names JSON, or a format that is built on it.
pub(super) fn is_json(headers: &HeaderMap) -> bool {
    let kind = media_type(headers);
    kind.starts_with("application/json") || kind.ends_with("+json")
}

pub(super) fn bad_body(why: impl Display) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(format!("the body: {why}"))
}

/// A JSON body. It may have a BOM, or be UTF-16.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<JsonBody<T>, Response> {
        if !is_json(request.headers()) {
            let error = ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type");
            return Err(error.detail("this route needs the header Content-Type: application/json").into_response());
        }
        let body = Bytes::from_request(request, state).await.map_err(IntoResponse::into_response)?;
        let text = input::text(&body).map_err(|error| bad_body(error).into_response())?;
        let Json(value) = Json::from_bytes(text.as_bytes()).map_err(|rejection| name_number(&rejection))?;
        Ok(JsonBody(value))
    }
}

/// Replaces the Rust type in the refusal of a number with what the client must write.
fn name_number(rejection: &JsonRejection) -> Response {
    let mut text = rejection.body_text();
    if let Some((found, rest)) = text.rsplit_once(", expected ")
        && let Some(("u8" | "u16" | "u32" | "u64" | "usize", place)) =
            rest.trim_start_matches("a nonzero ").split_once(' ')
    {
        let least = if rest.starts_with("a nonzero ") { "positive " } else { "" };
        let unit = if found.contains("_ms: invalid ") { " of milliseconds, such as 30000 for 30 s," } else { "" };
        text = format!("{found} {place}. Write a {least}whole number{unit} without quotes or a sign, within its limit");
    }
    (rejection.status(), text).into_response()
}

/// Reads a parameter that is a count, such as `1000` or `1k`.
pub(super) fn count<'de, D: Deserializer<'de>, T: TryFrom<u64>>(parameter: D) -> Result<Option<T>, D::Error> {
    let number = input::count(&String::deserialize(parameter)?).map_err(Error::custom)?;
    T::try_from(number).map(Some).map_err(|_| Error::custom(format!("{number} is too large")))
}

/// Reads a parameter that is a number of seconds, or a duration with its unit.
pub(super) fn seconds<'de, D: Deserializer<'de>>(parameter: D) -> Result<Option<Duration>, D::Error> {
    let text = String::deserialize(parameter)?;
    let bare = text.parse().map(Duration::from_secs);
    bare.or_else(|_| input::duration(&text)).map(Some).map_err(Error::custom)
}

/// As [`seconds`], for a time that is stored as a `u32` of seconds.
pub(super) fn whole_seconds<'de, D: Deserializer<'de>>(parameter: D) -> Result<Option<Duration>, D::Error> {
    match seconds(parameter)? {
        Some(time) if time.subsec_nanos() != 0 || time.as_secs() > u32::MAX.into() => {
            Err(Error::custom(format!("this time counts in whole seconds, at most {}", u32::MAX)))
        }
        time => Ok(time),
    }
}

/// Reads a parameter that is a time, or a duration before `now`.
pub(super) fn past(name: &str, text: &str, now: Timestamp) -> Result<Timestamp, ApiError> {
    let ago = input::duration(text).map(|ago| now.saturating_sub(ago).unwrap_or(Timestamp::MIN));
    text.parse().or(ago).map_err(|error| {
        let why = format!(
            "{name}: this is no time such as 2026-01-02T03:04:05Z, in which a plus is %2B. As a duration: {error}"
        );
        ApiError::new(StatusCode::BAD_REQUEST, "bad_request").detail(why)
    })
}

/// What a request asked for and did not get. Each is a `Warning` header of the reply, which the command line prints.
#[derive(Default)]
pub(crate) struct Warnings(Vec<String>);

impl Warnings {
    pub(super) fn add(&mut self, text: String) {
        if self.0.len() < WARNINGS_MAX && !self.0.contains(&text) {
            self.0.push(text);
        }
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.0.iter().map(|text| cut(text, WARNING_BYTES_MAX).to_string()).collect()
    }

    /// The nearest value in the range. It adds a warning if that is not the asked one.
    pub(super) fn within<T: Copy + Ord + Display>(&mut self, name: &str, asked: T, range: RangeInclusive<T>) -> T {
        let (least, most) = range.into_inner();
        let taken = asked.clamp(least, most);
        if taken != asked {
            self.add(format!("`{name}` is from {least} to {most}, so {asked} counts as {taken}"));
        }
        taken
    }

    /// The texts of a reply's warnings.
    pub(crate) fn of(headers: &HeaderMap) -> impl Iterator<Item = Cow<'_, str>> {
        let (before, after) = WARNING_FORM;
        headers
            .get_all(WARNING)
            .iter()
            .filter_map(move |value| value.to_str().ok()?.strip_prefix(before)?.strip_suffix(after))
            .map(|text| percent_decode_str(text).decode_utf8_lossy())
    }
}

impl IntoResponseParts for Warnings {
    type Error = Infallible;

    fn into_response_parts(self, mut parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        let (before, after) = WARNING_FORM;
        for text in &self.0 {
            let encoded = |most| utf8_percent_encode(&cut(text, most), ENCODED).to_string();
            // The encoding at most triples a text.
            let fitting = Some(encoded(WARNING_BYTES_MAX)).filter(|text| text.len() <= WARNING_BYTES_MAX);
            let value = format!("{before}{}{after}", fitting.unwrap_or_else(|| encoded(WARNING_BYTES_MAX / 3)));
            parts.headers_mut().append(WARNING, HeaderValue::try_from(value).expect("it has no control character"));
        }
        Ok(parts)
    }
}
