//! What the layers around the routes add to every operation: tokens, refusals and headers.
//!
//! A route's annotation names only what its own code answers. Tests: `loadgen/tests/surface/described.rs`, and
//! `engine/node/tests/node/access/scopes.rs` for the scopes.

use axum::http::StatusCode;
use serde_json::{Value, json};

use super::{parts, reference, remove};

const JSON: &str = "application/json";

pub(super) fn complete(description: &mut Value, anonymous_read: bool) {
    description["components"]["securitySchemes"]["token"] = json!({
        "type": "http",
        "scheme": "bearer",
        "description": "A token of `api.auth.tokens`. Each operation lists the scopes that admit it.",
    });
    for (path, methods) in description["paths"].as_object_mut().into_iter().flatten() {
        for (method, operation) in methods.as_object_mut().into_iter().flatten() {
            name_scopes(operation, anonymous_read);
            operation.get_mut("parameters").into_iter().flat_map(parts).for_each(tighten);
            keep_importable(operation);
            for (status, response) in operation["responses"].as_object_mut().into_iter().flatten() {
                complete_own(status, response, path.starts_with("/webhooks/"));
            }
            for (status, about) in refusals(operation, method != "get") {
                add_refusal(&mut operation["responses"][status], status, about);
            }
        }
    }
}

/// `operate` includes the other scopes. An annotation's empty requirement holds only with `api.auth.allow_anonymous_read`.
fn name_scopes(operation: &mut Value, anonymous_read: bool) {
    let operate = json!({"token": ["operate"]});
    let mut admitted = operation["security"].as_array().cloned().unwrap_or_default();
    admitted.retain(|one| anonymous_read || one.get("token").is_some());
    if !admitted.is_empty() && !admitted.contains(&operate) {
        admitted.push(operate);
    }
    operation["security"] = admitted.into();
}

/// A parameter is absent or has a value: no text stands for null. An empty part of a path selects another route.
fn tighten(parameter: &mut Value) {
    if parameter["schema"]["type"][1] == "null" {
        parameter["schema"]["type"] = parameter["schema"]["type"][0].take();
    }
    if parameter["in"] == "path" && parameter["schema"]["type"] == "string" {
        parameter["schema"]["minLength"] = 1.into();
    }
}

/// For several types of body and no optional input, openapi-python-client 0.29 writes a module that fails at its import.
/// The node reads an absent body as an empty one, so such a body may be called optional.
fn keep_importable(operation: &mut Value) {
    let has_several = operation["requestBody"]["content"].as_object().is_some_and(|kinds| kinds.len() > 1);
    if has_several && operation["parameters"].as_array().into_iter().flatten().all(|one| one["required"] == true) {
        operation["requestBody"]["required"] = false.into();
    }
}

/// A route always sends the headers that its annotation names.
fn complete_own(status: &str, response: &mut Value, is_webhook: bool) {
    if response["description"].as_str().is_none_or(str::is_empty) {
        let reason = status.parse::<StatusCode>().ok().and_then(|status| status.canonical_reason());
        response["description"] = reason.unwrap_or(status).into();
    }
    for header in response.get_mut("headers").into_iter().flat_map(parts) {
        header["required"] = true.into();
    }
    // The body of a stream is text. OpenAPI 3.1 has only this extension for the schema of its messages.
    if let Some(stream) = response.pointer_mut("/content/text~1event-stream") {
        *stream = json!({"schema": {"type": "string"}, "x-oai-itemSchema": stream["schema"]});
    }
    if status.starts_with('2') && !is_webhook {
        let about = "What the request asked for and did not get, as `299 - \"TEXT\"`. It may repeat.";
        response["headers"]["Warning"] = json!({"description": about, "schema": {"type": "string"}});
    }
}

/// The refusals that the layers and the extractors can give for an operation.
fn refusals(operation: &Value, writes: bool) -> Vec<(&'static str, &'static str)> {
    let has_input = writes || operation.get("parameters").is_some();
    let needs_scope = operation["security"].as_array().is_some_and(|all| !all.is_empty() && !all.contains(&json!({})));
    let kinds = operation["requestBody"]["content"].as_object();
    let needs_json = kinds.is_some_and(|kinds| kinds.keys().all(|kind| kind == JSON));
    let all = [
        ("400", has_input, "The node cannot use a parameter, a header or the body."),
        ("401", true, "The token is wrong, or the operation needs one."),
        ("403", needs_scope, "The token lacks the scope."),
        ("408", true, "The request did not end in time. A change may still take effect."),
        ("413", writes, "The body or the change is too large."),
        ("415", needs_json, "The `Content-Type` is not JSON."),
        ("422", needs_json, "The body has a wrong, unknown or missing field."),
        ("500", true, "The node failed. Its log has the cause."),
        ("503", true, "The node starts, stops or is busy, or the answer is unknown. A change may still take effect."),
    ];
    all.into_iter().filter(|(_, applies, _)| *applies).map(|(status, _, about)| (status, about)).collect()
}

fn add_refusal(response: &mut Value, status: &str, about: &str) {
    let error = reference("ApiError");
    // The route's own reply with this status may lack the header.
    let is_only_source = response.is_null();
    let header =
        |about: &str, kind: &str| json!({"description": about, "required": is_only_source, "schema": {"type": kind}});
    match status {
        "401" | "403" => response["headers"]["WWW-Authenticate"] = header("The challenge of RFC 6750.", "string"),
        "503" => response["headers"]["Retry-After"] = header("The seconds before another try.", "integer"),
        _ => {}
    }
    if is_only_source {
        response["description"] = about.into();
    }
    let content = &mut response["content"][JSON];
    content["schema"] = match remove(content, "schema") {
        // `doubt::name_doubt` gives every 503 of such a route this form.
        Some(own) if own == reference("Undecided") => own,
        Some(own) if own != error => json!({"oneOf": [own, error]}),
        _ => error,
    };
}
