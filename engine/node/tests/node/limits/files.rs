//! Files that a command reads.

use std::fs;
use std::os::unix::fs::symlink;

use super::rig::crewlet;
use super::*;

/// Expects that a command fails by itself, and names the limit.
async fn is_refused(args: &[&str], limit: &Limit) {
    let (exit, told) = crewlet(args).await;
    assert!(matches!(exit, Some(1..=3)), "{args:?}: {exit:?} {told:.500}");
    limit.is_named(&told);
}

/// Runs `crewlet check` on a file with this name and text.
async fn check(name: &str, text: &str, above: Option<&Limit>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    fs::write(&path, text).unwrap();
    let args = ["check", path.to_str().unwrap()];
    if let Some(limit) = above {
        return is_refused(&args, limit).await;
    }
    let (exit, told) = crewlet(&args).await;
    assert_eq!(exit, Some(0), "{name}: {told:.500}");
}

#[tokio::test]
async fn document_is_read_below_its_limit_and_refused_above_it_also_from_aliases() {
    let limit = limit("a company document or a node file, also with its aliases expanded");
    let padded = |text: &str| format!("{text}{}", " ".repeat(limit.most - text.len()));
    check("company.json", &padded(r#"{"name": "Acme", "roles": {"ada": {}}}"#), None).await;
    check("node.toml", &padded("[node]\nid = \"n1\"\n"), None).await;
    for args in [
        &["check", "/dev/zero"][..],
        &["run", "/dev/zero"],
        &["config", "apply", "/dev/zero", "--api", "http://127.0.0.1:1"],
    ] {
        is_refused(args, &limit).await;
    }
    // Each level has ten of the level before: 10 GB in all.
    let level = |nth: usize| format!("x-{nth}: &a{nth} [{}]\n", vec![format!("*a{}", nth - 1); 10].join(", "));
    let levels: String = (1..=7).map(level).collect();
    check("company.yaml", &format!("name: Acme\nx-0: &a0 {}\n{levels}roles: {{}}\n", "x".repeat(1000)), Some(&limit))
        .await;
}

#[tokio::test]
async fn manifest_is_read_below_its_limit_and_refused_above() {
    let (rig, limit, dir) = (Rig::start().await, limit("the manifest of a backup"), tempfile::tempdir().unwrap());
    let (path, manifest) = (dir.path().to_str().unwrap(), dir.path().join("manifest.json"));
    rig.node.run(&["backup", path], "").await;
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, format!("{}{text}", " ".repeat(limit.most - text.len()))).unwrap();
    assert_eq!(crewlet(&["backup", "--verify", path]).await.0, Some(0));
    fs::remove_file(&manifest).unwrap();
    symlink("/dev/zero", &manifest).unwrap();
    is_refused(&["backup", "--verify", path], &limit).await;
}

/// An object with `count` names, each with this value.
fn named(count: usize, value: &Value) -> Value {
    (0..count).map(|nth| (format!("n{nth}"), value.clone())).collect()
}

#[tokio::test]
#[ignore = "slow: it checks documents of up to 4 MiB"]
async fn fields_of_both_files_are_accepted_at_their_limits_and_refused_above() {
    let ada = |role: Value| json!({"name": "Acme", "roles": {"ada": role}});
    let server = |server: Value| json!({"name": "Acme", "roles": {}, "mcp_servers": {"m": server}});
    let text = |length: usize| "x".repeat(length);
    type Document<'a> = &'a dyn Fn(usize) -> Value;
    let trials: [(&str, usize, Document<'_>); 12] = [
        ("seats; integrations", 2, &|count| json!({"name": "Acme", "roles": named(count, &json!({}))})),
        (
            "providers; MCP servers; templates; a seat's `tools`",
            10,
            &|count| json!({"name": "Acme", "roles": {}, "mcp_servers": named(count, &json!({"command": "a"}))}),
        ),
        ("other lists and maps, such as `args` or a seat's schedules", 100, &|count| {
            server(json!({"command": "a", "args": vec!["x"; count]}))
        }),
        ("a name, a title, a model or a label", 70, &|length| ada(json!({"title": text(length)}))),
        ("a URL or a command", 100, &|length| server(json!({"command": text(length)}))),
        ("a key, a header, an argument or a variable", 10, &|length| {
            server(json!({"command": "a", "args": [text(length)]}))
        }),
        ("a schedule's message", 10, &|length| {
            ada(json!({"schedules": {"s": {"cron": "0 0 * * *", "message": text(length)}}}))
        }),
        (
            "the name of a seat, a provider or a server",
            100,
            &|length| json!({"name": "Acme", "roles": {text(length): {}}}),
        ),
        (
            "roles, URLs, keys or tokens of a node",
            50,
            &|count| json!({"stream": {"type": "nats", "urls": (0..count).map(|nth| format!("tls://n{nth}")).collect::<Vec<_>>()}}),
        ),
        (
            "the id of a token, which names the operator",
            100,
            &|length| json!({"api": {"auth": {"tokens": [{"id": text(length), "token": text(32)}]}}}),
        ),
        ("labels of a node", 100, &|count| json!({"node": {"labels": named(count, &json!("x"))}})),
        ("a node's label", 70, &|length| json!({"node": {"labels": {"zone": text(length)}}})),
    ];
    for (what, far, document) in trials {
        let limit = limit(what);
        check("file.json", &document(limit.most).to_string(), None).await;
        check("file.json", &document(far * limit.most).to_string(), Some(&limit)).await;
    }
}
