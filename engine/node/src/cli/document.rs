//! The company document that a command was given: read once, sent as JSON, and quoted by line when a node refuses it.
//!
//! A node of any release gets the value that this build read. Uses [`crate::cli::checks`]. Tests: `engine/node/tests/http/documents.rs`.

use std::io;
use std::path::Path;

use coordproto::input::bytes;
use nodeproto::company::Problem;
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{Client, CommandResult, Request, usage};
use super::exit::Exit;
use super::output::{Answer, tell};
use crate::api_error::ApiError;
use crate::cli::checks;
use crate::control::document::{Finding, Parsed, TEXT_BYTES_MAX};

/// The most problems that a refusal prints. `crewlet check` prints all.
const SHOWN_MAX: usize = 100;

/// A document whose text is sound.
pub(super) struct Document {
    name: String,
    parsed: Parsed,
}

/// `None` for `-`, which is standard input.
pub(super) fn named(file: &Path) -> Option<&Path> {
    (file != Path::new("-")).then_some(file)
}

/// What a message calls a file.
pub(super) fn name(file: &Path) -> String {
    named(file).map_or_else(|| "<stdin>".to_owned(), |file| super::output::cell(&file.to_string_lossy()))
}

/// The bytes of a file or of standard input, up to the limit of a document.
pub(super) fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    named(file).map_or_else(|| engine::input::stdin(TEXT_BYTES_MAX), |file| engine::input::read(file, TEXT_BYTES_MAX))
}

impl Document {
    /// Reads a file; `-` is standard input. The rules of a sound text are left to the node, which may know newer fields.
    pub(super) fn read(file: &Path) -> CommandResult<Document> {
        let name = name(file);
        let text = read_bytes(file).map_err(|error| usage(&format!("{name}: {error}")))?;
        let parsed = checks::read_company(&text, named(file)).map_err(|finding| refuse(&name, &[finding]))?;
        if !parsed.findings(&[]).is_empty() {
            return Err(refuse(&name, &checks::company(&parsed).problems));
        }
        parsed.warnings(&[]).iter().take(SHOWN_MAX).for_each(|warning| tell!("{}", warning.in_file(&name, true)));
        Ok(Document { name, parsed })
    }

    pub(super) fn value(&self) -> &Value {
        &self.parsed.value
    }

    /// The document as JSON.
    pub(super) fn json(&self) -> CommandResult<Vec<u8>> {
        let json = self.value().to_string().into_bytes();
        if json.len() > TEXT_BYTES_MAX {
            let [size, limit] = [json.len(), TEXT_BYTES_MAX].map(|size| bytes(size as u64));
            return Err(usage(&format!("{}: as JSON, the document has {size}, and the limit is {limit}", self.name)));
        }
        Ok(json)
    }

    /// Sends the document to a node.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        client: &Client,
        (method, path): (Method, &str),
        query: &[(&str, String)],
        mut headers: HeaderMap,
    ) -> CommandResult<Answer<T>> {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let explain = |error: &ApiError| {
            let problems: Result<Vec<_>, _> = error.problems.iter().map(Problem::deserialize).collect();
            problems.ok().filter(|problems| !problems.is_empty()).map(|problems| self.refuse(&problems))
        };
        client.ask_explained(method, path, Request { query, headers, body: self.json()? }, explain).await
    }

    /// Prints each problem with its line and column.
    pub(super) fn refuse(&self, problems: &[Problem]) -> Exit {
        refuse(&self.name, &self.parsed.findings(problems))
    }
}

fn refuse(name: &str, findings: &[Finding]) -> Exit {
    lines(name, findings).iter().for_each(|line| tell!("{line}"));
    Exit::Usage
}

/// The lines of a refusal.
pub(super) fn lines(name: &str, findings: &[Finding]) -> Vec<String> {
    let more = "crewlet: the document has more problems. `crewlet check` lists them";
    let shown = findings.iter().take(SHOWN_MAX).map(|finding| finding.in_file(name, false));
    shown.chain((findings.len() > SHOWN_MAX).then(|| more.to_owned())).collect()
}
