//! Gives libFuzzer's inputs to the check of webhooks.
//!
//! The node's parsers are private, and the node takes long to build. So this file includes their sources, and stands in for the
//! three types that they use beside `coordproto` and `nodeproto`.

#![no_main]
#![allow(dead_code)]

extern crate self as crewlet_state;

use std::sync::LazyLock;

use inbox::intake::any_request;
use applied::{Applied, Values};

#[path = "../../../engine/node/agents/src/inbox"]
mod inbox {
    mod signature;

    pub(crate) mod intake {
        #[path = "tests/any_request.rs"]
        pub(crate) mod any_request;
        mod body;
        mod form;
        mod proof;
        mod senders;

        #[derive(Debug, thiserror::Error)]
        #[error("refused")]
        enum IntakeRefusal {
            Header(String),
            Signature(String),
            Body(#[from] body::BadBody),
        }
    }
}

mod applied {
    use nodeproto::company::{Company, Template, Unset};

    pub(crate) struct Applied {
        pub(crate) company: Company,
        pub(crate) values: Values,
    }

    pub(crate) struct Values;

    impl Values {
        pub(crate) fn resolve(&self, text: &Template) -> Result<String, Unset> {
            text.resolve(|_| None::<String>)
        }
    }
}

static APPLIED: LazyLock<Applied> = LazyLock::new(|| Applied { company: any_request::company(), values: Values });

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| any_request::check(bytes, &APPLIED));
