//! `crewlet secrets` against a running node.

use crewlet_state::seal::{Key, Keyring};

use super::cli::{run, run_with};
use super::*;

const VALUE: &str = "TOK_SECRET123";

#[tokio::test]
async fn secret_is_set_from_standard_input_and_listed_without_its_value() {
    let node = Served::start().await;
    let (exit, output, messages) = run(&node, &["secrets", "set", "KEY"], &format!("{VALUE}\n")).await;
    assert!(exit == 0 && output.is_empty() && messages.contains("crewlet config reload"), "{exit} {messages}");
    assert_eq!(node.get("/secrets?reveal=true").await.1["secrets"][0]["value"], VALUE, "without its newline");
    let (exit, listed, _) = run(&node, &["secrets", "list"], "").await;
    let row: Vec<&str> = listed.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((exit, row[0], &row[3..]), (0, "KEY", &["ada", "k1"][..]), "{listed}");
    assert!(!listed.contains(VALUE));
    let (exit, _, messages) = run(&node, &["secrets", "set", "KEY", VALUE], "").await;
    assert_eq!(exit, 2, "a value is no argument: {messages}");
    assert_eq!(run(&node, &["secrets", "set", "no-name"], VALUE).await.0, 2);
    assert_eq!(run(&node, &["secrets", "unset", "KEY"], "").await.0, 0);
    assert_eq!(run(&node, &["secrets", "unset", "KEY"], "").await.0, 1);
}

/// Values with CRLF, a byte order mark, a space inside, and no value at all, from standard input and by HTTP.
#[tokio::test]
async fn secret_loses_its_mark_and_one_line_end_unless_it_is_exact() {
    let node = Served::start().await;
    let stored = async || node.get("/secrets?reveal=true").await.1["secrets"][0]["value"].clone();
    let put = async |path: &str, body: &[u8]| answer(node.request(Method::PUT, path).body(body.to_vec())).await;
    for (given, clean) in [("k\r\n", "k"), ("\u{feff}k\n", "k"), ("a b\n", "a b")] {
        for (flags, query, want) in [(&[][..], "", clean), (&["--exact"], "?exact=true", given)] {
            assert_eq!(run(&node, &[&["secrets", "set", "KEY"], flags].concat(), given).await.0, 0);
            assert_eq!(stored().await, want, "{flags:?}");
            put("/secrets/KEY", b"other").await;
            assert_eq!(put(&format!("/secrets/KEY{query}"), given.as_bytes()).await.0, StatusCode::NO_CONTENT);
            assert_eq!(stored().await, want, "{query}");
        }
    }
    for (body, why) in [
        (&b"\r\n"[..], "the value is empty"),
        (b"hush-\xe9", "line 1, column 6"),
        (b"hush\n\n", "an empty line"),
        (b"hush \n", "a space"),
        (b" hush", "a space"),
    ] {
        let (status, refused) = put("/secrets/KEY", body).await;
        assert_eq!((status.as_u16(), &refused["error"]), (400, &json!("bad_value")));
        assert!(
            refused["detail"].as_str().unwrap().contains(why) && !refused.to_string().contains("hush"),
            "{refused}"
        );
    }
    let (exit, _, messages) = run(&node, &["secrets", "set", "KEY"], "\n").await;
    assert!(exit == 2 && messages.contains("standard input: the value is empty"), "{messages}");
}

#[tokio::test]
async fn secret_of_several_lines_keeps_its_bytes_by_http_and_a_pem_file_also_by_command() {
    let node = Served::start().await;
    let stored = async || node.get("/secrets?reveal=true").await.1["secrets"][0]["value"].clone();
    let key = "-----BEGIN OPENSSH PRIVATE KEY-----\nbm8ga2V5\n-----END OPENSSH PRIVATE KEY-----\n";
    for (given, by_command) in [(key, key), (" a\r\nb\n\n", " a\r\nb\n")] {
        answer(node.request(Method::PUT, "/secrets/KEY").body(given)).await;
        assert_eq!(stored().await, given);
        assert_eq!(run(&node, &["secrets", "set", "KEY"], given).await.0, 0);
        assert_eq!(stored().await, by_command);
    }
}

/// The largest value and the longest name, larger ones, and /dev/zero.
#[tokio::test]
async fn secret_has_limits_for_its_value_and_its_name() {
    let node = Served::start().await;
    let set = async |name: usize, value: usize| {
        run(&node, &["secrets", "set", &"N".repeat(name)], &format!("{}\r\n", "v".repeat(value))).await
    };
    assert_eq!(set(1_024, 64 << 10).await.0, 0);
    for ((exit, _, messages), limit) in [
        (set(1, 900_000).await, "at most 65536 bytes"),
        (set(10_000, 1).await, "at most 1024"),
        (run(&node, &["secrets", "set", "N", "--file", "/dev/zero"], "").await, "the limit of 1 MiB"),
    ] {
        assert!(exit == 2 && messages.contains(limit), "{exit} {messages}");
    }
}

