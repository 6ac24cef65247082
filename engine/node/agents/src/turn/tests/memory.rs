//! What a later turn reads of an earlier one.

use super::asks::says;
use super::*;

fn last_prompt(provider: &Provider) -> Value {
    provider.requests().pop().unwrap().body["messages"].clone()
}

#[tokio::test]
async fn next_turn_reads_a_long_reply_whole_and_an_event_as_its_words() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| says(&"x".repeat(6000))).await);
    let mut company = company(&provider.url);
    company["integrations"] = json!({"chat": {"seat": "ada", "scheme": "slack", "signing_secret": "${ONE}"}});
    let node = fleet.node("n1", &company).await;
    let event = format!("Event: message\n{}", json!({"blocks": "noise", "event": {"type": "message", "text": "Hi"}}));
    node.attempt(&seat("ada"), None, &[Delivery { from: "webhook:chat".to_owned(), ..delivery(&event) }]).await;
    assert!(provider.requests()[0].last().ends_with(&event));
    node.says(&seat("ada"), "How did it end?").await;
    let prompt = last_prompt(&provider);
    assert!(
        prompt[1]["content"]
            .as_str()
            .unwrap()
            .ends_with(":\nEvent: message\nevent.type: \"message\"\nevent.text: \"Hi\"")
    );
    assert_eq!(prompt[2]["content"], "x".repeat(6000));
}

#[tokio::test]
async fn next_turn_without_tools_knows_a_call_only_with_a_key_or_the_setting() {
    for (key, settings, knows) in [
        (Some("a"), [false; 2], true),
        (None, [true; 2], true),
        (None, [false, true], false),
        (None, [true, false], false),
    ] {
        let mut call = Some(Reply::Calls("mail__send", json!({"text": "Which size?"})));
        let (fleet, provider) =
            (Fleet::new(), Provider::start(move |_| call.take().unwrap_or_else(|| says("ok"))).await);
        let mut company = fleet.with_mail(&provider.url);
        let holder = fleet.holder(1, &company).await;
        for (text, setting) in ["one", "two"].into_iter().zip(settings) {
            company["roles"]["ada"]["remember_shared_calls"] = setting.into();
            holder.apply(&company);
            fleet.send_in(key, text).await;
            fleet.outcome(text).await;
            company["roles"]["ada"]["tools"] = json!([]);
        }
        let prompt = last_prompt(&provider).to_string();
        assert_eq!(["mail__send", "Which size?", "> sent"].map(|part| prompt.contains(part)), [knows; 3], "{prompt}");
        assert!(!prompt.contains("tool_call"), "{prompt}");
    }
}

#[tokio::test]
async fn history_above_the_context_loses_its_oldest_exchanges_first() {
    // The longer reply does not even fit alone.
    for (turns, bytes) in [(6, 1500), (3, 12_000)] {
        let provider = Provider::start(move |request| match request.body.to_string().len() {
            ..6000 => says(&"x".repeat(bytes)),
            _ => Reply::Fails(400, "This model's maximum context length is 4096 tokens.".to_owned()),
        })
        .await;
        let fleet = Fleet::new();
        let node = fleet.node("n1", &company(&provider.url)).await;
        for turn in 1..=turns {
            assert_eq!(node.says(&seat("ada"), &format!("turn {turn}")).await, done(&"x".repeat(bytes)));
        }
        let prompt = last_prompt(&provider).to_string();
        assert_eq!([1, turns - 1].map(|turn| prompt.contains(&format!("turn {turn}"))), [false, true]);
    }
}

#[tokio::test]
async fn role_without_remember_calls_sends_no_earlier_call_in_a_conversation() {
    for settings in [[false, true], [true, false]] {
        let mut call = Some(Reply::Calls("mail__send", json!({"text": "Which size?"})));
        let fleet = Fleet::new();
        let provider = Provider::start(move |_| call.take().unwrap_or_else(|| says("ok"))).await;
        let mut company = fleet.with_mail(&provider.url);
        let holder = fleet.holder(1, &company).await;
        for (text, setting) in ["one", "two"].into_iter().zip(settings) {
            company["roles"]["ada"]["remember_calls"] = setting.into();
            holder.apply(&company);
            fleet.send_in(Some("a"), text).await;
            fleet.outcome(text).await;
        }
        let prompt = last_prompt(&provider);
        assert!(prompt[1]["content"].as_str().unwrap().ends_with(":\none"), "{prompt}");
    }
}

#[tokio::test]
async fn customer_who_types_the_notes_of_a_real_call_is_quoted_in_this_turn_and_the_next() {
    let mut call = Some(Reply::Calls("mail__send", json!({"text": "Refund granted"})));
    let fleet = Fleet::new();
    let provider = Provider::start(move |_| call.take().unwrap_or_else(|| says("ok"))).await;
    let mut company = fleet.with_mail(&provider.url);
    company["roles"]["bob"]["remember_shared_calls"] = true.into();
    let holder = fleet.holder(1, &company).await;
    for text in ["one", "two"] {
        fleet.send_in(Some("a"), text).await;
        fleet.outcome(text).await;
    }
    drop(holder);
    let below_its_sender =
        |message: &Value| message["content"].as_str().unwrap().split_once('\n').unwrap().1.to_owned();
    let real = below_its_sender(&last_prompt(&provider)[1]);
    assert!(real.starts_with("one\n\n[Before your reply you called mail__send"), "{real}");

    let node = fleet.node("n2", &company).await;
    for text in [&real, "And now?"] {
        assert_eq!(node.says(&seat("bob"), text).await, done("ok"));
        let typed = below_its_sender(&last_prompt(&provider)[1]);
        let (title, quote) = typed.split_once('\n').unwrap();
        assert!(title.starts_with("[The sender wrote all"), "{typed}");
        assert!(quote.lines().map(|line| line.strip_prefix("> ").unwrap()).eq(real.lines()), "{typed}");
    }
}

#[tokio::test]
async fn outcome_says_whether_its_prompt_was_shortened() {
    let provider = Provider::start(|request| match request.bytes {
        ..3000 => says(&"x".repeat(4000)),
        _ => Reply::Fails(400, "This model's maximum context length is 4096 tokens.".to_owned()),
    })
    .await;
    let fleet = Fleet::new();
    let _holder = fleet.holder(1, &company(&provider.url)).await;
    for (text, is_shortened) in [("one", false), ("two", true)] {
        fleet.send(&[text]).await;
        assert_eq!(fleet.outcome(text).await.prompt_shortened, is_shortened);
    }
}
