//! What a node sends to providers, and what it does with their refusals.

use coordproto::record::cooldown::Credential;

use super::super::client;
use super::*;

impl Node {
    async fn ask(&self, text: &str) -> Ended {
        self.says(&seat("ada"), text).await
    }

    fn cooling(&self) -> [bool; 2] {
        let cooling = &self.turns.0.providers.cooling;
        ["sk-one", "sk-two"].map(|key| cooling.has(&Credential::new("main", key.as_bytes()).unwrap()))
    }
}

fn resolved(company: &Value) -> Result<client::SeatProvider, String> {
    client::SeatProvider::resolve(&applied(company, ["sk-one", "sk-two"]), "ada")
}

fn with_one_key(url: &str) -> Value {
    let mut company = company(url);
    company["providers"]["main"]["api_keys"] = json!(["${ONE}"]);
    company
}

fn yes() -> Reply {
    Reply::Says("yes".to_owned())
}

fn completion(message: &Value) -> Reply {
    Reply::Raw(200, vec![], json!({"choices": [{"message": message}]}).to_string())
}

/// `Retry-After` alone would cool the key at once.
fn briefly_limited() -> Reply {
    Reply::Raw(429, vec![("retry-after-ms", "20"), ("retry-after", "60")], "slow down".to_owned())
}

