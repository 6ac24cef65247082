//! Credentials outside the fields that are meant for them, and variables in the place of credentials.

use serde_json::{Value, json};

use crate::company::{Company, Preview, redact, restore};

/// The document as an answer shows it. The masks must give the document back.
fn shown(document: &Value) -> Value {
    let mut shown = document.clone();
    redact(&mut shown);
    let mut back = shown.clone();
    restore(&mut back, Some(document)).unwrap();
    assert_eq!(&back, document);
    shown
}

fn shown_server(server: &Value) -> Value {
    shown(&json!({"name": "acme", "mcp_servers": {"db": server}}))["mcp_servers"]["db"].take()
}

#[test]
fn argument_that_can_be_a_credential_is_masked() {
    for argument in [
        "postgres://app:PASSWORD@db/x",
        "postgres://app:pass/word@db/x",
        "redis://:hunter@db",
        "https://ghp-token@git.example/acme",
        "postgres://db/x?password=hunter",
        "jdbc:sqlserver://db;password=hunter",
        "--url=postgres://app:hunter@db/x",
        "--password=hunter",
        "-phunter",
        "hunter",
        "API_KEY=hunter",
        "Authorization: Bearer hunter",
        "{\"key\": \"hunter\"}",
        "/9j4AAQSkZJRgABAQ",
        "${USER}:hunter",
    ] {
        let server = shown_server(&json!({"command": "db", "args": ["--token", argument]}));
        assert_eq!(server["args"], json!(["--token", "<redacted 2>"]), "{argument}");
    }
}

#[test]
fn flags_paths_packages_and_references_stay_visible() {
    let args = [
        "-y",
        "@modelcontextprotocol/server-postgres",
        "--read-only",
        "--key=${KEY}",
        "${KEY}",
        "${HOME}/notes",
        "/Users/ann/notes",
        "--root=./data",
        "server.py",
        "postgres://app:${PASSWORD}@db:5432/shop",
    ];
    let server = json!({"command": "/usr/bin/python3", "args": args});
    assert_eq!(shown_server(&server), server);
}

#[test]
fn url_with_a_credential_is_masked_for_servers_and_providers() {
    for (url, is_masked) in [
        ("https://mcp.example/mcp?api_key=hunter", true),
        ("https://mcp.example/mcp?key=${KEY}&hunter", true),
        ("https://mcp.example/mcp#hunter", true),
        ("https://mcp.example/s/NjQ3YWJjZGVmZ2g/mcp", true),
        ("https://mcp.example/123e4567-e89b-12d3-a456-426614174000/mcp", true),
        ("${BASE}/mcp?api_key=hunter", true),
        ("https://mcp.example/mcp?api_key=${KEY}", false),
        ("https://llm.example/v1beta/openai/", false),
        ("http://127.0.0.1:8081/v1", false),
        ("${BASE}", false),
    ] {
        let document = json!({"mcp_servers": {"a": {"url": url}}, "providers": {"a": {"base_url": url}}});
        let want = if is_masked { "<redacted>" } else { url };
        let want = json!({"mcp_servers": {"a": {"url": want}}, "providers": {"a": {"base_url": want}}});
        assert_eq!(shown(&document), want);
    }
}

/// An operator edits the shown document, and applies it twice. Its numbers are then those of the revision before.
#[test]
fn mask_that_has_moved_takes_its_secret_once_and_is_then_refused() {
    let document = |args: &str| json!({"mcp_servers": {"db": {"args": Vec::from_iter(args.split(','))}}});
    for (edited, meant) in [
        ("-v,--token,<redacted 2>,--user,<redacted 4>", "-v,--token,a,--user,b"),
        ("--host,db,--token,<redacted 2>,--user,<redacted 4>", "--host,db,--token,a,--user,b"),
        ("--user,<redacted 4>,--token,<redacted 2>", "--user,b,--token,a"),
        ("--user,<redacted 4>", "--user,b"),
    ] {
        let mut applied = document(edited);
        restore(&mut applied, Some(&document("--token,a,--user,b"))).unwrap();
        assert_eq!(applied, document(meant));
        assert!(restore(&mut document(edited), Some(&applied)).is_err(), "{edited}");
    }
    let edited_again = "-v,--token,<redacted 2>,--user,<redacted 4>,-q";
    assert!(restore(&mut document(edited_again), Some(&document("-v,--token,a,--user,b"))).is_err());
    let mut appended = document("--token,<redacted 2>,-q");
    restore(&mut appended, Some(&document("--token,a,-q"))).unwrap();
    assert_eq!(appended, document("--token,a,-q"));
}

#[test]
fn plan_shows_neither_the_old_nor_the_new_credential_of_a_url() {
    let document = |query: &str| {
        let provider = json!({"base_url": format!("https://llm.example/v1{query}"), "model": "m"});
        json!({"name": "acme", "providers": {"llm": provider}})
    };
    for (before, after) in [("?key=hunter", ""), ("", "?key=hunter")] {
        let after = document(after);
        let preview = Preview::after(&document(before), &after, &Company::read(&after).unwrap()).unwrap();
        let fields = json!(preview.fields).to_string();
        assert!(fields.contains("llm.example") && !fields.contains("hunter"), "{fields}");
    }
}

#[test]
fn command_with_arguments_is_masked() {
    assert_eq!(shown_server(&json!({"command": "db --password hunter"})), json!({"command": "<redacted>"}));
}

#[test]
fn body_is_shown_without_the_texts_that_it_names_as_credentials() {
    let body = |secret: &str| {
        let source = json!({"index": "shop", "authentication": {"value": secret}});
        json!({"max_tokens": 9, "user": "<redacted>", "API_KEY": secret, "data_sources": [source]})
    };
    let document = |secret| json!({"providers": {"a": {"body": body(secret)}}});
    assert_eq!(shown(&document("hunter")), document("<redacted>"));
}

#[test]
fn credential_that_is_a_variable_of_a_shell_is_refused_only_in_a_new_document() {
    for written in ["$HOOK_SECRET", "Bearer $TOKEN", "%HOOK_SECRET%", "{{ HOOK_SECRET }}", "$(cat secret)"] {
        let document = json!({
            "name": "acme",
            "roles": {"ada": {}},
            "providers": {"llm": {"base_url": "https://llm.example", "model": "m", "api_keys": [written]}},
            "mcp_servers": {"wiki": {"command": "wiki", "env": {"FORMAT": written}}},
            "integrations": {"shop": {"seat": "ada", "signing_secret": written}},
        });
        let problems = Company::read(&document).unwrap_err();
        let paths = Vec::from_iter(problems.all().iter().map(|problem| problem.path.as_str()));
        assert_eq!(paths, ["integrations.shop.signing_secret", "providers.llm.api_keys[0]"], "{written}");
        Company::adopt(&document).unwrap();
    }
}
