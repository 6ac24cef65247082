//! Gives libFuzzer's inputs to the check of MCP messages. As `signatures.rs` does, it includes the node's sources.

#![no_main]
#![allow(dead_code)]

#[path = "../../../engine/node/mcp/src/message/tests/any_message.rs"]
mod any_message;
#[path = "../../../engine/node/mcp/src/events.rs"]
mod events;
#[path = "../../../engine/node/mcp/src/message.rs"]
mod message;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| any_message::check(bytes));
