//! Gives libFuzzer's inputs to the check `broker`.

#![no_main]

#[path = "../../../engine/node/proto/tests/parsers/checks/broker.rs"]
mod broker;
#[path = "../../../engine/node/proto/tests/parsers/checks/json.rs"]
mod json;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| broker::check(bytes));
