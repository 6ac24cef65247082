//! The company document in the body of a request, and the lines of its problems in a refusal.
//!
//! Uses [`crate::control::document`]. Tests: `engine/node/tests/http/documents.rs`.

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use engine::tasks;
use nodeproto::company;
use serde::Deserialize;
use serde_json::Value;

use crate::api_error::ApiError;
use crate::control::document::{self, Finding, Format, Kind, Parsed};
use crate::http::problem;

/// The most problems of a text in one reply.
const SHOWN_MAX: usize = 100;

/// The text of a document, or of a patch.
#[derive(Clone)]
pub(super) struct Body {
    text: Bytes,
    format: Format,
    /// Whether `curl -d` may have sent it. That option joins the lines of a file.
    may_be_joined: bool,
}

impl Body {
    pub(super) fn new(headers: &HeaderMap, text: Bytes) -> Body {
        let kind = headers.get(CONTENT_TYPE).map(|kind| String::from_utf8_lossy(kind.as_bytes())).unwrap_or_default();
        let format = Format::of_body(&kind, &text);
        let is_form = kind.to_ascii_lowercase().starts_with("application/x-www-form-urlencoded");
        Body { may_be_joined: is_form && format == Format::Yaml && !text.contains(&b'\n'), text, format }
    }

    /// The document, and its summary from the header `X-Summary` or the key `_summary`.
    pub(super) async fn read(&self, headers: &HeaderMap) -> Result<(Value, String), ApiError> {
        let body = self.clone();
        let mut document = tasks::blocking(move || body.value()).await?;
        let own = document.as_object_mut().and_then(|document| document.remove("_summary"));
        let header = headers.get("x-summary").and_then(|summary| std::str::from_utf8(summary.as_bytes()).ok());
        let summary = header.or_else(|| own.as_ref().and_then(Value::as_str)).unwrap_or_default().trim().to_owned();
        Ok((document, summary))
    }

    /// Adds `line` and `column` to the problems of a refusal. It reads the text again, so that a success holds no tree.
    pub(super) async fn place<T>(self, result: Result<T, ApiError>) -> Result<T, ApiError> {
        let error = match result {
            Err(error) if error.error == "invalid_company" => error,
            other => return other,
        };
        let problems: Result<Vec<_>, _> = error.problems.iter().map(company::Problem::deserialize).collect();
        let Ok(problems) = problems else { return Err(error) };
        match tasks::blocking(move || self.parse().map(|parsed| parsed.places(&problems))).await {
            Ok(findings) => Err(error.listing(findings.iter().map(problem::of_finding))),
            Err(_) => Err(error),
        }
    }

    fn parse(&self) -> Result<Parsed, Finding> {
        document::parse(&self.text, self.format.into(), Kind::Company)
    }

    fn value(&self) -> Result<Value, ApiError> {
        let malformed = || ApiError::new(StatusCode::BAD_REQUEST, "invalid_document");
        // A comment would swallow all later lines, and with them the seats.
        if self.may_be_joined && self.text.contains(&b'#') {
            return Err(self.refusal(malformed(), &[Finding::whole("the YAML has a # and no line end".to_owned())]));
        }
        let parsed = self.parse().map_err(|finding| match finding.too_large {
            true => self.refusal(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large"), &[finding]),
            false => self.refusal(malformed(), &[finding]),
        })?;
        match parsed.findings(&[]) {
            findings if findings.is_empty() => Ok(parsed.value),
            findings if parsed.is_malformed => Err(self.refusal(malformed(), &findings)),
            findings => {
                Err(self.refusal(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid_company"), &findings))
            }
        }
    }

    fn refusal(&self, error: ApiError, findings: &[Finding]) -> ApiError {
        let shown = || findings.iter().take(SHOWN_MAX);
        let lines: Vec<String> = shown().map(Finding::to_string).collect();
        let error = error.detail(lines.join("\n")).listing(shown().map(problem::of_finding));
        match self.may_be_joined {
            true => error.hint("`curl -d` removes the line ends of a file; use `--data-binary`"),
            false => error,
        }
    }
}
