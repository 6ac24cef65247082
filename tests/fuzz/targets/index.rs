//! Gives libFuzzer's inputs to the check `index`.

#![no_main]

#[path = "../../../coordproto/tests/parsers/checks/index.rs"]
mod index;
#[path = "../../../coordproto/tests/parsers/checks/json.rs"]
mod json;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| index::check(bytes));
