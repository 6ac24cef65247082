//! Gives libFuzzer's inputs to the check of documents. As `signatures.rs` does, it includes the node's sources.

#![no_main]
#![allow(dead_code, unused_imports)]

extern crate self as crewlet_state;

#[path = "../../../engine/node/src/control/document/tests/any_text.rs"]
mod any_text;

#[path = "../../../engine/node/src/control"]
mod control {
    pub(crate) mod document;
}

/// The check seals nothing, so a keyring has no value here.
mod seal {
    pub enum Keyring {}

    pub enum SealError {
        Format,
    }

    impl Keyring {
        pub fn seal(&self, _: &str, _: &[u8]) -> Result<bytes::Bytes, SealError> {
            match *self {}
        }

        pub fn open(&self, _: &str, _: &[u8]) -> Result<Vec<u8>, SealError> {
            match *self {}
        }
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| any_text::check(bytes));
