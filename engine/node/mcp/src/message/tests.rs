//! What is kept of a message, and what the model then reads.

mod any_message;

use serde_json::{Value, json};

use super::super::content;
use super::*;

fn kept(text: &str, chunk: usize) -> Result<Vec<u8>, Excess> {
    let mut message = Message::default();
    text.as_bytes().chunks(chunk).for_each(|bytes| message.feed(bytes));
    message.finish()
}

/// What is kept of an answer with this result. The id and `isError` follow the large part.
fn result(members: &str) -> Value {
    let text = format!(r#"{{"jsonrpc": "2.0", "result": {{{members}, "isError": true}}, "id": 7}}"#);
    let kept = kept(&text, 4099).unwrap();
    assert!(kept.len() < 3 * CONTENT_BYTES, "{}", kept.len());
    let mut message: Value = serde_json::from_slice(&kept).unwrap();
    assert_eq!((&message["id"], &message["result"]["isError"]), (&json!(7), &json!(true)));
    message["result"].take()
}

#[test]
fn small_message_keeps_its_meaning_in_chunks_of_any_size() {
    let odd = json!({"content": [{"data": "a \" \\ ,]}", "blob": [1]}], "id": {"result": "é😀"}});
    let texts = json!([{"type": "text", "text": "a b\n"}, {"type": "text", "text": "data"}]);
    for message in [
        json!({"id": "a,b", "result": {"content": texts, "structuredContent": odd}}),
        json!({"id": 1, "result": {"tools": [odd]}}),
        json!({"method": "notifications/message", "params": odd}),
        json!({"id": 1, "result": {"content": "a text", "structuredContent": 5}}),
    ] {
        for (text, chunk) in [(message.to_string(), 1), (format!("{message:#}"), 7)] {
            assert_eq!(serde_json::from_slice::<Value>(&kept(&text, chunk).unwrap()).unwrap(), message);
        }
    }
    assert_eq!(kept("Listening on \"stdio]: {", 3).unwrap(), b"Listening on \"stdio]: {");
}

#[test]
fn large_structure_leaves_its_beginning_as_a_text() {
    let rows = format!("[{}0]", r#"{"n": 1, "s": "é,]"}, "#.repeat(100_000));
    let read = content::text(&result(&format!(r#""content": [], "structuredContent": {{"rows": {rows}}}"#)));
    assert!(read.starts_with(r#"{"rows":[{"n":1,"s":"é,]"},{"n":1,"#) && read.len() > 64 << 10, "{read:.99}");
    let both = result(&format!(r#""structuredContent": {rows}, "content": [{{"type": "text", "text": "said"}}]"#));
    assert!(content::text(&both).starts_with("said\n[{\"n\":1,"));
}

#[test]
fn long_text_is_cut_between_its_characters() {
    for (written, letter) in [("é", "é"), ("😀", "😀"), (r"\ud83d\ude00", "😀"), (r"\u0001", "\u{1}"), (r"\\", "\\")]
    {
        for shift in [0, 1, 3] {
            let text = "x".repeat(shift) + &written.repeat(CONTENT_BYTES / written.len() + 99);
            let read = content::text(&result(&format!(r#""content": [{{"text": "{text}", "type": "text"}}]"#)));
            assert!(read.len() > 64 << 10 && read.len() <= CONTENT_BYTES + 4, "{written}: {}", read.len());
            assert_eq!(read[shift..].replace(letter, ""), "", "{written}");
        }
    }
}

#[test]
fn large_image_leaves_room_for_the_text_after_it() {
    let image = format!(r#"{{"data": "{}", "type": "image", "mimeType": "image/png"}}"#, "A".repeat(2 << 20));
    let read = content::text(&result(&format!(r#""content": [{image}, {{"type": "text", "text": "a cat"}}]"#)));
    assert_eq!(read, "[image left out: image/png]\na cat");
}

#[test]
fn parts_that_are_not_kept_leave_a_note() {
    let parts = vec![r#"{"type": "text", "text": "a"}"#; 100_000].join(", ");
    let read = content::text(&result(&format!(r#""content": [{parts}]"#)));
    assert!(read.starts_with("a\na\n") && read.ends_with("a\n[further parts left out]"), "{read:.99}");
}

#[test]
fn message_above_a_limit_keeps_only_the_id_that_it_answers() {
    let with = |values: usize| format!(r#"{{"result": {{"tools": [{}0]}}, "id": "a,b" }}"#, "0,".repeat(values - 5));
    assert_eq!(coordproto::input::json_values(with(JSON_VALUES_MAX).as_bytes()), JSON_VALUES_MAX);
    assert_eq!(kept(&with(JSON_VALUES_MAX), 999).unwrap(), with(JSON_VALUES_MAX).as_bytes());
    let mut message = Message::default();
    message.feed(with(JSON_VALUES_MAX + 1).as_bytes());
    assert_eq!((message.excess(), message.answers(), message.kept.len()), (Some(Excess::Values), Some("\"a,b\""), 0));

    let mut request = Message::default();
    request.feed(br#"{"id": 1, "method": "ping"}"#);
    assert_eq!(request.answers(), None);
}

#[test]
fn error_of_a_server_with_the_same_code_stands_for_no_limit() {
    for excess in [Excess::Bytes, Excess::Values] {
        let answer: Value = serde_json::from_str(&excess.answer("1")).unwrap();
        assert_eq!(Excess::of_error(excess.code(), answer["error"]["message"].as_str().unwrap()), Some(excess));
        assert_eq!(Excess::of_error(excess.code(), "too large"), None);
    }
}

#[test]
fn result_of_the_filesystem_server_is_read_once() {
    let read = |part: &str, copy: &str| {
        content::text(&result(&format!(r#""content": [{part}], "structuredContent": {{"content": {copy}}}"#)))
    };
    // The escapes of the longer text exceed what is kept of a structure.
    for lines in [1, 30_000] {
        let text = "\"\n".repeat(lines);
        assert!(read(&json!({"type": "text", "text": text}).to_string(), &json!(text).to_string()) == text, "{lines}");
        let image = format!(r#"{{"type":"image","data":"{}","mimeType":"image/png"}}"#, "QUJD".repeat(lines));
        assert_eq!(format!("{:.99}", read(&image, &format!("[{image}]"))), "[image left out: image/png]");
    }
    assert_eq!(read(r#"{"type":"text","text":"found"}"#, r#""more""#), "found\n{\"content\":\"more\"}");
}
