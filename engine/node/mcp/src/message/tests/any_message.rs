//! Any bytes as a server's message and as its stream of events, against `serde_json`. `tests/fuzz` runs this check too.

use serde_json::Value;

use crate::events::Events;
use crate::message::Message;

/// The first of these marks stands for a text that ends just before the cut of `structuredContent`, or of `content`.
const FILLERS: [(&[u8], usize); 2] = [(b"<s>", (96 << 10) - 16), (b"<c>", (512 << 10) - 4)];

pub(crate) fn check(bytes: &[u8]) {
    let events = |chunk| {
        let mut events = Events::default();
        bytes.chunks(chunk).flat_map(|bytes| events.feed(bytes)).collect::<Vec<_>>()
    };
    assert_eq!(events(1), events(usize::MAX));

    let filler = FILLERS.iter().find_map(|(mark, size)| Some((bytes.windows(3).position(|at| at == *mark)?, *size)));
    let sent = filler
        .map_or_else(|| bytes.to_vec(), |(at, size)| [&bytes[..at], &vec![b'x'; size], &bytes[at + 3..]].concat());
    let mut message = Message::default();
    sent.chunks(7).for_each(|bytes| message.feed(bytes));
    let answers = message.answers().map(serde_json::from_str::<Value>);
    let kept = message.finish().unwrap();
    let Ok(whole) = serde_json::from_slice::<Value>(&sent) else { return };
    let read: Value = serde_json::from_slice(&kept).expect("valid JSON stays valid");
    assert_eq!((&read["id"], &read["result"]["isError"]), (&whole["id"], &whole["result"]["isError"]));

    let text = String::from_utf8_lossy(bytes);
    if let Some(id) = answers.filter(|_| !text.contains("\\u")) {
        assert_eq!(id.unwrap(), whole["id"]);
    }
    if filler.is_none() && !text.contains("\"data\"") && !text.contains("\"blob\"") {
        assert_eq!(read, whole);
        let event = Events::default().feed(format!("data: {whole}\r\n\r\n").as_bytes()).remove(0);
        assert!(event.data == Some(whole.to_string()) || text.contains("\\u"));
    }
}

#[test]
fn any_valid_message_stays_valid_and_keeps_its_id() {
    crate::mutants::run(include_str!("seeds/tools.txt"), 200, check);
}
