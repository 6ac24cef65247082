//! What a provider can send, and how large a turn can grow.

use super::*;

impl Rig {
    /// Expects that an order ends as a dead letter whose error names the limit.
    async fn is_given_up(&self, order: Value, limit: &Limit) {
        let outcome = self.turn(order).await;
        assert_eq!(outcome["end"], "dead_letter", "{:.500}", outcome.to_string());
        limit.is_named(&outcome["error"]);
    }

    /// What the model says about the results of an order's calls: their number, and the size and beginning of the last.
    pub(crate) async fn results(&self, order: Value) -> Value {
        let outcome = self.turn(order).await;
        serde_json::from_str(outcome["reply"].as_str().unwrap_or_else(|| panic!("{outcome}"))).unwrap()
    }
}

#[tokio::test]
async fn provider_is_read_below_each_limit_and_given_up_above() {
    let rig = Rig::start().await;
    reply_values(&rig).await;
    reply_size(&rig).await;
    reply_calls(&rig).await;
    answer_with_calls(&rig).await;
    rig.still_serves().await;
    compressed_reply(&rig).await;
}

/// A reply of 8 MB in tiny objects. Parsed, each of the million takes 600 bytes.
async fn reply_values(rig: &Rig) {
    let [bytes, values] = limits("a provider's reply");
    rig.still_serves().await;
    let before = rig.peak();
    rig.is_given_up(json!({"values": (bytes.most - 200) / 4}), &values).await;
    assert!(rig.grown(before) < 6 * bytes.most, "{} MiB more", rig.grown(before) / MIB);
    assert_eq!(rig.turn(json!({"values": values.most - 20})).await["reply"], "x");
}

async fn reply_size(rig: &Rig) {
    let ([bytes, _], kept) = (limits("a provider's reply"), limit("the reply in an outcome"));
    for length in [kept.most, bytes.most - 200] {
        let outcome = rig.turn(json!({"text": length})).await;
        let whole = Some(length).filter(|length| *length > kept.most);
        assert_eq!(
            (outcome["reply"].as_str().map(str::len), &outcome["reply_bytes"]),
            (Some(kept.most), &json!(whole))
        );
    }
    rig.is_given_up(json!({"endless": true}), &bytes).await;
}

async fn reply_calls(rig: &Rig) {
    let limit = limit("tool calls in one reply");
    assert_eq!(rig.results(json!({"calls": limit.most})).await["results"], limit.most);
    rig.is_given_up(json!({"calls": 30 * limit.most}), &limit).await;
}

async fn answer_with_calls(rig: &Rig) {
    let limit = limit("a reply with tool calls, as it is stored");
    assert_eq!(rig.results(json!({"calls": 1, "padding": limit.most - 1000})).await["results"], 1);
    rig.is_given_up(json!({"calls": 1, "padding": 4 * limit.most}), &limit).await;
}

/// The node asks for no compression, and inflates nothing: these 4 MB would become 4 GiB.
async fn compressed_reply(rig: &Rig) {
    let (before, id) = (rig.peak(), rig.order(&json!({"gzip": true})).await);
    let why = |state: &Value| state["waiting"]["since"].is_string().then(|| state["waiting"]["why"].clone());
    let why = rig.until_message(&id, why).await;
    assert!(why.as_str().unwrap().contains("the provider p"), "{why}");
    assert!(rig.grown(before) < 64 * MIB, "{} MiB more", rig.grown(before) / MIB);
}

#[tokio::test]
#[ignore = "slow: its turns have 10,000 calls and 32 MiB"]
async fn turn_ends_below_its_limits_and_is_given_up_at_them() {
    let rig = Rig::start().await;
    let [calls, bytes, _] = limits("all replies and results of one turn");
    rig.apply(json!({"t": {"command": "python3", "args": [rig::SCRIPT, "stdio"]}}), json!({"max_rounds": 1000})).await;
    assert_eq!(rig.results(json!({"calls": calls.most, "at_once": 1000})).await["results"], calls.most);
    rig.is_given_up(json!({"calls": 100 * calls.most, "at_once": 1000}), &calls).await;
    let large =
        |calls: usize| json!({"calls": calls, "at_once": 500, "tool": "t__make", "arguments": {"text": 64 << 10}});
    let fit = bytes.most / (64 << 10) - 2;
    assert_eq!(rig.results(large(fit)).await["results"], fit);
    rig.is_given_up(large(100 * fit), &bytes).await;
    rig.still_serves().await;
}
