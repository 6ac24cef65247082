//! The request headers that several routes read, as parameters for their annotations.
//!
//! Tests: `loadgen/tests/surface/described.rs`.

use utoipa::openapi::Required;
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
use utoipa::{IntoParams, PartialSchema};

fn optional(headers: &[(&str, &str)]) -> Vec<Parameter> {
    let parameter = |(name, about): &(&str, &str)| {
        let named = ParameterBuilder::new().name(*name).parameter_in(ParameterIn::Header).required(Required::False);
        named.description(Some(*about)).schema(Some(String::schema())).build()
    };
    headers.iter().map(parameter).collect()
}

/// The summary of a change.
pub(in crate::http) enum Summary {}

impl IntoParams for Summary {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        optional(&[("X-Summary", "What the change is for. Only a dry run, or a body with `_summary`, may lack it.")])
    }
}

/// The condition of a change.
pub(in crate::http) enum Precondition {}

impl IntoParams for Precondition {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        optional(&[
            ("If-Match", "An `ETag`, with its quotes. The change needs that revision to be active."),
            ("If-None-Match", "`*`: the change needs a fleet without a company."),
        ])
    }
}

/// What the senders of webhooks add. The integration's `scheme` decides which ones the node reads.
pub(in crate::http) enum Senders {}

impl IntoParams for Senders {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        optional(&[
            ("Content-Encoding", "`gzip` or `identity`."),
            ("X-Hub-Signature-256", "`github`: the signature."),
            ("X-Signature", "`github`: another name for the signature."),
            ("X-GitHub-Delivery", "`github`: the delivery's id. A seat gets each id once."),
            ("X-Delivery-Id", "`github`: another name for the id."),
            ("X-GitHub-Event", "`github`: the kind of event."),
            ("X-Hub-Signature", "`jira`: the signature."),
            ("X-Atlassian-Webhook-Identifier", "`jira`: the delivery's id."),
            ("X-Gitlab-Token", "`gitlab`: the secret token."),
            ("Idempotency-Key", "`gitlab`: the delivery's id, without `Webhook-Id`."),
            ("X-Gitlab-Event", "`gitlab`: the kind of event."),
            ("X-Shopify-Hmac-Sha256", "`shopify`: the signature."),
            ("X-Shopify-Webhook-Id", "`shopify`: the delivery's id."),
            ("X-Shopify-Topic", "`shopify`: the kind of event."),
            ("Stripe-Signature", "`stripe`: the time and the signatures."),
            ("X-Slack-Signature", "`slack`: the signature."),
            ("X-Slack-Request-Timestamp", "`slack`: the signed time."),
            ("Webhook-Signature", "`standard_webhooks` and `gitlab`: the signatures."),
            ("Webhook-Timestamp", "`standard_webhooks` and `gitlab`: the signed time."),
            ("Webhook-Id", "`standard_webhooks` and `gitlab`: the delivery's id."),
        ])
    }
}
