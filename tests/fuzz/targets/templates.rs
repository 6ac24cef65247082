//! Gives libFuzzer's inputs to the check `templates`.

#![no_main]

#[path = "../../../engine/node/proto/tests/parsers/checks/templates.rs"]
mod templates;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| templates::check(bytes));
