//! The shapes of answers, and the messages that go back.
//!
//! `recorded_reply_of_llama_cpp_is_read` has real replies. The other ones are written in the shape of their provider.

use serde_json::{Value, json};

use super::*;

fn answer(choice: &Value) -> Answer {
    replied(200, &json!({"choices": [choice]}).to_string()).unwrap().answer
}

fn call(id: &str, arguments: Value) -> Value {
    json!({"id": id, "type": "function", "function": {"name": "find", "arguments": arguments}})
}

/// An object with further fields.
fn with(mut object: Value, further: &Value) -> Value {
    object.as_object_mut().unwrap().extend(further.as_object().unwrap().clone());
    object
}

#[test]
fn each_provider_gets_back_what_it_wants_and_nothing_else() {
    let none = || json!({});
    let thinking = json!([{"type": "thinking", "thinking": [{"type": "text", "text": "Hm."}]}]);
    let details = json!({"reasoning": "Hm.", "reasoning_details": [{"type": "reasoning.encrypted", "data": "e30="}]});
    let signature = json!({"extra_content": {"google": {"thought_signature": "AY89"}}});
    // The fields of the message that stay and that go back, then those of the call.
    for (provider, stays, returns, call_stays, call_returns) in [
        ("OpenAI", json!({"content": null, "refusal": null, "annotations": []}), none(), none(), none()),
        ("Azure OpenAI", json!({"refusal": null, "annotations": []}), none(), none(), none()),
        ("OpenRouter", json!({"content": "", "refusal": null}), details, json!({"index": 0}), none()),
        ("DeepSeek", json!({"content": ""}), json!({"reasoning_content": ""}), json!({"index": 0}), none()),
        ("Mistral", none(), json!({"content": thinking}), json!({"index": 0, "type": null}), none()),
        ("Gemini", none(), none(), none(), signature),
        ("Anthropic", json!({"content": "", "audio": null}), none(), none(), none()),
        ("vLLM", json!({"function_call": null, "reasoning": null}), none(), none(), none()),
        ("Ollama", json!({"content": ""}), json!({"reasoning": "Hm."}), json!({"index": 0}), none()),
        ("llama.cpp", json!({"content": ""}), json!({"reasoning_content": "Hm."}), none(), none()),
    ] {
        let plain_call = call("a1b2c3d4e", json!(r#"{"q": 1}"#));
        let sent_call = with(with(plain_call.clone(), &call_stays), &call_returns);
        let message = with(with(json!({"role": "assistant", "tool_calls": [sent_call]}), &stays), &returns);
        let read = answer(&json!({"message": message, "finish_reason": "tool_calls"}));
        assert_eq!((&*read.text, &*read.calls[0].name, read.finish), ("", "find", Finish::Complete), "{provider}");

        let stored: Answer = serde_json::from_value(json!(read)).unwrap();
        let back = |call: Value| json!({"role": "assistant", "content": null, "tool_calls": [call]});
        assert_eq!(stored.message(false), back(plain_call.clone()), "{provider}");
        assert_eq!(stored.message(true), with(back(with(plain_call, &call_returns)), &returns), "{provider}");
    }
}

#[test]
fn recorded_reply_of_llama_cpp_is_read() {
    let body = r#"{"choices":[{"finish_reason":"length","index":0,"message":{"role":"assistant","content":"The capital of"}}],
        "created":1798260448,"model":"smollm2.gguf","system_fingerprint":"b1-3c585b3","object":"chat.completion",
        "usage":{"completion_tokens":3,"prompt_tokens":37,"total_tokens":40,"prompt_tokens_details":{"cached_tokens":36}}}"#;
    let answer = replied(200, body).unwrap().answer;
    assert_eq!((&*answer.text, answer.finish, answer.tokens), ("The capital of", Finish::Cut, 40));

    let body = r#"{"choices":[{"finish_reason":"tool_calls","index":0,"message":{"role":"assistant","content":"","tool_calls":
        [{"type":"function","function":{"name":"f","arguments":"{}"},"id":"u3GSRgbjMsqbfUglecBs2LUH9Jq4pIwM"}]}}]}"#;
    let calls = replied(200, body).unwrap().answer.calls;
    assert_eq!((&*calls[0].id, &*calls[0].name, calls.len()), ("u3GSRgbjMsqbfUglecBs2LUH9Jq4pIwM", "f", 1));
}

#[test]
fn parts_are_joined_without_the_reasoning() {
    let parts = json!([{"type": "thinking", "text": "Hm."}, {"type": "text", "text": "fi"}, {"text": "n"}, "e"]);
    let read = answer(&json!({"message": {"content": parts, "tool_calls": null}}));
    assert_eq!(read.message(true), json!({"role": "assistant", "content": "fine"}));
}

#[test]
fn cut_filter_and_refusal_are_told_apart_and_call_nothing() {
    for (message, reason, finish, text) in [
        (json!({"content": "Ha"}), "length", Finish::Cut, "Ha"),
        (json!({"content": "Ha"}), "model_length", Finish::Cut, "Ha"),
        (json!({"content": null}), "content_filter", Finish::Filtered, ""),
        (json!({"content": null, "refusal": "No."}), "stop", Finish::Refused, "No."),
        (json!({"content": [{"type": "refusal", "refusal": "No."}]}), "stop", Finish::Refused, "No."),
    ] {
        let message = with(message, &json!({"tool_calls": [call("a", json!("{}"))]}));
        let read = answer(&json!({"message": message, "finish_reason": reason}));
        assert_eq!((read.finish, &*read.text, read.calls.len()), (finish, text, 0), "{reason}");
    }
    assert_eq!(answer(&json!({"finish_reason": "content_filter: PROHIBITED_CONTENT"})).finish, Finish::Filtered);
}

