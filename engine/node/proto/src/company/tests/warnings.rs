//! Documents that are accepted and do not do what they say.

use serde_json::{Map, Value, json};

use super::super::warnings::{PLACES_MAX, STARTS_MAX};
use super::super::*;
use super::problems;

/// A document without a warning.
fn plain() -> Value {
    json!({
        "name": "Acme",
        "x-defaults": {"title": "${FREE} "},
        "budget": {"day": 100, "month": 1000},
        "providers": {"main": {"base_url": "http://[::1]:80/v1", "model": "m", "api_keys": ["${KEY}"], "headers": {"x-team": "${TEAM}"}}},
        "mcp_servers": {
            "wiki": {"command": "/opt/my tools/wiki", "args": ["-c", "echo $HOME\nexit\n", "$1"], "env": {}},
            "mail": {"command": "mail", "shared": false},
        },
        "integrations": {"shop": {"seat": "ada", "signing_secret": "${SHOP}"}},
        "roles": {"ada": {
            "x-note": 1,
            "instructions": "Greet ${customer}. It costs $USD 5.\n",
            "placement": {"labels": {"zone": "a b"}},
            "schedules": {"s": {"cron": "0 9 * * *", "message": "m"}},
            "mcp_servers": {"mail": {}},
            "body": {},
        }},
    })
}

fn warnings(document: &Value) -> Vec<String> {
    Company::read(document).unwrap().warnings().iter().map(Problem::to_string).collect()
}

fn with(object: &str, name: &str, value: Value) -> Value {
    let mut document = plain();
    document.pointer_mut(object).unwrap()[name] = value;
    document
}

/// `x-defaults: &defaults` under `roles`, and under every other map of names.
#[test]
fn template_under_a_map_of_names_is_a_warning_and_keeps_its_meaning() {
    for (object, value, becomes) in [
        ("/roles", json!({"title": "Support"}), "a seat"),
        ("/mcp_servers", json!({"command": "a"}), "an MCP server"),
        ("/integrations", json!({"seat": "ada", "signing_secret": "${A}"}), "an integration"),
        ("/roles/ada/placement/labels", json!("a"), "a label"),
        ("/roles/ada/schedules", json!({"cron": "0 9 * * *", "message": "m"}), "a schedule"),
        ("/roles/ada/body", json!({}), "a field of each request"),
    ] {
        let found = warnings(&with(object, "x-base", value));
        let want = format!("{}.x-base: an x- key is no note here: it is {becomes}", object[1..].replace('/', "."));
        assert!(matches!(&found[..], [only] if only.starts_with(&want)), "{want}: {found:?}");
        assert!(found[0].ends_with("under an x- key at the top of the document"));
    }
    let mut document = with("/providers", "x-base", json!({"base_url": "http://a", "model": "m"}));
    document["roles"]["ada"]["provider"] = "main".into();
    assert!(warnings(&document)[0].starts_with("providers.x-base: an x- key is no note here"));
    assert!(Company::adopt(&with("/roles", "x-base", json!({}))).unwrap().roles.contains_key("x-base"));
}

/// A provider named `x-ai`, and a server named `x-posts`.
#[test]
fn x_name_that_a_seat_uses_is_no_template() {
    let mut document = with("/providers", "x-ai", json!({"base_url": "https://a", "model": "m"}));
    document["mcp_servers"]["x-posts"] = json!({"command": "posts", "shared": false});
    document["roles"]["ada"]["provider"] = "x-ai".into();
    document["roles"]["ada"]["mcp_servers"]["x-posts"] = json!({});
    assert_eq!(warnings(&document), [""; 0]);
}

#[test]
fn template_that_is_refused_is_named_as_the_cause() {
    for (object, value) in [
        ("/mcp_servers", json!({"shared": true})),
        ("/mcp_servers/wiki/env", json!({"A": "a"})),
        ("/roles/ada/placement/labels", json!({"zone": "a"})),
    ] {
        let mut document = with(object, "x-base", value);
        document["name"] = json!([]);
        for problem in problems(&document) {
            assert_eq!(problem.contains("at the top of the document"), problem.contains("x-base"), "{problem}");
        }
    }
}

