//! Gives libFuzzer's inputs to the check `provider`.

#![no_main]

#[path = "../../../engine/node/proto/tests/parsers/checks/provider.rs"]
mod provider;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| provider::check(bytes));
