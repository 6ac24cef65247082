//! Gives libFuzzer's inputs to the check `keys`.

#![no_main]

#[path = "../../../coordproto/tests/parsers/checks/keys.rs"]
mod keys;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| keys::check(bytes));
