//! Each sender's request, read and verified at a fixed time. The signatures come from the senders' pages and libraries.

mod any_request;

use std::collections::BTreeMap;
use std::sync::Arc;

use coordproto::record::keyed::KeyedRecord;
use crewlet_state::applied::values::Values;
use hyper::header::{HeaderName, HeaderValue};
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::record::delivery::Hook;
use serde_json::{Value, json};

use super::*;

/// When the samples were signed.
const SIGNED_AT: i64 = 1_700_000_000;

const STANDARD_SECRET: &str = "whsec_YSBrZXkgZm9yIHRoZSB0ZXN0cyBvbmx5";

/// Signed by the Python package `standardwebhooks` 1.4.2.
const STANDARD_HEADERS: [(&str, &str); 3] = [
    ("webhook-signature", "v1,5eN4I+BcEZm3oe6kOJgbjiacRaU5LQvnpLWJgC8ICVM="),
    ("webhook-id", "msg_1"),
    ("webhook-timestamp", "1700000000"),
];

#[derive(Clone, Debug)]
struct Sample {
    scheme: Scheme,
    secret: &'static str,
    /// The first one proves who sent it.
    headers: Vec<(&'static str, String)>,
    body: &'static str,
    /// The sender's id, and the event's name.
    names: [&'static str; 2],
}

fn samples() -> [Sample; 8] {
    let sample = |scheme, secret, headers: &[(&'static str, &str)], body, names| {
        let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        Sample { scheme, secret, headers, body, names }
    };
    // The examples of GitHub's and Atlassian's documentation of webhooks.
    let published = "It's a Secret to Everybody";
    let github = [
        ("x-hub-signature-256", "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"),
        ("x-github-delivery", "g1"),
        ("x-github-event", "push"),
    ];
    let jira = [
        ("x-hub-signature", "sha256=a4771c39fbe90f317c7824e83ddef3caae9cb3d976c214ace1f2937e133263c9"),
        ("x-atlassian-webhook-identifier", "j1"),
    ];
    let gitlab = [("x-gitlab-token", "a plain token"), ("idempotency-key", "l1"), ("x-gitlab-event", "Push Hook")];
    // Signed by `openssl dgst`.
    let shopify = [
        ("x-shopify-hmac-sha256", "GyCFzslaaBD4OoCiEL6SZdkz+5UVJ+CvcFppcHzvLpA="),
        ("x-shopify-webhook-id", "s1"),
        ("x-shopify-topic", "orders/create"),
    ];
    // Signed by the Python package `stripe` 17.2.0.
    let stripe =
        [("stripe-signature", "t=1700000000,v1=7eb9eed33fbeb418991252932b3d97343004e605b6375eac64fe5aa9abca3f20")];
    // Signed by the Python package `slack_sdk` 3.53.0.
    let slack = [
        ("x-slack-signature", "v0=46d3b9c3f983586ed9e81676fef5d56f44e072bbbd58611087261f2b7e748873"),
        ("x-slack-request-timestamp", "1700000000"),
    ];
    let (paid, failed) = (r#"{"type":"invoice.paid"}"#, r#"{"id":"evt_1","type":"charge.failed"}"#);
    let mention = r#"{"type":"event_callback","event_id":"Ev1","event":{"type":"app_mention"}}"#;
    [
        sample(Scheme::Github, published, &github, "Hello, World!", ["g1", "push"]),
        sample(Scheme::Jira, published, &jira, "Hello World!", ["j1", ""]),
        sample(Scheme::Shopify, "shopify", &shopify, r#"{"id":1}"#, ["s1", "orders/create"]),
        sample(Scheme::Gitlab, "a plain token", &gitlab, "{}", ["l1", "Push Hook"]),
        sample(Scheme::Gitlab, STANDARD_SECRET, &STANDARD_HEADERS, paid, ["msg_1", ""]),
        sample(Scheme::Stripe, "whsec_stripe", &stripe, failed, ["evt_1", "charge.failed"]),
        sample(Scheme::Slack, "slack", &slack, mention, ["Ev1", "app_mention"]),
        sample(Scheme::StandardWebhooks, STANDARD_SECRET, &STANDARD_HEADERS, paid, ["msg_1", "invoice.paid"]),
    ]
}

fn time(seconds_late: i64) -> Timestamp {
    Timestamp::from_second(SIGNED_AT + seconds_late).unwrap()
}

impl Sample {
    fn read(&self, seconds_late: i64) -> Result<Hook, IntakeRefusal> {
        let header = |(name, value): &(&'static str, String)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        let headers: HeaderMap = self.headers.iter().map(header).collect();
        let body = WebhookBody::read(self.body.as_bytes())?;
        Ok(senders::read(self.scheme, "shop", &headers, &body, time(seconds_late))?.hook.named(1))
    }

    fn verify(&self, secret: &str) -> Result<(), String> {
        verify(&self.read(0).unwrap(), json!({"signing_secret": secret}))
    }
}

/// Verifies a record with an integration's secrets.
fn verify(hook: &Hook, mut integration: Value) -> Result<(), String> {
    integration["seat"] = json!("ada");
    let document = json!({"name": "acme", "integrations": {"shop": integration}, "roles": {"ada": {}}});
    let applied = Applied {
        epoch: 1,
        revision: "cfg-1".to_owned(),
        activated_at: Timestamp::UNIX_EPOCH,
        company: Company::adopt(&document).unwrap(),
        values: Values::new(BTreeMap::new(), Arc::new(|_| None)),
    };
    proof::recipient(&applied, hook, &WebhookBody::read(hook.body.as_bytes()).unwrap()).map(drop)
}

fn wrong() -> Result<(), String> {
    Err("its signature is wrong".to_owned())
}

#[test]
fn each_sender_is_verified_with_its_id_and_its_event() {
    for sample in samples() {
        let mut hook = sample.read(0).unwrap();
        let names = [&hook.sender_id, &hook.event].map(|name| name.as_deref().unwrap_or(""));
        assert_eq!(names, sample.names);
        assert_eq!((sample.verify(sample.secret), sample.verify("b3RoZXI=")), (Ok(()), wrong()), "{sample:?}");
        hook.body.push(' ');
        assert_eq!(verify(&hook, json!({"signing_secret": sample.secret})), wrong(), "{sample:?}");
    }
    let [_, jira, ..] = samples();
    let created = Sample { body: r#"{"webhookEvent":"jira:issue_created"}"#, ..jira };
    assert_eq!(created.read(0).unwrap().event.as_deref(), Some("jira:issue_created"));
}

#[test]
fn previous_secret_of_each_sender_counts_until_its_end() {
    for sample in samples() {
        let rotated = |current: &str, ends_in| {
            let previous = json!({"secret": sample.secret, "until": time(ends_in)});
            verify(&sample.read(0).unwrap(), json!({"signing_secret": current, "previous_signing_secret": previous}))
        };
        let found = [rotated("bmV3", 1), rotated("${UNSET}", 1), rotated("bmV3", 0)];
        assert_eq!(found, [Ok(()), Ok(()), wrong()], "{sample:?}");
    }
}

#[test]
fn request_without_its_signature_is_refused_by_the_name_of_the_header() {
    for mut sample in samples() {
        let (name, _) = sample.headers.remove(0);
        assert!(matches!(sample.read(0), Err(IntakeRefusal::Signature(why)) if why.contains(name)), "{sample:?}");
    }
}

#[test]
fn signed_time_is_judged_against_intake_and_cannot_be_changed() {
    for mut sample in samples().into_iter().skip(4) {
        for seconds_late in [-300, 300] {
            assert_eq!(verify(&sample.read(seconds_late).unwrap(), json!({"signing_secret": sample.secret})), Ok(()));
        }
        for seconds_late in [-301, 301] {
            let refused = sample.read(seconds_late);
            assert!(matches!(refused, Err(IntakeRefusal::Signature(why)) if why.contains("by 301 s")), "{sample:?}");
        }
        sample.headers.iter_mut().for_each(|(_, value)| *value = value.replace("1700000000", "1700000001"));
        assert_eq!(sample.verify(sample.secret), wrong(), "{sample:?}");
        sample.headers.iter_mut().for_each(|(_, value)| *value = value.replace("1700000001", "soon"));
        assert!(matches!(sample.read(0), Err(IntakeRefusal::Signature(why)) if why.contains("no time")), "{sample:?}");
    }
}

#[test]
fn one_right_signature_among_several_is_enough() {
    let [.., mut stripe, _, mut standard] = samples();
    let (hex, base64) = ("0".repeat(64), format!("{}=", "A".repeat(43)));
    stripe.headers[0].1 = format!("v1={hex},{},v0={hex}", stripe.headers[0].1);
    standard.headers[0].1 = format!("v1a,{base64} v1,{base64} {} v1,?", standard.headers[0].1);
    assert_eq!((stripe.verify(stripe.secret), standard.verify(standard.secret)), (Ok(()), Ok(())));
    // Stripe's `v0` is for tests only.
    stripe.headers[0].1 = stripe.headers[0].1.replace("v1=", "v0=");
    assert!(matches!(stripe.read(0), Err(IntakeRefusal::Signature(_))));
}

#[test]
fn standard_secret_that_is_no_key_is_named() {
    let [.., standard] = samples();
    for secret in ["not base64!", "whsec_"] {
        assert!(standard.verify(secret).is_err_and(|why| why.contains("base64")), "{secret}");
    }
}

#[test]
fn gitlab_token_is_not_stored_and_its_proof_fits_one_webhook() {
    let [_, _, _, mut gitlab, ..] = samples();
    let (first, second) = (gitlab.read(0).unwrap(), gitlab.read(1).unwrap());
    assert!(!String::from_utf8_lossy(&first.encode()).contains(gitlab.secret));
    assert_ne!(first.token_proof, second.token_proof);
    let mut moved = second;
    moved.token_proof.clone_from(&first.token_proof);
    assert_eq!(verify(&moved, json!({"signing_secret": gitlab.secret})), wrong());
    gitlab.headers[0].1 = first.token_proof.unwrap();
    assert_eq!(gitlab.verify(gitlab.secret), wrong());
}

#[test]
fn gitlab_with_token_and_signature_is_verified_by_either() {
    let [_, _, _, _, mut both, ..] = samples();
    both.headers.push(("x-gitlab-token", "a plain token".to_owned()));
    let found = ["a plain token", STANDARD_SECRET, "another token!"].map(|secret| both.verify(secret));
    assert_eq!(found, [Ok(()), Ok(()), wrong()]);
    // Any token would otherwise make an old signature good again.
    assert_eq!(verify(&both.read(301).unwrap(), json!({"signing_secret": STANDARD_SECRET})), wrong());
}

#[test]
fn event_name_that_is_not_plain_is_left_out() {
    let [mut github, ..] = samples();
    for name in ["push\"; do this".to_owned(), "x".repeat(101)] {
        github.headers[2].1 = name;
        assert_eq!(github.read(0).unwrap().event, None);
    }
}
