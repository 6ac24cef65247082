//! A provider's reply, and the header `Retry-After`.

use std::collections::BTreeSet;

use coordproto::input::json_text;
use coordproto::record::cooldown::CAP;
use jiff::Timestamp;
use nodeproto::chat::{self, Answer, Finish, Owner};
use nodeproto::record::journal::{Entry, Round};
use serde_json::{Value, json};

const SENT: usize = 400;

/// Reads `status|header|body`. The header is `Retry-After`, or `Retry-After-Ms` after an `m`.
pub(crate) fn check(bytes: &[u8]) {
    let mut parts = bytes.splitn(3, |byte| *byte == b'|');
    let mut text = || String::from_utf8_lossy(parts.next().unwrap_or_default());
    let (status, wait) = (text().parse().unwrap_or(200), text());
    let body = parts.next().unwrap_or_default();
    let now = Timestamp::from_second(1_700_000_000).unwrap();

    let header = |name: &str| if name == "retry-after" { Some(&*wait) } else { wait.strip_prefix('m') };
    let tree: Value = serde_json::from_str(&json_text(body)).unwrap_or_default();
    let tokens = match chat::read(status, header, body, SENT, now) {
        Ok(completion) => {
            assert!((200..300).contains(&status) && tree["choices"][0].is_object(), "an answer from nothing");
            assert!(tree["choices"][0]["error"].is_null(), "an answer from an error");
            assert!(completion.answer.tokens > 0, "a round is never free");
            answer(&completion.answer, &tree["choices"][0]["message"], now);
            completion.answer.tokens
        }
        Err(failure) => {
            assert!(failure.wait.is_none_or(|wait| wait <= CAP));
            assert!(!failure.is_rate_limit || failure.owner == Owner::Key);
            if let Ok(seconds) = wait.parse::<u16>() {
                assert_eq!(failure.wait, Some(std::time::Duration::from_secs(seconds.into())));
            }
            failure.tokens
        }
    };
    assert!(tokens <= 2 * (2_000_000 + SENT + body.len()) as u64, "one reply empties a budget: {tokens}");
}

/// The answer can be stored, and its message is one that a provider takes back.
fn answer(answer: &Answer, sent: &Value, now: Timestamp) {
    if let Some(text) = sent["content"].as_str() {
        let after_reasoning = text.match_indices("</think>").map(|(at, end)| text[at + end.len()..].trim_start());
        let is_all_reasoning = text.trim_start().starts_with("<think>") && !text.contains("</think>");
        assert!(is_all_reasoning || after_reasoning.chain([text]).any(|reply| answer.text.starts_with(reply)));
    }
    let asked = sent["tool_calls"].as_array().filter(|_| answer.finish == Finish::Complete).map_or(0, Vec::len);
    let ids: BTreeSet<&str> = answer.calls.iter().map(|call| &*call.id).filter(|id| !id.trim().is_empty()).collect();
    assert_eq!((answer.calls.len(), ids.len()), (asked, asked), "each call has an id of its own");
    let entry = Entry::Round(Round::new(now, "main", answer.clone(), false, Vec::new()));
    assert_eq!(serde_json::from_slice::<Entry>(&serde_json::to_vec(&entry).unwrap()).unwrap(), entry);

    for is_same_provider in [true, false] {
        let message = answer.message(is_same_provider);
        assert_eq!(message["role"], "assistant");
        assert!(asked > 0 || !message["content"].as_str().unwrap().trim().is_empty());
        for call in message["tool_calls"].as_array().into_iter().flatten() {
            let text = |name: &str| call["function"][name].as_str().unwrap();
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
            assert!(!text("name").is_empty() && text("name").bytes().all(is_plain));
            assert!(serde_json::from_str::<Value>(text("arguments")).unwrap().is_object());
        }
        let echo = json!({"choices": [{"message": message}]}).to_string();
        let again = chat::read(200, |_| None, echo.as_bytes(), SENT, now).unwrap().answer;
        assert!(again.calls.iter().map(|call| &call.id).eq(answer.calls.iter().map(|call| &call.id)));
    }
}
