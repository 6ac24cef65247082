//! Documents as people save them, through the routes, `curl` and the command line.

use tokio::process::Command;

use super::cli::run;
use super::*;

async fn put(node: &Served, kind: Option<&str>, body: impl Into<Vec<u8>>) -> (StatusCode, Value) {
    let request = node.request(Method::PUT, "/config").header("x-summary", "s").body(body.into());
    answer(kind.into_iter().fold(request, |request, kind| request.header("content-type", kind))).await
}

/// Without `-H`, curl calls every body a form. `-d` also removes its line ends.
#[tokio::test]
#[ignore = "needs curl: .ci/examples installs it"]
async fn curl_sends_yaml_without_a_content_type_and_it_is_read() {
    let (node, dir) = (Served::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("company.yaml");
    std::fs::write(&file, "name: one # the company\nroles:\n  ada: {}\n").unwrap();
    let curl = async |option: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "-X", "PUT", "-H", "X-Summary: s", "--oauth2-bearer", TOKEN, option]);
        let output = curl.arg(format!("@{}", file.display())).arg(format!("{}/config", node.url)).output().await;
        serde_json::from_slice::<Value>(&output.unwrap().stdout).unwrap()
    };
    let joined = curl("-d").await;
    assert!(joined["error"] == "invalid_document" && joined["hint"].to_string().contains("--data-binary"), "{joined}");
    assert!(curl("--data-binary").await["revision_id"].is_string());
    assert_eq!(node.get("/config").await.1, company("one"));
}

#[tokio::test]
async fn content_type_counts_in_any_letter_case_and_with_parameters() {
    let node = Served::start().await;
    let (yaml, json) = ("name: one\nroles: {ada: {}}", "\u{feff}{\"name\": \"one\", \"roles\": {\"ada\": {}}}");
    for (kind, text) in [
        (Some("Application/JSON; charset=UTF-8"), json),
        (Some("Text/X-YAML; charset=utf-8"), yaml),
        (Some("text/plain"), yaml),
        (Some("application/x-www-form-urlencoded"), yaml),
        (None, yaml),
        (None, json),
    ] {
        assert_eq!(put(&node, kind, text).await.0, StatusCode::CREATED, "{kind:?}");
        assert_eq!(node.get("/config").await.1, company("one"));
    }
    // YAML would take the comment for a part of the name.
    for kind in [None, Some("APPLICATION/JSON; profile=yaml")] {
        let (status, refused) = put(&node, kind, "{\"name\": 1 // two\n}").await;
        assert!(status == 400 && refused["detail"].to_string().contains("JSON has no comments"), "{refused}");
    }
}

#[tokio::test]
async fn typed_scalars_are_stored_as_texts_also_from_a_patch() {
    let node = Served::start().await;
    let text = "$schema: s.json\nname: one\nroles: {ada: {title: a, placement: {labels: {country: no}}}}";
    assert_eq!(put(&node, None, text).await.0, StatusCode::CREATED);
    let patch = node.request(Method::PATCH, "/config").header("x-summary", "s");
    let patched = answer(patch.body("roles: {ada: {title: null, placement: {labels: {rack: 1.10}}}}")).await;
    assert_eq!(patched.0, StatusCode::CREATED, "{}", patched.1);
    let labels = json!({"country": "no", "rack": "1.10"});
    assert_eq!(
        node.get("/config").await.1,
        json!({"name": "one", "roles": {"ada": {"placement": {"labels": labels}}}})
    );
}

#[tokio::test]
async fn refusal_of_a_route_has_line_and_column() {
    let node = Served::start().await;
    for (text, path) in
        [("name: a\nbudget:\n  day: 0\n", "budget.day"), ("name: a\nbudget:\n  week: 500.000", "budget.week")]
    {
        let planned = answer(node.request(Method::POST, "/config/plan").body(text)).await;
        for (status, refused) in [put(&node, None, text).await, planned] {
            assert_eq!((status.as_u16(), &refused["error"]), (422, &json!("invalid_company")));
            let [problem] = &refused["problems"].as_array().unwrap()[..] else { panic!("{refused}") };
            assert_eq!((&problem["path"], &problem["line"], &problem["column"]), (&json!(path), &json!(3), &json!(3)));
        }
    }
}

#[tokio::test]
async fn body_above_the_limit_is_refused_with_its_size() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let node = Served::start().await;
    let mut stream = tokio::net::TcpStream::connect(node.url.trim_start_matches("http://")).await.unwrap();
    let headers =
        format!("Host: a\r\nAuthorization: Bearer {TOKEN}\r\nConnection: close\r\nContent-Length: {}", 600 << 20);
    stream.write_all(format!("PUT /config HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    assert!(
        reply.starts_with("HTTP/1.1 413") && reply.contains("600 MiB") && reply.contains("limit of 4 MiB"),
        "{reply}"
    );
}

/// A document with two problems, given to `plan` and to `apply`.
#[tokio::test]
async fn command_prints_each_problem_once_with_its_place() {
    let node = Served::start().await;
    for command in ["plan", "apply"] {
        let (exit, _, told) =
            run(&node, &["config", command, "-"], "name: a\nroles:\n  ada: {titel: a}\nbudget: 1\n").await;
        let want = "<stdin>:3:9: roles.ada.titel: unknown key; did you mean title?\n<stdin>:4:1: budget: an object\n";
        assert_eq!((exit, &*told), (2, want));
    }
}