#[tokio::test]
#[ignore = "slow: stores 50,000 secrets"]
async fn fleet_has_a_limit_for_the_number_of_secrets() {
    let node = Served::start().await;
    let put = async |name: &str| answer(node.request(Method::PUT, &format!("/secrets/{name}")).body("v")).await;
    put("S0").await;
    let mut secret = node.store.secrets().get("S0").await.unwrap().unwrap().record;
    for index in 1..49_999 {
        secret.name = format!("S{index}");
        node.store.secrets().put(&secret).await.unwrap();
    }
    assert_eq!(put("LAST").await.0, StatusCode::NO_CONTENT);
    let (status, refused) = put("MORE").await;
    assert_eq!((status.as_u16(), &refused["error"]), (409, &json!("too_many_secrets")));
    assert!(refused["detail"].as_str().unwrap().contains("at most 50000"), "{refused}");
    assert_eq!(put("S1").await.0, StatusCode::NO_CONTENT, "a secret that exists can change");
    assert_eq!(run(&node, &["secrets", "unset", "S1"], "").await.0, 0);
    assert_eq!(put("MORE").await.0, StatusCode::NO_CONTENT, "a deleted secret does not count");
}

#[tokio::test]
async fn new_key_fits_the_node_file() {
    let (exit, lines, _) = run_with(&["secrets", "keygen"], &[], "").await;
    let file: toml::Value = toml::from_str(&lines).unwrap();
    let text = |field: &str| file["secrets"]["keys"][0][field].as_str().unwrap().to_owned();
    let ring = Keyring::new(&[Key { id: text("id"), material: text("material").into() }], None).unwrap();
    assert_eq!((exit, ring.active_id().as_deref()), (0, Some(&*text("id"))));
    assert_ne!(run_with(&["secrets", "keygen"], &[], "").await.1, lines);
}

#[tokio::test]
async fn rekey_says_what_it_sealed_and_which_node_stops_it() {
    let node = Served::start().await;
    run(&node, &["secrets", "set", "KEY"], VALUE).await;
    let (exit, output, messages) = run(&node, &["secrets", "rekey", "--output", "json"], "").await;
    let done: Value = serde_json::from_str(&output).unwrap_or_else(|_| panic!("{output} {messages}"));
    assert_eq!((exit, done), (0, json!({"key_id": "k1", "sealed": 0, "more": false, "left": []})));

    let store = &node.control.deps().fleet_store;
    let resource = "node:n2";
    let Acquire::Held(_n2) = store.acquire(resource, Duration::from_secs(45)).await.unwrap() else { panic!("free") };
    let (exit, _, messages) = run(&node, &["secrets", "rekey"], "").await;
    assert!(exit == 3 && messages.contains("n2: unknown: does not say which keys it has"), "{exit} {messages}");
}

#[tokio::test]
async fn secret_that_the_company_uses_is_neither_deleted_nor_emptied() {
    let node = Served::start().await;
    for name in ["FIRST", "SECOND", "UNUSED"] {
        assert_eq!(run(&node, &["secrets", "set", name], VALUE).await.0, 0);
    }
    let main = json!({"base_url": "http://localhost", "model": "m", "api_keys": ["${FIRST}", "${SECOND}"]});
    let company = json!({"name": "one", "providers": {"main": main}}).to_string();
    assert_eq!(run(&node, &["config", "apply", "-", "--wait"], &company).await.0, 0);
    assert_eq!(run(&node, &["secrets", "unset", "UNUSED"], "").await.0, 0);
    for (command, field) in [
        (&["secrets", "unset", "FIRST"][..], "providers.main.api_keys[0]"),
        (&["secrets", "set", "SECOND", "--exact"], "providers.main.api_keys[1]"),
    ] {
        let (exit, _, messages) = run(&node, command, "").await;
        assert!(exit == 3 && messages.contains(field), "{command:?}: {exit} {messages}");
    }
    let (exit, _, messages) = run(&node, &["config", "reload", "--wait"], "").await;
    assert!(exit == 0 && !messages.contains("warning"), "{messages}");

    assert_eq!(run(&node, &["config", "apply", "-", "--wait"], "name: two").await.0, 0);
    assert_eq!(run(&node, &["secrets", "unset", "FIRST"], "").await.0, 0);
    let (exit, _, messages) = run(&node, &["config", "undo"], "").await;
    assert!(exit == 0 && messages.contains("providers.main.api_keys[0]"), "{messages}");
}
