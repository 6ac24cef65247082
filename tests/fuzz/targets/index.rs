//! Gives libFuzzer's inputs to the check `index`.

#![no_main]

#[path = "../../../engine/node/proto/tests/parsers/checks/index.rs"]
mod index;
#[path = "../../../engine/node/proto/tests/parsers/checks/json.rs"]
mod json;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| index::check(bytes));
