//! Gives libFuzzer's inputs to the check `input`.

#![no_main]

#[path = "../../../engine/node/proto/tests/parsers/checks/input.rs"]
mod input;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| input::check(bytes));
