//! Gives libFuzzer's inputs to the check of MCP messages. As `signatures.rs` does, it includes the node's sources.

#![no_main]
#![allow(dead_code)]

#[path = "../../../engine/node/src/support"]
mod support {
    pub(crate) mod json;
}

#[path = "../../../engine/node/src/mcp"]
mod mcp {
    #[path = "message/tests/any_message.rs"]
    pub(crate) mod any_message;
    mod events;
    mod message;
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| mcp::any_message::check(bytes));
