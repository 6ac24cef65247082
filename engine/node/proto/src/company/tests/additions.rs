//! The fields of version 2: additions to requests, servers over HTTP, and schemes of senders.

use serde_json::{Value, json};

use super::super::*;
use super::{SECRET, acme, problems};

/// Each field of version 2: its object, its name, and a value.
fn additions() -> Vec<(&'static str, &'static str, Value)> {
    vec![
        ("/providers/fast", "body", json!({"temperature": 0.2, "reasoning": {"effort": "low"}})),
        ("/providers/fast", "headers", json!({"X-Team": SECRET})),
        ("/providers/fast", "api_key_header", json!("api-key")),
        ("/roles/ada", "body", json!({"temperature": null})),
        ("/roles/ada", "headers", json!({"X-User": "${ADA_USER}", "X-Pin": SECRET})),
        ("/roles/ada", "tools", json!(["wiki", "mail/send"])),
        ("/roles/ada", "asks", json!(["bob"])),
        ("/roles/ada", "rate", json!({"second": 5})),
        ("/mcp_servers/wiki", "timeout_seconds", json!(86_400)),
        ("/mcp_servers", "crm", json!({"url": "https://crm.example.com", "headers": {"X-A": SECRET}, "shared": false})),
        ("/integrations/shop", "scheme", json!("standard_webhooks")),
    ]
}

fn with_all() -> Value {
    let mut value = acme();
    for (object, name, addition) in additions() {
        value.pointer_mut(object).unwrap()[name] = addition;
    }
    value["roles"]["ada"]["mcp_servers"]["crm"] = json!({"headers": {"X-B": SECRET}});
    value
}

#[test]
fn each_addition_raises_the_version() {
    assert_eq!((version(&acme()), version(&with_all())), (1, 2));
    for (object, name, addition) in additions() {
        let mut value = acme();
        value.pointer_mut(object).unwrap()[name] = addition;
        assert_eq!((problems(&value), version(&value)), (vec![], 2), "{object}/{name}");
    }
}

#[test]
fn additions_are_read_and_have_defaults() {
    let company = Company::read(&with_all()).unwrap();
    let (fast, ada) = (&company.providers["fast"], &company.roles["ada"]);
    assert_eq!((&fast.body["temperature"], fast.api_key_header.as_deref()), (&json!(0.2), Some("api-key")));
    assert_eq!((&ada.body["temperature"], ada.headers.len()), (&Value::Null, 2));
    assert_eq!(ada.tools.as_deref().unwrap(), ["wiki", "mail/send"]);
    let bob = &company.roles["bob"];
    assert!(bob.body.is_empty() && bob.headers.is_empty() && bob.asks.is_empty());
    assert_eq!((&bob.tools, bob.concurrent_conversations, bob.remember_calls), (&None, None, None));
    assert!(!bob.require_conversation && !bob.remember_shared_calls);
    assert_eq!(company.references()["ADA_USER"], ["roles.ada.headers.X-User"]);
    assert_eq!(company.mcp_servers["crm"].url.as_ref().unwrap().verbatim(), "https://crm.example.com");
    assert_eq!(["wiki", "crm"].map(|name| company.mcp_servers[name].timeout_seconds), [86_400, 120]);
    assert_eq!(company.integrations["shop"].scheme, Scheme::StandardWebhooks);
    assert_eq!(Company::read(&acme()).unwrap().integrations["shop"].scheme, Scheme::Github);
    assert!(!format!("{company:?}").contains(SECRET));
}

