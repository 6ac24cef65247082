//! Gives libFuzzer's inputs to the check `keys`.

#![no_main]

#[path = "../../../engine/node/proto/tests/parsers/checks/keys.rs"]
mod keys;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| keys::check(bytes));
