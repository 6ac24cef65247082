//! The last step before rmcp reads a message. It drops what it cannot parse, and the call would wait for its timeout.
//!
//! Uses [`crate::message`]. Tests: `engine/node/agents/src/turn/tests/tools/texts.rs`.

use std::borrow::Cow;

use coordproto::input::json_text;
use rmcp::model::ServerJsonRpcMessage;

use crate::message::{Excess, Message};

/// A message with whole characters. An error takes the place of an answer that still cannot be read.
pub(crate) fn readable(kept: &[u8]) -> Cow<'_, str> {
    let text = json_text(kept);
    if serde_json::from_str::<ServerJsonRpcMessage>(text.trim_start_matches('\u{feff}')).is_ok() {
        return text;
    }
    // A line of a server's log can quote an answer.
    let mut message = Message::default();
    message.feed(kept);
    match message.answers().filter(|_| text.trim_start().starts_with('{') && text.contains("\"jsonrpc\"")) {
        Some(id) => Excess::Syntax.answer(id).into(),
        None => text,
    }
}
