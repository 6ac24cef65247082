//! Reading and changing the configuration.

use super::*;

#[tokio::test]
async fn document_that_was_read_returns_with_its_credentials() {
    let node = Served::start().await;
    let mut document = company("one");
    document["providers"] =
        json!({"main": {"base_url": "http://localhost", "model": "m", "api_keys": ["TOK_SECRET123", "${HOME}"]}});
    assert_eq!(node.put(&document).await.0, StatusCode::CREATED);
    let response = node.request(Method::GET, "/config").send().await.unwrap();
    let tag = response.headers()["etag"].to_str().unwrap().to_owned();
    let text = response.text().await.unwrap();
    assert!(!text.contains("TOK_SECRET123") && text.contains("${HOME}"), "{text}");
    let mut shown: Value = serde_json::from_str(&text).unwrap();
    shown["name"] = "two".into();
    let put = |document: &Value, tag: &str| {
        node.request(Method::PUT, "/config").header("if-match", tag).header("x-summary", "s").json(document)
    };
    assert_eq!(answer(put(&shown, &tag)).await.0, StatusCode::CREATED);
    let active = node.control.active().await.unwrap().unwrap();
    let stored = node.control.deps().local.revision(&active.revision).await.unwrap().unwrap();
    let content = control::document::Content::open(&node.control.deps().keyring, &stored.body).unwrap();
    assert_eq!(content.document().unwrap()["providers"], document["providers"]);

    // A mask where no credential was.
    let (status, refused) = answer(put(&shown, &tag)).await;
    assert_eq!((status, &refused["error"]), (StatusCode::CONFLICT, &json!("revision_advanced")));
    let (status, refused) = answer(put(&shown, "\"cfg-0\"")).await;
    assert_eq!((status, &refused["error"]), (StatusCode::CONFLICT, &json!("revision_advanced")), "never known here");
    shown["providers"]["other"] = shown["providers"]["main"].clone();
    let (status, refused) = node.put(&shown).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(refused["problems"][0]["path"], "providers.other.api_keys[0]");
}

#[tokio::test]
async fn preconditions_and_summaries_are_checked() {
    let node = Served::start().await;
    let put = |name: &str| node.request(Method::PUT, "/config").json(&company(name));
    let (status, refused) = answer(put("one")).await;
    assert_eq!((status.as_u16(), &refused["error"]), (400, &json!("summary_required")));
    let create = |name| put(name).header("if-none-match", "*").header("x-summary", "ünicode".as_bytes());
    assert_eq!(answer(create("one")).await.0, StatusCode::CREATED);
    let (status, refused) = answer(create("two")).await;
    assert_eq!((status.as_u16(), &refused["error"]), (412, &json!("already_configured")));
    let (status, refused) = answer(put("two").header("if-match", "cfg-1").header("x-summary", "s")).await;
    assert_eq!((status.as_u16(), &refused["error"]), (400, &json!("bad_precondition")));
    let mut own = company("two");
    own["_summary"] = "in the document".into();
    assert_eq!(answer(node.request(Method::PUT, "/config?dry_run=true").json(&own)).await.0, StatusCode::OK);
    assert_eq!(answer(node.request(Method::PUT, "/config").json(&own)).await.0, StatusCode::CREATED);
    let patch =
        node.request(Method::PATCH, "/config").header("x-summary", "patched").json(&json!({"roles": {"bob": {}}}));
    assert_eq!(answer(patch).await.0, StatusCode::CREATED);
    let shown = node.get("/config").await.1;
    assert_eq!(shown, json!({"name": "two", "roles": {"ada": {}, "bob": {}}}));
    let revisions = node.get("/config/revisions").await.1;
    let summaries: Vec<&str> =
        revisions["revisions"].as_array().unwrap().iter().map(|row| row["summary"].as_str().unwrap()).collect();
    assert_eq!(summaries, ["patched", "in the document", "ünicode"]);
    assert_eq!(revisions["revisions"][0]["created_by"], "ada");
    // A summary travels in messages, which have a limit.
    own["_summary"] = "long ".repeat(100_000).into();
    own["name"] = "three".into();
    assert_eq!(answer(node.request(Method::PUT, "/config").json(&own)).await.0, StatusCode::CREATED);
    let revisions = node.get("/config/revisions").await.1;
    let summary = revisions["revisions"][0]["summary"].as_str().unwrap();
    assert!(summary.len() <= 1000 && summary.ends_with("[truncated]"), "{} bytes", summary.len());
}