#[test]
fn value_that_does_not_do_what_it_says_is_one_warning() {
    assert_eq!(warnings(&plain()), [""; 0]);
    for (object, name, value, want) in [
        ("", "name", json!("${company}"), "a reference is not resolved"),
        ("", "public_url", json!("https://${HOST}"), "a reference is not resolved"),
        ("", "public_url", json!("https://a:99999/"), "the port"),
        ("/providers/main", "base_url", json!("http://localhost:11434v1"), "the port"),
        ("/providers/main", "model", json!("$MODEL"), "only ${NAME}"),
        ("/providers/main", "api_keys", json!(["Bearer ${KEY}"]), "state the key alone"),
        ("/providers/main", "api_keys", json!(["${A},${B}"]), "an item of its own"),
        ("/mcp_servers/wiki/env", "A", json!("{{ TOK }}"), "only ${NAME}"),
        ("/mcp_servers/wiki/env", "A", json!("%TOK%"), "only ${NAME}"),
        ("/mcp_servers/wiki/env", "A", json!("$(cat TOK)"), "only ${NAME}"),
        ("/mcp_servers/wiki", "args", json!(["--home=$HOME/wiki"]), "only ${NAME}"),
        ("/mcp_servers/wiki", "args", json!(["~/wiki"]), "write ${HOME}"),
        ("/mcp_servers/wiki", "command", json!("npx wiki"), "put its arguments into args"),
        ("/mcp_servers/wiki", "shared", json!(false), "no seat lists it"),
        ("/integrations/shop", "signing_secret", json!("${SHOP}\n"), "a line end"),
        ("/budget", "day", json!(1001), "a longer period"),
        ("/roles/ada", "budget", json!({"week": 9, "month": 8}), "a longer period"),
        ("/roles/ada", "budget", json!({"day": 101}), "the company's ceiling"),
        ("/roles/ada", "instructions", json!("Use ${TOK_URL}."), "a reference is not resolved"),
        ("/roles/ada/schedules/s", "message", json!("${TEXT}"), "a reference is not resolved"),
        ("/roles/ada/placement/labels", "zone", json!("${zone}"), "a reference is not resolved"),
        ("/roles/ada/placement/labels", "zone", json!("$ZONE"), "a reference is not resolved"),
        ("/roles/ada/placement/labels", "zone", json!("a "), "a space"),
        ("/roles/ada", "tools", json!(["mail/*"]), "names one tool"),
        ("/roles/ada", "tools", json!(["mail/read, mail/send"]), "names one tool"),
        ("/roles/ada", "tools", json!([]), "name nothing of this server"),
    ] {
        let found = warnings(&with(object, name, value));
        assert!(matches!(&found[..], [only] if only.contains(want) && !only.contains("TOK")), "{want}: {found:?}");
    }
}

#[test]
fn letter_case_and_spaces_are_refused_with_their_cause() {
    for (object, name, value, want) in [
        ("", "time_zone", "europe/berlin", "spells it Europe/Berlin"),
        ("", "time_zone", "Europe/Berlin ", "without a space"),
        ("", "public_url", "HTTPS://example.com", "in lower case"),
        ("/providers/main", "base_url", "https://example.com/v1 ", "without spaces"),
        ("/integrations/shop", "scheme", "GitHub", "one of github,"),
    ] {
        let found = problems(&with(object, name, value.into()));
        assert!(matches!(&found[..], [only] if only.contains(want)), "{want}: {found:?}");
    }
}

/// 25,000 seats without a provider.
#[test]
fn many_equal_warnings_are_grouped() {
    let roles: Map<_, _> = (0..25_000).map(|seat| (format!("s{seat}"), json!({}))).collect();
    let found = warnings(&json!({"name": "${A}", "roles": roles}));
    assert_eq!(found.len(), PLACES_MAX + 1);
    assert!(found[PLACES_MAX - 1].ends_with("deliveries (and at 24990 more places)"), "{found:?}");
    assert!(found[PLACES_MAX].starts_with("name: "), "another kind is not pushed out");
}

#[test]
fn starts_of_as_many_schedules_as_pass_without_a_warning_fit_into_a_record() {
    let digests: Vec<String> = (0..STARTS_MAX).map(|schedule| format!("{schedule:016x}")).collect();
    let at = "2200-01-01T00:00:00Z".parse().unwrap();
    assert!(crate::record::schedules::ScheduleStarts::after(None, at, &digests).encode().len() < 1_040_000);
}