#[tokio::test]
async fn message_above_the_tokens_per_minute_fails_and_the_other_seat_is_served() {
    let provider = Provider::start(|request| match request.last().len() > 100_000 {
        true => Reply::Fails(429, "Request too large for m1 on tokens per min (TPM): Limit 30000".to_owned()),
        false => yes(),
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    let ended = node.says(&seat("ada"), &"a".repeat(130_000)).await;
    assert!(matches!(&ended, Ended::Failed { error } if error.contains("Request too large for m1")), "{ended:?}");
    assert_eq!(node.says(&seat("bob"), "word").await, done("yes"));
    assert_eq!(node.turns.keys_cooling(), 0);
}

#[tokio::test]
async fn bare_limit_of_a_large_request_cools_no_key() {
    let provider = Provider::start(|request| if request.bytes < 1000 { yes() } else { Reply::Limited("60") }).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert!(matches!(node.ask(&"a".repeat(130_000)).await, Ended::Deferred { .. }));
    assert_eq!(node.ask("word").await, done("yes"));
    assert_eq!(provider.keys(), ["sk-one", "sk-two", "sk-one"]);
}

#[tokio::test]
async fn reasoning_goes_back_and_broken_arguments_do_not() {
    let call = |arguments| json!({"id": "c1", "type": "function", "function": {"name": "a", "arguments": arguments}});
    let message = move |arguments| json!({"role": "assistant", "content": null, "reasoning_content": "Hm.", "tool_calls": [call(arguments)]});
    let provider = Provider::start(move |request| match &request.body["messages"][2] {
        Value::Null => completion(&message("{")),
        back if *back == message("{}") => yes(),
        back => Reply::Fails(400, format!("not as it was sent: {back}")),
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert_eq!(node.says(&seat("ada"), "work").await, done("yes"));
    let requests = provider.requests();
    assert_eq!((requests.len(), &requests[1].body["messages"][3]["tool_call_id"]), (2, &json!("c1")));
}

#[tokio::test]
async fn empty_answer_does_not_break_the_next_turn() {
    let provider = Provider::start(|request| {
        let is_empty = |message: &Value| message["content"].as_str().is_none_or(str::is_empty);
        match request.body["messages"].as_array().unwrap().iter().any(is_empty) {
            true => Reply::Fails(400, "Assistant message must have either content or tool_calls".to_owned()),
            false if request.last().ends_with("one") => Reply::Says(String::new()),
            false => yes(),
        }
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    node.says(&seat("ada"), "one").await;
    assert_eq!((node.says(&seat("ada"), "two").await, provider.requests().len()), (done("yes"), 2));
}

#[tokio::test]
async fn azure_deployment_gets_its_url_and_its_key_header() {
    let provider = Provider::start(|_| yes()).await;
    for path in ["/deployments/d", "/deployments/d/", "/deployments/d/chat/completions"] {
        let mut company = company(&format!("{}{path}?api-version=2024-10-21", provider.url));
        company["providers"]["main"]["api_key_header"] = "api-key".into();
        company["providers"]["main"]["headers"] = json!({"X-Team": "all", "X-Site": "${TWO}"});
        company["roles"]["ada"]["headers"] = json!({"x-team": "adà"});
        assert_eq!(Fleet::new().node("n1", &company).await.ask("work").await, done("yes"));
        let request = provider.requests().pop().unwrap();
        assert_eq!(request.uri, "/v1/deployments/d/chat/completions?api-version=2024-10-21");
        let values = |name| {
            request
                .headers
                .get_all(name)
                .iter()
                .map(|value| str::from_utf8(value.as_bytes()).unwrap())
                .collect::<String>()
        };
        assert_eq!(["api-key", "authorization", "x-team", "x-site"].map(values), ["sk-one", "", "adà", "sk-two"]);
    }
}

#[test]
fn body_of_the_role_is_merged_over_that_of_the_provider() {
    let mut company = company("http://127.0.0.1:1");
    company["providers"]["main"]["body"] = json!({"seed": 1, "think": {"a": 1, "b": 2}, "parallel_tool_calls": false});
    company["roles"]["ada"]["body"] = json!({"seed": null, "think": {"b": 3}});
    let sent = |company: &Value, tools: &[Value], is_last| -> Value {
        serde_json::from_slice(&resolved(company).unwrap().request(&[json!("m")], tools, is_last)).unwrap()
    };
    let mut want = json!({"model": "m1", "think": {"a": 1, "b": 3}, "messages": ["m"]});
    assert_eq!(sent(&company, &[], true), want);
    (want["tools"], want["parallel_tool_calls"]) = (json!(["t"]), json!(false));
    assert_eq!(sent(&company, &[json!("t")], false), want);
    assert_eq!(sent(&company, &[json!("t")], true)["tool_choice"], "none");
    company["providers"]["main"]["body"]["tool_choice"] = Value::Null;
    assert_eq!(sent(&company, &[json!("t")], true), want);
}

#[test]
fn value_that_cannot_be_sent_is_named_without_its_content() {
    let mut company = company("${ONE}");
    assert_eq!(resolved(&company).err().unwrap(), "the provider main: base_url is not an HTTP URL");
    company["roles"]["ada"]["headers"] = json!({"X-A": "${ONE}\n${TWO}"});
    let want = "the provider main: the header X-A has characters that no header has";
    assert_eq!(resolved(&company).err().unwrap(), want);
}

#[tokio::test]
async fn usage_without_a_total_is_charged_whole() {
    let body = r#"{"choices":[{"message":{"content":"x"}}],"usage":{"prompt_tokens":5000,"completion_tokens":9000}}"#;
    let provider = Provider::start(move |_| Reply::Raw(200, vec![], body.to_owned())).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert_eq!(node.says(&seat("ada"), "work").await, done("x"));
    assert_eq!(node.used("ada").await.seat.month.spent, 14_000);
}

#[tokio::test]
async fn unknown_model_holds_the_work_with_the_providers_words_and_no_secret() {
    let provider = Provider::start(|_| Reply::Fails(404, "no model m1\n\u{1b}for sk-one, pin-1234".to_owned())).await;
    let mut company = company(&provider.url);
    company["providers"]["main"]["headers"] = json!({"X-Pin": "Bearer pin-1234"});
    let fleet = Fleet::new();
    let ended = fleet.node("n1", &company).await.says(&seat("ada"), "work").await;
    let why = "the provider main: status 404 Not Found: no model m1 for ***, ***".to_owned();
    assert_eq!((ended, provider.requests().len()), (Ended::Deferred { why }, 1));
}

#[tokio::test]
async fn bad_key_behind_status_400_cools_and_the_second_key_is_used() {
    let body = r#"[{"error":{"code":400,"message":"API key not valid. Please pass a valid API key."}}]"#;
    let refusal = move || Reply::Raw(400, vec![], body.to_owned());
    let provider =
        Provider::start(
            move |request| if request.key == "sk-two" && request.last().ends_with("one") { yes() } else { refusal() },
        )
        .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert_eq!((node.ask("one").await, node.cooling()), (done("yes"), [true, false]));
    // The second time, the words are remembered.
    for _ in 0..2 {
        let ended = node.ask("two").await;
        assert!(
            matches!(&ended, Ended::Deferred { why } if why.ends_with("Please pass a valid API key.")),
            "{ended:?}"
        );
    }
    assert_eq!(provider.keys(), ["sk-one", "sk-one", "sk-two", "sk-two", "sk-two"]);
}

#[tokio::test]
async fn provider_that_lacks_a_key_is_a_fault_of_the_configuration() {
    let provider = Provider::start(|_| Reply::Fails(401, "Invalid API Key".to_owned())).await;
    let (fleet, mut company) = (Fleet::new(), company(&provider.url));
    company["providers"]["main"]["api_keys"] = json!([]);
    fleet.send(&["work"]).await;
    assert!(fleet.holder(1, &company).await.waits_for(&fleet, Reason::Configuration).await.why.contains("401"));
}

#[tokio::test]
async fn short_limit_is_waited_on_the_node() {
    let mut replies = [briefly_limited(), yes(), briefly_limited(), yes()].into_iter();
    let (fleet, provider) = (Fleet::new(), Provider::start(move |_| replies.next().expect("a reply")).await);
    let node = fleet.node("n1", &with_one_key(&provider.url)).await;
    for _ in 0..2 {
        assert_eq!((node.ask("work").await, node.cooling()), (done("yes"), [false; 2]));
    }
}

#[tokio::test]
async fn key_that_rests_yields_to_the_next_one() {
    let provider = Provider::start(|request| if request.key == "sk-one" { Reply::Limited("10") } else { yes() }).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert_eq!([node.ask("one").await, node.ask("two").await], [done("yes"), done("yes")]);
    assert_eq!(provider.keys(), ["sk-one", "sk-two", "sk-two"]);
    assert_eq!(node.cooling(), [false; 2]);
}

#[tokio::test]
async fn oversized_answer_is_charged_and_is_a_fault_of_the_request() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Raw(200, vec![], "a".repeat(9 << 20))).await);
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert!(matches!(node.ask("talk").await, Ended::Failed { error } if error.contains("too large")));
    assert!(node.events().await[0]["tokens"].as_u64() > Some(client::estimate(8 << 20)));
    assert_eq!((provider.requests().len(), node.cooling()), (1, [false; 2]));
}

#[test]
fn every_example_of_the_guide_is_a_company_with_a_usable_provider() {
    let page = include_str!("../../../../../../docs/agents/providers.md");
    let examples: Vec<_> = page.split("```yaml\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect();
    assert!(examples.len() > 10);
    for example in examples {
        let mut document: Value = serde_saphyr::from_str(example).unwrap();
        document["name"] = "Acme".into();
        if document["roles"].is_null() {
            document["roles"] = json!({"ada": {}});
        }
        let company = Company::read(&document).unwrap_or_else(|problems| panic!("{example}{problems}"));
        assert!(company.warnings().is_empty(), "{example}");
        let values = Values::new(Default::default(), Arc::new(|_| Some("value".to_owned())));
        let applied = Applied { company, values, ..Arc::into_inner(applied(&document, ["", ""])).unwrap() };
        assert_eq!(client::SeatProvider::resolve(&applied, "ada").err(), None, "{example}");
    }
}