/// Three hundred revisions: pages, differences and a return work past every round number.
#[tokio::test]
async fn long_history_is_paged_compared_and_reverted() {
    let node = Served::start().await;
    let mut ids = Vec::new();
    for n in 0..300 {
        let (status, activated) = node.put(&company(&format!("c{n}"))).await;
        assert_eq!(status, StatusCode::CREATED, "{activated}");
        ids.push(activated["revision_id"].as_str().unwrap().to_owned());
    }
    let mut listed = Vec::new();
    for offset in (0..300).step_by(70) {
        let page = node.get(&format!("/config/revisions?limit=70&offset={offset}")).await.1;
        listed.extend(page["revisions"].as_array().unwrap().iter().map(|row| row["id"].as_str().unwrap().to_owned()));
    }
    listed.reverse();
    assert_eq!(listed, ids);
    for (older, newer) in [(9, 10), (99, 100), (255, 256)] {
        let path = format!("/config/revisions/{}/diff?against={}", ids[newer], ids[older]);
        let diff = node.get(&path).await.1;
        let diff = diff.as_str().unwrap();
        assert!(
            diff.contains(&format!("-  \"name\": \"c{older}\""))
                && diff.contains(&format!("+  \"name\": \"c{newer}\"")),
            "{diff}"
        );
    }
    let reverted = answer(node.request(Method::POST, &format!("/config/revisions/{}/revert", ids[255]))).await;
    assert_eq!(reverted.0, StatusCode::CREATED);
    assert_eq!(node.get("/config").await.1["name"], "c255");
    let undone = answer(node.request(Method::POST, "/config/undo")).await;
    assert_eq!((undone.0, &undone.1["revision_id"]), (StatusCode::CREATED, &json!(ids[299])));
    assert_eq!(answer(node.request(Method::POST, "/config/undo")).await.0, StatusCode::NOT_FOUND);
}

/// Blank fields once took down a provider everywhere at once.
#[tokio::test]
async fn wrong_value_in_any_field_is_refused_with_its_path() {
    let node = Served::start().await;
    let document = full_company("${HOME}");
    assert_eq!(answer(node.request(Method::PUT, "/config?dry_run=true").json(&document)).await.0, StatusCode::OK);
    let mut places = Vec::new();
    pointers(&document, String::new(), &mut places);
    let mut refused = 0;
    for place in &places {
        for wrong in [json!(null), json!(""), json!([]), json!({}), json!(90071234567u64), json!("TOK_SECRET123 \u{0}")]
        {
            let mut document = document.clone();
            *document.pointer_mut(place).unwrap() = wrong.clone();
            let (status, answer) = answer(node.request(Method::PUT, "/config?dry_run=true").json(&document)).await;
            match status.as_u16() {
                200 => {}
                422 => {
                    refused += 1;
                    assert!(answer["problems"][0]["path"].is_string(), "{answer}");
                    let text = answer.to_string();
                    assert!(!text.contains("TOK_SECRET123") && !text.contains("90071234567"), "{text}");
                }
                other => panic!("{place} = {wrong}: {other} {answer}"),
            }
        }
    }
    assert!(refused > 3 * places.len(), "{refused} of {} places", places.len());
}