#[test]
fn no_message_goes_back_empty() {
    assert_eq!(answer(&json!({"message": {"content": " \n"}})).message(true)["content"], "(no reply)");
    let call = Call { id: "a".to_owned(), ..Call::default() };
    assert_eq!(call.result(""), json!({"role": "tool", "tool_call_id": "a", "content": "(no output)"}));
    assert_eq!(call.result("7")["content"], "7");
}

#[test]
fn broken_arguments_go_back_as_an_empty_object() {
    for (arguments, kept, back) in [
        (json!("{"), "{", "{}"),
        (json!(""), "", "{}"),
        (json!(null), "", "{}"),
        (json!("[1]"), "[1]", "{}"),
        (json!({"q": 1}), r#"{"q":1}"#, r#"{"q":1}"#),
    ] {
        let read = answer(&json!({"message": {"tool_calls": [call("a", arguments)]}}));
        assert_eq!(read.calls[0].arguments, kept);
        assert_eq!(read.message(true)["tool_calls"][0]["function"]["arguments"], back);
    }
}

#[test]
fn every_call_gets_its_own_id_and_a_name_that_providers_accept() {
    let calls = [call("a", json!("")), call("a", json!("")), call("", json!("")), json!({"function": {"name": "a.b"}})];
    let body = json!({"choices": [{"message": {"tool_calls": calls}}]}).to_string();
    let round = |sent| read(200, |_| None, body.as_bytes(), sent, Timestamp::UNIX_EPOCH).unwrap().answer;
    let (first, second) = (round(100), round(200));
    let made: std::collections::BTreeSet<_> =
        first.calls[1..].iter().chain(&second.calls[1..]).map(|call| &call.id).collect();
    assert_eq!((&*first.calls[0].id, made.len()), ("a", 6));
    assert!(made.iter().all(|id| id.len() == 9 && id.bytes().all(|byte| byte.is_ascii_alphanumeric())));
    assert_eq!(first.message(true)["tool_calls"][3]["function"]["name"], "a_b");
}

#[test]
fn usage_is_read_in_every_form_or_estimated() {
    for (usage, counted, is_miscounted) in [
        (r#"{"prompt_tokens":5000,"completion_tokens":9000}"#, Some(14_000), false),
        (r#"{"input_tokens":5000,"output_tokens":9000,"total_tokens":0}"#, Some(14_000), false),
        (r#"{"total_tokens":14000.0}"#, Some(14_000), false),
        (r#"{"total_tokens":"14000"}"#, Some(14_000), false),
        (r#"{"prompt_tokens":5000,"completion_tokens":10,"total_tokens":14000}"#, Some(14_000), false),
        ("null", None, false),
        (r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#, None, true),
        (r#"{"total_tokens":-1}"#, None, true),
        (r#"{"total_tokens":18446744073709551615}"#, None, true),
    ] {
        let body = format!(r#"{{"choices":[{{"message":{{"content":"x"}}}}],"usage":{usage}}}"#);
        let read = replied(200, &body).unwrap();
        let tokens = counted.unwrap_or_else(|| estimate(SENT + body.len()));
        assert_eq!((read.answer.tokens, read.is_miscounted), (tokens, is_miscounted), "{usage}");
    }
}

#[test]
fn think_block_is_left_out_of_the_text_and_goes_back_with_a_call() {
    let quoted = "Write:\n<think>\n</think>\n\nThat is all.";
    for (content, text) in
        [("\n<think>Hm.</think>\n\nYes", "Yes"), ("Hm.\n</think>\n\nYes", "Yes"), ("<think>Hm", ""), (quoted, quoted)]
    {
        let read = answer(&json!({"message": {"content": content, "tool_calls": [call("c", json!("{}"))]}}));
        assert_eq!((&*read.text, &read.message(true)["content"]), (text, &json!(content)));
    }
}

#[test]
fn answer_that_ends_in_half_an_emoji_is_read() {
    let read = replied(200, r#"{"choices": [{"message": {"content": "Yes \ud83d"}}]}"#).unwrap();
    assert_eq!(read.answer.text, "Yes \u{fffd}");
}

#[test]
fn answer_that_stops_inside_its_think_block_is_cut() {
    for (content, reason, finish) in [
        (json!("\n<think>Hm"), json!("stop"), Finish::Cut),
        (json!([{"type": "text", "text": "<think>"}]), json!(null), Finish::Cut),
        (json!("<think>Hm"), json!("content_filter"), Finish::Filtered),
        (json!("<think>Nothing to say.</think>"), json!("stop"), Finish::Complete),
        (json!("Write <think> first."), json!("stop"), Finish::Complete),
    ] {
        let read = answer(&json!({"message": {"content": content}, "finish_reason": reason}));
        assert_eq!(read.finish, finish, "{content}");
    }
}
