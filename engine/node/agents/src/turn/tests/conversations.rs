//! Turns and histories of deliveries with a key.

use nodeproto::record::outcome::End;

use super::asks::{bob_does, colleagues, says};
use super::held::has_result;
use super::*;
use crate::inbox;

/// For each request, the texts of its deliveries. A bar ends those of an earlier turn.
fn prompts(provider: &Provider) -> Vec<String> {
    let texts = |message: &Value| {
        let lines = message["content"].as_str().unwrap().lines().take_while(|line| !line.starts_with("[Before"));
        Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with("From "))).join(" ")
    };
    let prompt = |request: &provider::Request| {
        let messages = request.body["messages"].as_array().unwrap().iter();
        Vec::from_iter(messages.filter(|message| message["role"] == "user").map(texts)).join(" | ")
    };
    provider.requests().iter().map(prompt).collect()
}

#[tokio::test]
async fn turns_and_histories_keep_conversations_apart_also_on_the_next_holder() {
    let (provider, fleet) = (Provider::start(|_| says("yes")).await, Fleet::new());
    for (token, texts) in [(1, &["a1", "b1", "x1", "a2", "x2"][..]), (2, &["x3", "b2", "a3"])] {
        for text in texts {
            fleet.send_in(Some(&text[..1]).filter(|key| *key != "x"), text).await;
        }
        fleet.at_rest(&fleet.holding(token, &["ada"], &company(&provider.url)).await).await;
    }
    assert_eq!(prompts(&provider), ["a1 a2", "b1", "x1 x2", "x1 x2 | x3", "b1 | b2", "a1 a2 | a3"]);
}

#[tokio::test]
async fn key_reaches_tools_and_survives_a_dead_letter() {
    let mut refuses = true;
    let provider = Provider::start(move |request| match request.last() {
        text if text.ends_with("a2") && refuses => Reply::Fails(400, "this input is invalid".to_owned()),
        text if has_result(request) || text == "Reply with OK." => says("yes"),
        text => {
            refuses &= !text.ends_with("x1");
            Reply::Calls("mail__send", json!({}))
        }
    })
    .await;
    let fleet = Fleet::new();
    let holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
    for (key, text, end) in [(Some("a"), "a1", End::Done), (Some("a"), "a2", End::DeadLetter), (None, "x1", End::Done)]
    {
        fleet.send_in(key, text).await;
        assert_eq!(fleet.outcome(text).await.end, end);
    }
    assert_eq!(inbox::replay(&holder.node.fleet_store, "ada", "a2").await, Ok(true));
    assert_eq!(fleet.outcome("a2").await.end, End::Done);
    assert_eq!(prompts(&provider).last().unwrap(), "a1 | a2");
    let keys = Vec::from_iter(fleet.calls().iter().map(|call| call["_meta"].get("crewlet/conversation").cloned()));
    assert_eq!(keys, [Some(json!("a")), None, Some(json!("a"))]);
}

#[tokio::test]
async fn erased_conversation_is_gone_from_the_next_turn_of_every_seat() {
    let (provider, fleet) = (bob_does(|_| says("seven")).await, Fleet::new());
    let node = fleet.holding(1, &["ada", "bob"], &colleagues(&provider.url)).await;
    let mut histories = Vec::new();
    for text in ["a1", "a2"] {
        fleet.send_in(Some("a"), text).await;
        fleet.at_rest(&node).await;
        histories.push(fleet.join("eraser").await.conversations().erase(&"a".parse().unwrap()).await.unwrap());
    }
    assert_eq!(histories, [["ada", "bob"]; 2]);
    let earlier_turns = Vec::from_iter(prompts(&provider).iter().map(|prompt| prompt.matches('|').count()));
    assert_eq!(earlier_turns, [0, 0, 0, 1, 0, 0, 0, 1], "only each answer has a history");
}

#[tokio::test]
async fn history_of_a_conversation_fences_an_earlier_holder() {
    let (provider, fleet) = (Provider::start(|_| says("yes")).await, Fleet::new());
    let node = fleet.node("n1", &company(&provider.url)).await;
    for (token, text, ended) in [(2, "a1", done("yes")), (2, "b1", done("yes")), (1, "a2", Ended::Fenced)] {
        let key = text[..1].parse().unwrap();
        let deliveries = [Delivery { id: text.to_owned(), ..delivery(text) }];
        assert_eq!(node.attempt(&Seat::new("ada", token, []), Some(&key), &deliveries).await, ended);
    }
    assert_eq!(prompts(&provider), ["a1", "b1"]);
}

#[tokio::test]
async fn seat_that_requires_a_conversation_gets_only_asks_with_a_key() {
    let (provider, fleet) = (bob_does(|_| says("seven")).await, Fleet::new());
    let mut company = colleagues(&provider.url);
    company["roles"]["bob"]["require_conversation"] = true.into();
    let _node = fleet.holding(1, &["ada"], &company).await;
    for (key, id, asks) in [(None, "x1", 0), (Some("a"), "a1", 1)] {
        fleet.send_in(key, id).await;
        assert_eq!(fleet.outcome(id).await.follows.len(), asks);
    }
}