#[tokio::test]
async fn secrets_are_set_listed_and_shown_on_request_only() {
    let node = Served::start().await;
    let set = |name: &str, value: String| answer(node.request(Method::PUT, &format!("/secrets/{name}")).body(value));
    assert_eq!(set("KEY", "TOK_SECRET123".into()).await.0, StatusCode::NO_CONTENT);
    assert_eq!(set("no-name", "v".into()).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(set("BIG", "x".repeat((64 << 10) + 1)).await.0, StatusCode::PAYLOAD_TOO_LARGE);
    let listed = node.get("/secrets").await.1;
    assert_eq!((&listed["secrets"][0]["name"], &listed["secrets"][0]["set_by"]), (&json!("KEY"), &json!("ada")));
    assert!(!listed.to_string().contains("TOK_SECRET123"));
    assert_eq!(node.get("/secrets?reveal=true").await.1["secrets"][0]["value"], "TOK_SECRET123");
    let audited = node.get("/query/events?type=secret_revealed").await.1;
    assert!(audited["events"][0]["summary"].as_str().unwrap().contains("ada"), "{audited}");
    let unset = async || answer(node.request(Method::DELETE, "/secrets/KEY")).await.0.as_u16();
    assert_eq!((unset().await, unset().await), (204, 404));
    let audited = node.get("/query/events?type=secret_unset").await.1;
    assert_eq!(audited["events"][0]["summary"], "ada deleted the secret KEY");
}

#[tokio::test]
async fn budgets_show_ceilings_and_spend() {
    let node = Served::start().await;
    assert_eq!(node.get("/budgets").await.0, StatusCode::SERVICE_UNAVAILABLE);
    let document =
        json!({"name": "one", "budget": {"month": 900}, "roles": {"ada": {"budget": {"day": 100}}, "bob": {}}});
    let activated = node.put(&document).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    let store = &node.control.deps().fleet_store;
    let zone = coordproto::window::Zone::parse("zone", "UTC").unwrap();
    let windows = coordproto::window::Windows::at(node.env.wall(), &zone).unwrap();
    store.budgets().post_charge("bob", 70, &windows).await.unwrap();
    let budgets = node.get("/budgets").await.1;
    let row = |n: usize, window: usize| {
        (&budgets[n]["seat"], &budgets[n]["windows"][window]["ceiling"], &budgets[n]["windows"][window]["spent"])
    };
    assert_eq!(row(0, 2), (&json!(null), &json!(900), &json!(70)));
    assert_eq!(row(1, 0), (&json!("ada"), &json!(100), &json!(0)));
    assert_eq!(row(2, 0), (&json!("bob"), &json!(null), &json!(70)));
}

#[tokio::test]
async fn large_document_is_accepted_if_its_sealed_form_fits() {
    let node = Served::start().await;
    let mut document = company("one");
    document["roles"]["ada"]["instructions"] = "Answer every ticket within a day. ".repeat(100_000).into();
    let (status, activated) = node.put(&document).await;
    assert_eq!(status, StatusCode::CREATED, "{activated}");
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    let noise: String = (0..150_000).map(|_| format!("{:016x}", node.env.random())).collect();
    document["roles"]["ada"]["instructions"] = noise.into();
    let (status, refused) = node.put(&document).await;
    assert_eq!((status, &refused["error"]), (StatusCode::PAYLOAD_TOO_LARGE, &json!("too_large")));
    assert!(refused["detail"].as_str().unwrap().contains("the compressed document"), "{refused}");
    document["roles"]["ada"]["instructions"] = "x".repeat(4 << 20).into();
    assert_eq!(node.put(&document).await.0, StatusCode::PAYLOAD_TOO_LARGE);
}

/// No node could open the text of twenty copies again, and every later change would read it first.
#[tokio::test]
async fn document_that_expands_above_the_limit_is_refused() {
    let node = Served::start().await;
    let copies: String = (0..20).map(|n| format!("  seat-{n}: {{instructions: *text}}\n")).collect();
    let text = "x".repeat(1 << 20);
    let document = format!("name: one\nroles:\n  ada: {{instructions: &text {text}}}\n{copies}");
    let put = node.request(Method::PUT, "/config").header("content-type", "application/yaml").header("x-summary", "s");
    let (status, refused) = answer(put.body(document)).await;
    assert_eq!((status, &refused["error"]), (StatusCode::PAYLOAD_TOO_LARGE, &json!("too_large")), "{refused}");
    assert_eq!(node.put(&company("one")).await.0, StatusCode::CREATED);
}

/// Both were reported as successes elsewhere.
#[tokio::test]
async fn revert_that_changes_nothing_is_refused() {
    let node = Served::start().await;
    let first = node.put(&company("one")).await.1;
    let revert = async |id: &str| answer(node.request(Method::POST, &format!("/config/revisions/{id}/revert"))).await;
    let (status, gone) = revert("cfg-0").await;
    assert!(status == StatusCode::NOT_FOUND && gone["detail"].as_str().unwrap().contains("cfg-0"), "{gone}");
    let (status, refused) = revert(first["revision_id"].as_str().unwrap()).await;
    assert_eq!((status, &refused["error"]), (StatusCode::CONFLICT, &json!("already_active")));
    assert!(refused["hint"].as_str().unwrap().contains("crewlet config reload"), "{refused}");
    assert_eq!(node.get("/config/revisions").await.1["revisions"].as_array().unwrap().len(), 1);
}

/// The children of single seats read their credentials when they start.
#[tokio::test]
async fn reload_names_the_seats_that_keep_old_credentials() {
    let node = Served::start().await;
    let mut document = company("one");
    document["mcp_servers"] = json!({"jira": {"command": "true", "shared": false}});
    document["roles"] = json!({"ada": {"mcp_servers": {"jira": {}}}, "bob": {}});
    assert_eq!(node.put(&document).await.0, StatusCode::CREATED);
    let reloaded = answer(node.request(Method::POST, "/config/reload")).await.1;
    let warnings = reloaded["warnings"].to_string();
    assert!(warnings.contains("ada") && !warnings.contains("bob"), "{warnings}");
}

#[tokio::test]
async fn document_that_cannot_be_read_is_refused_with_its_place() {
    let node = Served::start().await;
    let put = async |kind: &str, text: &str| {
        let request = node.request(Method::PUT, "/config").header("x-summary", "s").header("content-type", kind);
        answer(request.body(text.to_owned())).await
    };
    for (kind, text, place) in [
        ("application/json", r#"{"name":"a","budget":{"day":100,"day":1}}"#, "budget.day"),
        ("application/yaml", "name: TOK_SECRET123\nname: b\n", "line 2"),
        ("application/json", r#"{"name":"TOK_SECRET123""#, "line 1"),
    ] {
        let (status, refused) = put(kind, text).await;
        assert_eq!((status, &refused["error"]), (StatusCode::BAD_REQUEST, &json!("invalid_document")), "{text}");
        let told = refused.to_string();
        assert!(told.contains(place) && !told.contains("TOK_SECRET123"), "{told}");
    }
}
