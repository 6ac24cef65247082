//! The record of a greeted newcomer.

use super::GREETINGS;
use coordproto::answer::BadArgument;
use coordproto::key::Key;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::named;
use coordproto::slot::Slot;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A newcomer that one node has greeted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The newcomer's handle.
    pub handle: String,
    /// When. For people.
    pub at: Timestamp,
}

impl KeyedRecord for Greeting {
    const SLOT: &'static Slot = &GREETINGS;

    type Name<'a> = &'a str;

    fn name(&self) -> &str {
        &self.handle
    }

    fn key_of(handle: &str) -> Result<Key, BadArgument> {
        named::key("handle", handle)
    }
}
