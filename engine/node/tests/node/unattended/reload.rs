//! SIGHUP with other tokens and keys in the node file.

use kit::Fleet;

use super::*;

#[tokio::test]
async fn bad_file_changes_no_token_or_key_and_a_good_one_changes_both() {
    let dir = tempfile::tempdir().unwrap();
    let (mut file, path) = (Fleet::in_memory(dir.path()).files.remove(0), dir.path().join("node.yaml"));
    let key = |id: &str, letter: &str| json!({"id": id, "material": format!("{}=", letter.repeat(43))});
    file["secrets"] = json!({"keys": [key("old", "A")]});
    fs::write(&path, file.to_string()).unwrap();
    let port = u16::try_from(file["api"]["port"].as_u64().unwrap()).unwrap();
    let mut node = Node::start(dir.path(), &[text(&path), "--reload-on-sighup"], port, Some(kit::TOKEN), &[]);
    node.logged("node_started", 1).await;
    assert_eq!(node.crewlet(&["secrets", "set", "NAME"], "a value").await.0, 0);

    file["api"]["auth"]["tokens"][0]["token"] = "the next token".into();
    file["node"]["max_concurrent"] = 5.into();
    let with = |keys: Value, active: &str| {
        let mut file = file.clone();
        file["secrets"] = json!({"keys": keys, "active_key_id": active});
        file.to_string()
    };
    for (written, words) in [
        ("node: [".to_owned(), "node.yaml"),
        ("node: {id: n1}".to_owned(), "no token any more"),
        (with(json!([key("new", "E")]), "new"), "rekey"),
        (with(json!([key("old", "E")]), "old"), "another material"),
    ] {
        fs::write(&path, written).unwrap();
        let logged = reload(&node).await;
        assert!(logged.contains("tokens_and_keys_not_reloaded") && logged.contains(words), "{words}: {logged}");
        assert_eq!(node.get("/secrets?reveal=true").await.unwrap().0, 200);
    }
    fs::write(&path, with(json!([key("old", "A"), key("new", "E")]), "new")).unwrap();
    assert!(reload(&node).await.contains("settings_need_a_restart"));
    assert_eq!(node.get("/secrets").await.unwrap().0, 401);
    node.token = "the next token".to_owned();
    assert_eq!(node.crewlet(&["secrets", "rekey"], "").await.0, 0);
    fs::write(&path, with(json!([key("new", "E")]), "new")).unwrap();
    assert!(reload(&node).await.contains("tokens_and_keys_reloaded"));
    let secrets = node.get("/secrets?reveal=true").await.unwrap().1.to_string();
    assert!(secrets.contains("a value") && secrets.contains("\"new\""), "{secrets}");
}

#[tokio::test]
async fn files_of_another_node_reach_no_listener_and_keep_no_token_valid() {
    let made = Made::new("1d").await;
    let node = made.start(3);
    until_fault(&node, "member_unreachable", "").await;
    fs::write(made.path("n3/token"), "the next token").unwrap();
    for file in ["node.pem", "node.key"] {
        fs::copy(made.path("n2").join(file), node.home.join(file)).unwrap();
        let logged = reload(&node).await;
        assert_eq!(logged.matches("certificate_not_reloaded").count(), 2, "{logged}");
        assert_eq!(node.get("/secrets").await.unwrap().0, 401, "{logged}");
    }
}

#[tokio::test]
async fn command_reports_a_refused_file_also_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, socket) = (Fleet::in_memory(dir.path()), dir.path().join("socket"));
    for start in 1..=2 {
        assert_eq!(crewlet(&["reload", text(&socket)]).await.0, 4);
        let file = fleet.write(0).unwrap();
        let mut node = Node::start(dir.path(), &[text(&file), "--reload-socket", text(&socket)], 0, None, &[]);
        node.logged("node_started", start).await;
        assert_eq!(crewlet(&["reload", text(&socket)]).await.0, 0);
        fs::write(file, "node: [").unwrap();
        let (exit, told) = crewlet(&["reload", text(&socket)]).await;
        assert!(exit == 1 && told.contains("node.yaml"), "{told}");
        node.signal(Signal::KILL);
        node.ended().await;
    }
}
