//! How a delivery ends with what real providers and servers do.

use nodeproto::record::history::{Exchange, History};
use nodeproto::record::outcome::End;

use super::*;

fn finishing(reason: &str, message: &Value) -> Reply {
    let choice = json!({"finish_reason": reason, "message": message});
    Reply::Raw(200, Vec::new(), json!({"choices": [choice], "usage": {"total_tokens": 9}}).to_string())
}

#[tokio::test]
async fn cut_filter_refusal_and_last_round_are_outcomes_and_run_no_call() {
    let call = json!({"id": "c", "type": "function", "function": {"name": "mail__send", "arguments": "{}"}});
    let provider = Provider::start(move |request| match request.last().lines().last().unwrap() {
        "cut" => finishing("length", &json!({"content": "I will", "tool_calls": [call]})),
        "filter" => finishing("content_filter", &json!({"content": null})),
        "refuse" => finishing("stop", &json!({"content": null, "refusal": "I cannot."})),
        _ => Reply::Calls("mail__send", json!({})),
    })
    .await;
    let fleet = Fleet::new();
    let mut company = fleet.with_mail(&provider.url);
    company["roles"]["ada"]["max_rounds"] = 1.into();
    let holder = fleet.holder(1, &company).await;
    for (id, end, reply) in [
        ("cut", End::Cut, "I will"),
        ("filter", End::Filtered, ""),
        ("refuse", End::Refused, "I cannot."),
        ("call", End::OutOfRounds, ""),
    ] {
        fleet.send(&[id]).await;
        let outcome = fleet.outcome(id).await;
        assert_eq!((outcome.end, outcome.reply.as_deref(), outcome.calls.len()), (end, Some(reply), 0));
        assert_eq!(holder.node.events().await[0]["outcome"], end.name());
    }
    assert!(fleet.calls().is_empty());
    assert!(!provider.requests()[3].body.to_string().contains("\\nfilter"), "the history lacks the filtered text");
}

#[tokio::test]
async fn empty_reply_in_a_stored_history_does_not_fail_the_next_message() {
    let provider = Provider::start(|request| {
        match request.body["messages"].as_array().unwrap().iter().any(|message| message["content"] == "") {
            true => Reply::Fails(400, "Assistant message must have either content or tool_calls".to_owned()),
            false => Reply::Says("yes".to_owned()),
        }
    })
    .await;
    let fleet = Fleet::new();
    let (node, mut past) = (fleet.node("n1", &company(&provider.url)).await, History::new("ada", None));
    past.exchanges.push(Exchange { at: fleet.env.wall(), asked: "one".to_owned(), replied: String::new() });
    node.fleet_store.histories().put(&past).await.unwrap();
    assert_eq!(node.says(&seat("ada"), "two").await, done("yes"));
    assert_eq!(provider.requests()[0].body["messages"].as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn refused_message_is_a_dead_letter_at_once_and_those_beside_it_are_answered() {
    let provider = Provider::start(|request| match request.last().contains("poison") {
        true => Reply::Fails(400, "invalid character".to_owned()),
        false => Reply::Says("yes".to_owned()),
    })
    .await;
    let fleet = Fleet::new();
    fleet.send(&["a", "poison", "b"]).await;
    let _holder = fleet.holder(1, &company(&provider.url)).await;
    assert_eq!((fleet.outcome("a").await.end, fleet.outcome("b").await.end), (End::Done, End::Done));
    let dead = fleet.outcome("poison").await;
    assert_eq!(dead.end, End::DeadLetter);
    assert!(dead.error.unwrap().contains("invalid character"));
    assert_eq!(
        provider.requests().len(),
        11,
        "together, each alone, one without the history, and three tests of two refusals"
    );
}

#[tokio::test]
async fn oversized_reply_is_charged_once_and_ends_its_delivery() {
    let provider = Provider::start(|_| Reply::Raw(200, Vec::new(), "x".repeat(9 << 20))).await;
    let fleet = Fleet::new();
    fleet.send(&["a"]).await;
    let _holder = fleet.holder(1, &company(&provider.url)).await;
    let dead = fleet.outcome("a").await;
    assert_eq!((dead.end, provider.requests().len()), (End::DeadLetter, 1));
    assert!(dead.tokens.unwrap() > 2 << 20, "{dead:?}");
}

#[tokio::test]
async fn delivery_waits_a_minute_for_a_server_and_its_outcome_names_it() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Says("yes".to_owned())).await);
    let mut company = company(&provider.url);
    company["mcp_servers"] = json!({"mail": {"command": "false"}});
    fleet.send(&["a"]).await;
    let holder = fleet.holder(1, &company).await;
    assert!(holder.waits_for(&fleet, Reason::Tools).await.why.starts_with("the MCP server mail: "));
    assert!(provider.requests().is_empty());
    fleet.env.set_forward(Duration::from_secs(61));
    holder.apply(&company);
    let outcome = fleet.outcome("a").await;
    assert_eq!((outcome.end, outcome.missing_servers), (End::Done, vec!["mail".to_owned()]));
}

#[tokio::test]
async fn refusal_that_the_history_causes_does_not_end_the_message() {
    let provider = Provider::start(|request| match request.body.to_string().contains("flagged") {
        true => Reply::Fails(400, "content_filter".to_owned()),
        false => Reply::Says("flagged".to_owned()),
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    for text in ["one", "two"] {
        assert_eq!(node.says(&seat("ada"), text).await, done("flagged"));
    }
}

#[tokio::test]
async fn proxy_that_closes_each_connection_is_an_outage_without_a_cost() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1", listener.local_addr().unwrap());
    let _closing = tasks::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            drop(connection.readable().await);
        }
    });
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&url)).await;
    let ended = node.says(&seat("ada"), "work").await;
    assert!(matches!(ended, Ended::Deferred { .. }) && node.events().await.is_empty(), "{ended:?}");
}
