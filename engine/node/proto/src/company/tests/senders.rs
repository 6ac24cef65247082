//! An integration's `ignore` and `events`, and the fields of a seat about conversations.

use super::*;

/// A company whose seat has tools, with these further fields in its integration `i`.
fn with(mut integration: Value) -> Value {
    (integration["seat"], integration["signing_secret"]) = ("ada".into(), "${S}".into());
    json!({
        "name": "Acme",
        "providers": {"p": {"base_url": "http://127.0.0.1", "model": "m"}},
        "mcp_servers": {"s": {"command": "s"}},
        "integrations": {"i": integration},
        "roles": {"ada": {}},
    })
}

fn warnings(document: &Value) -> String {
    Company::read(document).unwrap().warnings().iter().map(Problem::to_string).collect()
}

#[test]
fn ignore_rule_matches_when_all_its_conditions_hold() {
    let body = json!({"a": "bot", "b": "bot", "c": "you and /me", "d": "/ask"});
    for (rule, is_ignored) in [
        ("/a = bot", true),
        ("/a = Bot", false),
        ("/a != bot", false),
        ("/x != bot", true),
        ("/x = null and /a != null", true),
        (r#"/x = "null""#, false),
        (r#"/c = "you and /me" and /d = /ask"#, true),
        ("/a = bot and /b = ada", false),
        ("/a same as /b", true),
        ("/x same as /y", false),
    ] {
        let document = with(json!({"ignore": ["/a = never", rule]}));
        let field = |pointer: &str| Some(body.pointer(pointer)?.as_str()?.to_owned());
        let found = Company::read(&document).unwrap().ignoring_rule("i", field);
        assert_eq!((found.as_deref(), version(&document)), (is_ignored.then_some("`ignore[1]`"), 4), "{rule}");
    }
}

#[test]
fn ignore_rule_in_another_syntax_is_refused_with_an_example() {
    for rule in ["sender.login = bot", "/a=b", "/a == b", "/a = 'b'", "/a = b c", "/a = b or /a = c", "/a = ", "/a"] {
        let found = problems(&with(json!({"ignore": [rule]})));
        assert!(matches!(&found[..], [only] if only.contains("/sender/login = ")), "{rule}: {found:?}");
    }
}

#[test]
fn event_that_no_webhook_has_is_a_warning() {
    for event in ["charge.*", "push,issues", "Pull requests"] {
        assert!(warnings(&with(json!({"events": [event]}))).starts_with("integrations.i.events[0]: "), "{event}");
    }
}

#[test]
fn seat_that_requires_a_conversation_refuses_an_integration_without_one() {
    let mut document = with(json!({}));
    document["roles"]["ada"]["require_conversation"] = true.into();
    assert_eq!(problems(&document), ["integrations.i.conversation: missing; its seat has require_conversation"]);
    document["integrations"]["i"]["conversation"] = "shared".into();
    assert!(problems(&document)[0].starts_with("integrations.i.conversation: cannot be shared"));
    document["integrations"]["i"]["conversation"] = "/ticket".into();
    assert_eq!(problems(&document), [""; 0]);
}

#[test]
fn fields_about_conversations_raise_the_version_and_show_in_the_plan() {
    let from = Company::read(&acme()).unwrap();
    for (name, value) in [
        ("concurrent_conversations", json!(32)),
        ("require_conversation", json!(true)),
        ("remember_shared_calls", json!(true)),
    ] {
        let mut document = acme();
        document["roles"]["bob"][name] = value;
        assert!(version(&document) == 4 && jsonschema::is_valid(&schema(), &document), "{name}");
        assert_eq!(plan(Some(&from), &Company::read(&document).unwrap()).agents_changed, ["bob"], "{name}");
        document["roles"]["bob"][name] = 0.into();
        assert_eq!(problems(&document).len(), 1, "{name}");
    }
}

#[test]
fn ignore_rule_or_pointer_that_probably_never_matches_is_a_warning() {
    for (rule, advice) in [
        ("/a = *[bot]", "no pattern"),
        ("/a != ^refs/tags", "no pattern"),
        ("/a = True", "true, false or null"),
        ("/a = b and /c != None", "true, false or null"),
        ("/a = .+bot$", "no pattern"),
        ("/a = ${BOT}", "not resolved"),
        ("/sender/id = /issue/user/id", "same as"),
        ("/a = x and /a = y", "all conditions"),
        ("/a = “x”", "quotation marks"),
        ("/sender//login = x", "/sender/login"),
        ("/a = b,c", "one value"),
        ("/sender.login = bot", "/sender/login"),
        ("/a same as /labels[0]", "/labels/0"),
    ] {
        let found = warnings(&with(json!({"ignore": [rule]})));
        assert!(found.starts_with("integrations.i.ignore[0]: ") && found.contains(advice), "{rule}: {found}");
    }
    assert!(warnings(&with(json!({"conversation": "/a /ticket.id"}))).starts_with("integrations.i.conversation: "));
    for rule in ["/sender/login = acme[bot]", "/a = true and /b != null", r#"/name = "Doe, Jo""#, "/ref = v1.2"] {
        assert_eq!(warnings(&with(json!({"ignore": [rule]}))), "", "{rule}");
    }
}

#[test]
fn follow_threads_needs_slack_and_raises_the_version() {
    let document = with(json!({"scheme": "slack", "follow_threads": true}));
    assert!(version(&document) == 5 && Company::read(&document).unwrap().integrations["i"].follow_threads);
    assert_eq!(
        problems(&with(json!({"follow_threads": true}))),
        ["integrations.i.follow_threads: needs the scheme slack"]
    );
}

#[test]
fn remember_calls_raises_the_version_and_overrides_shared_calls() {
    let mut document = with(json!({}));
    document["roles"]["ada"] = json!({"remember_calls": false, "remember_shared_calls": true});
    assert_eq!(version(&document), 5);
    assert!(warnings(&document).starts_with("roles.ada.remember_shared_calls: no effect"));
}