#[test]
fn asks_name_other_seats_once() {
    let found = |asks: Value| {
        let mut value = acme();
        value["roles"]["ada"]["asks"] = asks;
        problems(&value).iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let want = [
        "roles.ada.asks[1]: a seat cannot ask itself",
        "roles.ada.asks[2]: listed twice",
        "roles.ada.asks[3]: no seat in roles has this name; did you mean bob?",
    ];
    assert_eq!(found(json!(["bob", "ada", "bob", "bobb"])), want);
    let broken = found(json!([7, "ada"]));
    assert!(broken.len() == 1 && broken[0].starts_with("roles.ada.asks[0]"), "{broken:?}");
}

#[test]
fn rate_counts_by_the_second_and_refuses_other_windows() {
    let with = |rate: Value| {
        let mut value = acme();
        value["roles"]["ada"]["rate"] = rate;
        value
    };
    let company = Company::adopt(&with(json!({"second": 1e4, "x-note": "a note"}))).unwrap();
    assert_eq!(["ada", "bob"].map(|seat| company.roles[seat].wakes_per_second), [Some(10_000), None]);
    for (rate, want) in [
        (json!({"second": 0}), "roles.ada.rate.second: a whole number from 1 to 10000"),
        (json!({"second": 10_001}), "roles.ada.rate.second: a whole number from 1 to 10000"),
        (json!({"second": 1, "minute": 5}), "roles.ada.rate.minute: unknown key; known are second"),
        (json!({}), "roles.ada.rate.second: missing"),
        (json!(5), "roles.ada.rate: an object"),
    ] {
        assert_eq!(problems(&with(rate)).iter().map(ToString::to_string).collect::<Vec<_>>(), [want]);
    }
}

#[test]
fn headers_are_masked_and_a_body_is_shown() {
    let mut shown = with_all();
    redact(&mut shown);
    assert!(!shown.to_string().contains(SECRET), "{shown}");
    assert_eq!(shown["providers"]["fast"]["body"], with_all()["providers"]["fast"]["body"]);
    assert_eq!(shown["integrations"]["shop"]["scheme"], "standard_webhooks");
    restore(&mut shown, Some(&with_all())).unwrap();
    assert_eq!(shown, with_all());
}

#[test]
fn addition_that_cannot_work_is_one_problem() {
    for (object, name, wrong, want) in [
        ("/providers/fast/body", "stream", json!(true), "providers.fast.body.stream: the node"),
        ("/roles/ada/body", "messages", json!(null), "roles.ada.body.messages: the node"),
        ("/roles/ada", "body", json!([]), "roles.ada.body: an object"),
        ("/providers/fast/headers", "Content-Length", json!("1"), "providers.fast.headers.Content-Length: the node"),
        ("/providers/fast/headers", "x-team", json!("a"), "providers.fast.headers.x-team: stated twice"),
        ("/roles/ada/headers", "API-Key", json!("a"), "roles.ada.headers.API-Key: the provider's api_keys"),
        ("/providers/fast", "api_key_header", json!("Host"), "providers.fast.api_key_header: the node"),
        ("/providers/smart", "api_key_header", json!("a"), "providers.smart.api_key_header: needs api_keys"),
        ("/roles/ada", "tools", json!(["wikki/a"]), "roles.ada.tools[0]: no server in mcp_servers has this name; did"),
        ("/roles/ada", "tools", json!(["wiki/"]), "roles.ada.tools[0]: SERVER or SERVER/TOOL"),
        ("/roles/bob", "tools", json!(["mail"]), "roles.bob.tools[0]: this server is not shared"),
        ("/mcp_servers", "a", json!({}), "mcp_servers.a.command: missing; state command or url"),
        ("/mcp_servers/crm", "url", json!("crm"), "mcp_servers.crm.url: a URL"),
        ("/mcp_servers/wiki", "url", json!("http://a"), "mcp_servers.wiki.url: state command or url, not both"),
        ("/mcp_servers/crm", "args", json!(["a"]), "mcp_servers.crm.args: only for a server with command"),
        ("/mcp_servers/crm", "env", json!({"A": "a"}), "mcp_servers.crm.env: only for a server with command"),
        ("/mcp_servers/crm/headers", "Accept", json!("a"), "mcp_servers.crm.headers.Accept: the node"),
        ("/mcp_servers/wiki", "headers", json!({"A": "a"}), "mcp_servers.wiki.headers: only for a server with url"),
        ("/roles/ada/mcp_servers/crm", "env", json!({"A": "a"}), "roles.ada.mcp_servers.crm.env: only for"),
        ("/roles/ada/mcp_servers/mail", "headers", json!({"A": "a"}), "roles.ada.mcp_servers.mail.headers: only for"),
        ("/integrations/shop", "scheme", json!("svix"), "integrations.shop.scheme: one of github, jira"),
    ] {
        let mut value = with_all();
        value.pointer_mut(object).unwrap()[name] = wrong;
        let found = problems(&value);
        assert!(matches!(&found[..], [only] if only.starts_with(want)), "{want}: {found:?}");
    }
}

#[test]
fn reference_in_a_body_is_a_warning() {
    let mut value = with_all();
    value["roles"]["ada"]["body"] = json!({"metadata": {"key": "${KEY}"}});
    let company = Company::read(&value).unwrap();
    assert!(company.warnings().iter().any(|warning| warning.path == "roles.ada.body"));
    assert!(!company.references().contains_key("KEY"));
}

#[test]
fn changed_addition_shows_in_the_plan() {
    let from = Company::read(&with_all()).unwrap();
    let changed = |pointer: &str, new: Value| {
        let mut to = with_all();
        *to.pointer_mut(pointer).unwrap() = new;
        plan(Some(&from), &Company::read(&to).unwrap())
    };
    for (pointer, new) in [
        ("/roles/ada/tools", json!([])),
        ("/roles/ada/body", json!({})),
        ("/roles/ada/headers/X-Pin", json!("other")),
        ("/providers/fast/body/temperature", json!(1)),
        ("/providers/fast/headers", json!({})),
    ] {
        assert_eq!(changed(pointer, new).agents_changed, ["ada"], "{pointer}");
    }
    assert_eq!(changed("/mcp_servers/crm/url", json!("http://b")).own_children_outdated, ["ada"]);
    assert!(changed("/mcp_servers/wiki/timeout_seconds", json!(5)).is_empty());
    let fewer = changed("/roles/ada/mcp_servers", json!({"mail": with_all()["roles"]["ada"]["mcp_servers"]["mail"]}));
    assert_eq!((fewer.agents_changed, fewer.own_children_outdated), (vec!["ada".to_owned()], vec![]));
}
