//! A seat's toolbox against servers that are child processes.

use super::*;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/node/run/mcp_tools.py");

impl Bench {
    /// A server that notes its messages in a file of that name.
    fn child(&self, name: &str, flags: &[&str]) -> Value {
        let notes = self.fleet.dir.path().join(name);
        let args = [&[SCRIPT, notes.to_str().unwrap()], flags].concat();
        json!({"command": "python3", "args": args, "env": {"KEY": "${ONE}"}})
    }

    /// The messages with this method that a server has read.
    fn read(&self, name: &str, method: &str) -> Vec<Value> {
        let notes = std::fs::read_to_string(self.fleet.dir.path().join(name)).unwrap();
        let messages = notes.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        messages.filter(|message| message["method"] == method).collect()
    }

    /// The toolbox of a company with the one server `wiki`.
    async fn wiki(&self, flags: &[&str]) -> Toolbox {
        self.toolbox(&with(json!({"wiki": self.child("wiki", flags)}))).await
    }
}

#[tokio::test]
async fn result_has_its_texts_and_links_and_a_note_for_each_other_part() {
    let bench = Bench::new();
    let tools = bench.wiki(&[]).await;
    let want = "Downloaded.\n[resource: repo://a/README.md, text/markdown]\n# Hello\n[link: repo://a/big.csv, big.csv]\n\
                [image left out: image/png]\n[binary resource left out: repo://a/a.zip]";
    assert_eq!(call(&tools, "wiki__parts", "").await, ok(want));
    let unknown_kind = r#"{"more": [{"type": "video"}]}"#;
    assert_eq!(call(&tools, "wiki__parts", unknown_kind).await, ok(&format!("{want}\n[video left out]")));
}

#[tokio::test]
async fn answers_with_an_error_are_errors_without_secrets_and_an_end_is_unknown() {
    let bench = Bench::new();
    let tools = bench.wiki(&[]).await;
    assert_eq!(call(&tools, "wiki__fail", "").await, Called::Error("MCP tool error (wiki/fail): bad key ***".into()));
    let refused = call(&tools, "wiki__refuse", "").await;
    assert!(matches!(&refused, Called::Error(text) if text.ends_with("bad key ***")), "{refused:?}");
    for fails in [false, true] {
        let big = call(&tools, "wiki__big", &json!({"fails": fails}).to_string()).await;
        let (Called::Ok(text) | Called::Error(text)) = &big else { panic!("{big:?}") };
        assert!((65_000..=64 << 10).contains(&text.len()) && matches!(big, Called::Error(_)) == fails);
    }
    assert_eq!(call(&tools, "wiki__end", "").await, Called::Unknown("the connection to the server ended".into()));
    assert_eq!(bench.read("wiki", "tools/call").len(), 5);
}

