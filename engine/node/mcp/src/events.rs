//! Reads server-sent events, with each one's data as [`crate::message`] keeps it.
//!
//! rmcp's own reader holds a whole event, and its limit ends a call without a cause. Tests: in this file.

use sse_stream::Sse;

use crate::message::{BYTES_MAX, Excess, Message};

/// How much is kept of a line other than `data`. A longer one is ignored.
const FIELD_BYTES: usize = 32 << 10;

/// A stream of events that is being read.
#[derive(Default)]
pub(crate) struct Events {
    /// The id of the request that the stream answers, as JSON.
    request: Option<String>,
    event: Sse,
    data: Option<Message>,
    /// The line so far. Of a `data` line it has only the name.
    line: Vec<u8>,
    line_bytes: usize,
    is_after_return: bool,
    has_ended: bool,
}

impl Events {
    pub(crate) fn answering(request: Option<String>) -> Events {
        Events { request, ..Events::default() }
    }

    /// Whether an event above a limit has ended a request. Its end may never come, so the rest of the stream is not read.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The events that these bytes complete.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Vec<Sse> {
        let mut events = Vec::new();
        for part in bytes.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            if std::mem::replace(&mut self.is_after_return, part.ends_with(b"\r")) && part == b"\n" {
                continue;
            }
            let text = part.strip_suffix(b"\r").or_else(|| part.strip_suffix(b"\n"));
            self.read(text.unwrap_or(part));
            let too_long = (self.line_bytes > BYTES_MAX + FIELD_BYTES).then_some(Excess::Bytes);
            // A resumed stream has no known request, and the id can follow the result. So it reads on, and keeps nothing.
            if let Some(excess) = self.data.as_ref().and_then(Message::excess).or(too_long)
                && let Some(id) = self.data.as_ref().and_then(Message::answers).or(self.request.as_deref())
            {
                events.push(Sse { data: Some(excess.answer(id)), id: self.event.id.take(), ..Sse::default() });
                self.has_ended = true;
                break;
            }
            if text.is_some() {
                events.extend(self.end_line());
            }
        }
        events
    }

    fn read(&mut self, mut text: &[u8]) {
        self.line_bytes = self.line_bytes.saturating_add(text.len());
        while self.line != b"data:" {
            let Some((byte, rest)) = text.split_first().filter(|_| self.line.len() <= FIELD_BYTES) else { return };
            self.line.push(*byte);
            if self.line == "\u{feff}".as_bytes() {
                self.line.clear();
            }
            text = rest;
        }
        self.data.get_or_insert_default().feed(text);
    }

    fn end_line(&mut self) -> Option<Sse> {
        let line = std::mem::take(&mut self.line);
        self.line_bytes = 0;
        if line.is_empty() {
            let data = self.data.take().and_then(|data| data.finish().ok());
            self.event.data = data.map(|data| String::from_utf8_lossy(data.trim_ascii()).into_owned());
            return Some(std::mem::take(&mut self.event)).filter(|event| *event != Sse::default());
        }
        let line = str::from_utf8(&line).ok().filter(|_| line.len() <= FIELD_BYTES)?;
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "data" => self.data.get_or_insert_default().feed(b"\n"),
            "event" => self.event.event = Some(value.to_owned()),
            "id" if !value.contains('\0') => self.event.id = Some(value.to_owned()),
            "retry" => self.event.retry = value.trim().parse().ok().or(self.event.retry),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use coordproto::input::JSON_VALUES_MAX;

    use super::*;

    fn data(text: &str) -> Sse {
        Sse { data: Some(text.to_owned()), ..Sse::default() }
    }

    #[test]
    fn events_are_the_same_with_any_line_end_and_in_chunks_of_any_size() {
        let sent = "\u{feff}id: 1\nretry: 500\ndata:\n\n: ping\n\nevent: message\ndata: {\"a\":\ndata:1}\nother: x\n\ndata: cut off";
        let want = [
            Sse { id: Some("1".to_owned()), retry: Some(500), ..data("") },
            Sse { event: Some("message".to_owned()), ..data("{\"a\":\n1}") },
        ];
        for end in ["\n", "\r\n", "\r"] {
            for chunk in [1, 2, 5, 999] {
                let (sent, mut events) = (sent.replace('\n', end), Events::default());
                let read: Vec<Sse> = sent.as_bytes().chunks(chunk).flat_map(|bytes| events.feed(bytes)).collect();
                assert_eq!(read, want, "{end:?} {chunk}");
            }
        }
    }

    #[test]
    fn event_above_a_limit_answers_the_request_and_ends_the_stream() {
        let many = format!("data: {{\"result\": [{}", "0,".repeat(JSON_VALUES_MAX));
        for (sent, excess) in [(many, Excess::Values), (":".repeat(2 * BYTES_MAX), Excess::Bytes)] {
            let mut events = Events::answering(Some("7".to_owned()));
            assert_eq!(events.feed(sent.as_bytes()), [data(&excess.answer("7"))]);
            assert!(events.has_ended());
        }
    }

    /// The TypeScript SDK writes the id last. A stream that ended without it would be resumed at the same event.
    #[test]
    fn resumed_stream_skips_a_notification_above_a_limit_and_finds_the_id_of_an_answer() {
        let many = "0,".repeat(2 * JSON_VALUES_MAX);
        let sent =
            format!("id: a\ndata: {{\"params\":[{many}0]}}\n\nid: b\ndata: {{\"result\":[{many}0],\"id\":7}}\n\n");
        let (mut events, mut read) = (Events::answering(None), Vec::new());
        for bytes in sent.as_bytes().chunks(4099) {
            read.extend(events.feed(bytes));
            if events.has_ended() {
                break;
            }
        }
        let skipped = Sse { id: Some("a".to_owned()), ..Sse::default() };
        assert_eq!(read, [skipped, Sse { id: Some("b".to_owned()), ..data(&Excess::Values.answer("7")) }]);
    }
}
