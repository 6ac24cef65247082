//! `/openapi.json`: the routes' own annotations, completed with what holds for all of them.
//!
//! Uses [`utoipa`], and [`nodeproto::company::schema`]. Tests: `loadgen/tests/surface/described.rs`, and `tests/openapi` with
//! tools that others wrote.

mod company;
pub(super) mod headers;
mod operations;
mod schemas;

use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{MethodRouter, get};
use serde_json::{Value, json};
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, Schema, SchemaFormat, Type};
use utoipa::openapi::{OpenApi, RefOr};
use utoipa::{PartialSchema, ToSchema};

use super::{Api, ApiError};

/// The head of the description. Its version is the package's.
#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "Crewlet node",
        description = "Configures, watches and explains a node and its fleet. A later release may add fields to a reply, and \
                       values to a field. `x-extensible-enum` lists the values that this release writes."
    ),
    components(schemas(ApiError)),
    tags(
        (name = "config", description = "The company document, its revisions and their rollout."),
        (name = "seats", description = "Messages, their outcomes, pauses and dead letters."),
        (name = "fleet", description = "Nodes, members, budgets and changes."),
        (name = "coordination", description = "Leases and budget charges for programs in any language."),
        (name = "events", description = "The event log of this node."),
        (name = "secrets", description = "The fleet's secrets, and the keys that seal them."),
        (name = "backup", description = "The steps of `crewlet backup` and `crewlet restore`."),
        (name = "webhooks", description = "Deliveries from other systems."),
        (name = "node", description = "The probes, the metrics and the page of this node."),
    )
)]
pub(super) struct Description;

/// A body that a client sends or receives as it is, such as a file.
pub(super) enum Raw {}

impl ToSchema for Raw {}

impl PartialSchema for Raw {
    fn schema() -> RefOr<Schema> {
        let binary = SchemaFormat::KnownFormat(KnownFormat::Binary);
        ObjectBuilder::new().schema_type(Type::String).format(Some(binary)).into()
    }
}

/// The route that serves the description. The first request completes it, so the node's start does not wait for that.
pub(super) fn route(annotated: OpenApi) -> MethodRouter<Api> {
    // One text without anonymous reads, and one with them.
    let described = Arc::new((annotated, [OnceLock::new(), OnceLock::new()]));
    get(async move |State(api): State<Api>| {
        let (annotated, texts) = &*described;
        let anonymous_read = api.allows_anonymous_read();
        let text = texts[usize::from(anonymous_read)]
            .get_or_init(|| Bytes::from(complete(annotated, anonymous_read).to_string()));
        ([(CONTENT_TYPE, "application/json")], text.clone())
    })
}

fn complete(annotated: &OpenApi, anonymous_read: bool) -> Value {
    let mut description = json!(annotated);
    operations::complete(&mut description, anonymous_read);
    schemas::complete(&mut description);
    company::add(&mut description["components"]["schemas"]);
    description
}

const SCHEMAS: &str = "#/components/schemas/";

fn reference(name: &str) -> Value {
    json!({"$ref": format!("{SCHEMAS}{name}")})
}

/// The values of an object, or the items of an array.
fn parts(value: &mut Value) -> Vec<&mut Value> {
    match value {
        Value::Object(fields) => fields.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    }
}

fn remove(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.remove(key)
}