#[tokio::test]
async fn call_is_checked_before_it_is_sent_and_carries_its_identity() {
    let bench = Bench::new();
    let tools = bench.wiki(&[]).await;
    assert_eq!(tools.prepare("wiki__none", "{}").unwrap_err(), "there is no tool wiki__none");
    for wrong in ["[]", "{", "null"] {
        let error = tools.prepare("wiki__read", wrong).unwrap_err();
        assert_eq!(error, "MCP tool error (wiki/read): the arguments are no JSON object");
    }
    let is_repeatable = |name| tools.prepare(name, "").unwrap().is_repeatable;
    assert_eq!(["wiki__read", "wiki__put", "wiki__slow", "wiki__end"].map(is_repeatable), [true, true, false, false]);
    assert_eq!(call(&tools, "wiki__read", r#"{"a": 1}"#).await, ok("sk-one"));
    let [sent] = &bench.read("wiki", "tools/call")[..] else { panic!("one call was sent") };
    let meta = ["call-id", "seat", "fencing-token"].map(|key| &sent["params"]["_meta"][format!("crewlet/{key}")]);
    assert_eq!((json!(meta), &sent["params"]["arguments"]), (json!(["c-1", "ada", 7]), &json!({"a": 1})));
}

#[tokio::test]
async fn offer_has_accepted_names_and_schemas() {
    let bench = Bench::new();
    let applied = with(json!({"1password": bench.child("many", &["--many"])}));
    let tools = bench.toolbox(&applied).await;
    assert_eq!((tools.offered.len(), names(&tools)[0]), (130, "_1password__t000"));
    assert_eq!(tools.offered[0]["function"]["parameters"], json!({"type": "object", "properties": {}}));
    assert_eq!(call(&tools, "_1password__t000", "").await, ok("sk-one"));
}

#[tokio::test]
async fn provider_gets_all_tools_unless_it_refuses_so_many() {
    let (too_many, too_long) = ("Invalid 'tools': array too long", "The maximum context length is 8192 tokens");
    // The provider refuses more than `most` tools, or more than `messages` messages.
    for (most, messages, status, words, want) in [
        (130, 9, 400, too_many, &[130, 130][..]),
        (128, 9, 400, too_many, &[130, 128, 128]),
        (128, 9, 400, "bad request", &[130, 128, 128]),
        (128, 9, 500, too_many, &[130, 128, 128]),
        (128, 9, 400, too_long, &[130, 128, 130, 128]),
        (130, 2, 400, too_long, &[130, 130, 128, 130]),
    ] {
        let provider = Provider::start(move |request| {
            match offered(request).len() > most || request.body["messages"][messages].is_object() {
                true => Reply::Fails(status, words.to_owned()),
                false => Reply::Says("yes".to_owned()),
            }
        })
        .await;
        let (bench, mut company) = (Bench::new(), company(&provider.url));
        company["mcp_servers"] = json!({"many": bench.child("many", &["--many"])});
        let node = bench.fleet.node("n1", &company).await;
        node.servers.apply(&company_of(&node.runtime)).await.unwrap();
        for text in ["one", "two"] {
            node.says(&seat("ada"), text).await;
        }
        assert_eq!(provider.requests().iter().map(|request| offered(request).len()).collect::<Vec<_>>(), want);
        node.servers.stop().await;
    }
}

#[tokio::test]
async fn role_gets_the_servers_and_tools_that_it_chooses() {
    let bench = Bench::new();
    let (many, wiki) = (bench.child("many", &["--many"]), bench.child("wiki", &[]));
    let mut company = company(NO_PROVIDER);
    company["mcp_servers"] = json!({"down": {"command": "false"}, "many": many, "wiki": wiki});
    company["roles"]["ada"]["tools"] = json!(["many/t129", "many/gone", "wiki"]);
    company["roles"]["bob"]["tools"] = json!([]);
    let applied = applied(&company, KEYS);
    let tools = bench.toolbox(&applied).await;
    assert_eq!((&names(&tools)[..2], tools.offered.len()), (&["many__t129", "wiki__parts"][..], 11));
    assert!(tools.missing.is_empty() && tools.prepare("many__t000", "").is_err());
    assert!(!bench.servers.is_news("ada", vec!["many/gone".to_owned()]), "the turn has warned about it");
    assert!(bench.servers.is_news("bob", vec!["many/gone".to_owned()]));
    assert!(Toolbox::of(&bench.servers, &applied, "bob").await.offered.is_empty());
}

#[tokio::test]
async fn servers_of_old_and_new_revisions_start_and_their_new_tools_reach_the_next_turn() {
    for flag in ["--strict", "--modern"] {
        let bench = Bench::new();
        let applied = with(json!({"wiki": bench.child("wiki", &[flag])}));
        let tools = bench.toolbox(&applied).await;
        assert_eq!((&tools.missing[..], tools.offered.len()), (&[][..], 10), "{flag}");
        if flag == "--modern" {
            // The list that follows the subscription must not be the one that finds the new tool.
            bench.fleet.until("it has subscribed", || bench.read("wiki", "tools/list").len() == 2).await;
        }
        assert_eq!(call(&tools, "wiki__grow", "").await, ok("grew"));
        let next = Toolbox::of(&bench.servers, &applied, "ada").await;
        assert_eq!(call(&next, "wiki__grown", "").await, ok("sk-one"), "{flag}");
        assert_eq!(bench.servers.rows().borrow()["wiki"].tools, 11);
    }
}

#[tokio::test]
async fn long_call_ends_by_the_timeout_of_its_server_and_is_cancelled() {
    let bench = Bench::new();
    let mut wiki = bench.child("wiki", &[]);
    let three_minutes = async |calls| {
        bench.fleet.until("the call runs", || bench.read("wiki", "tools/call").len() == calls).await;
        skip(Duration::from_secs(180)).await;
    };
    let tools = bench.toolbox(&with(json!({"wiki": wiki}))).await;
    let (called, ()) = tokio::join!(call(&tools, "wiki__slow", ""), three_minutes(1));
    assert_eq!(called, Called::Unknown("no answer within 120 s".into()));
    bench.fleet.until("it is cancelled", || bench.read("wiki", "notifications/cancelled").len() == 1).await;

    wiki["timeout_seconds"] = 600.into();
    let tools = bench.toolbox(&with(json!({"wiki": wiki}))).await;
    let release = async {
        three_minutes(2).await;
        call(&tools, "wiki__release", "").await
    };
    assert_eq!(tokio::join!(call(&tools, "wiki__slow", ""), release), (ok("at last"), ok("released")));
    assert_eq!(bench.read("wiki", "initialize").len(), 1, "a new timeout restarts nothing");
}

#[tokio::test]
async fn dropped_call_is_cancelled() {
    let bench = Bench::new();
    let tools = bench.wiki(&[]).await;
    tokio::select! {
        called = call(&tools, "wiki__slow", "") => panic!("{called:?}"),
        () = bench.fleet.until("the call runs", || bench.read("wiki", "tools/call").len() == 1) => {}
    }
    let cancelled = || bench.read("wiki", "notifications/cancelled");
    bench.fleet.until("it is cancelled", || cancelled().len() == 1).await;
    assert_eq!(cancelled()[0]["params"]["requestId"], bench.read("wiki", "tools/call")[0]["id"]);
}

#[tokio::test]
async fn own_servers_follow_the_company_and_running_ones_keep_their_credentials() {
    let bench = Bench::new();
    let mut company = company(NO_PROVIDER);
    let (mail, wiki) = (bench.child("mail", &[]), bench.child("wiki", &[]));
    company["mcp_servers"] = json!({"mail": mail, "wiki": wiki, "typo": {"command": "false"}});
    company["mcp_servers"].as_object_mut().unwrap().values_mut().for_each(|server| server["shared"] = false.into());
    company["roles"]["ada"]["mcp_servers"] = json!({"mail": {}, "typo": {}});
    let first = applied(&company, KEYS);
    bench.servers.start_own("ada", &first).unwrap();
    assert_eq!(bench.toolbox(&first).await.missing[0].server, "typo");

    company["roles"]["ada"]["mcp_servers"]["wiki"] = json!({});
    company["mcp_servers"]["typo"] = bench.child("typo", &[]);
    company["mcp_servers"]["typo"]["shared"] = false.into();
    let tools = bench.toolbox(&applied(&company, ["sk-new", "sk-two"])).await;
    for (tool, key) in [("mail__read", "sk-one"), ("wiki__read", "sk-new"), ("typo__read", "sk-new")] {
        assert_eq!(call(&tools, tool, "").await, ok(key), "{tool}");
    }

    company["roles"]["ada"]["mcp_servers"] = json!({"wiki": {}});
    let tools = bench.toolbox(&applied(&company, KEYS)).await;
    assert!(names(&tools).iter().all(|name| name.starts_with("wiki__")) && tools.missing.is_empty());
    bench.fleet.until("the others stop", || bench.servers.rows().borrow().keys().eq(["ada/wiki"])).await;
    company["roles"]["ada"]["mcp_servers"]["mail"] = json!({});
    let tools = bench.toolbox(&applied(&company, ["sk-third", "sk-two"])).await;
    assert_eq!(call(&tools, "mail__read", "").await, ok("sk-third"));
}

#[tokio::test]
async fn server_that_is_down_is_missing_and_renames_no_tool() {
    let bench = Bench::new();
    let up = bench.toolbox(&with(json!({"a": bench.child("a", &[]), "a__b": bench.child("b", &[])}))).await;
    let down = json!({"a": {"command": "sh", "args": ["-c", "exit 7"]}, "a__b": bench.child("b", &[])});
    let tools = bench.toolbox(&with(down)).await;
    let [missing] = &tools.missing[..] else { panic!("{:?}", tools.missing) };
    assert!(missing.server == "a" && missing.why.ends_with("(exit status: 7)"), "{missing:?}");
    assert_eq!(missing.since, bench.servers.rows().borrow()["a"].since);
    assert_eq!(names(&tools), names(&up)[10..]);
    let not_sent = Called::Error("MCP tool error (a/read): the server does not run".into());
    assert_eq!(call(&up, "a__read", "").await, not_sent);
}
