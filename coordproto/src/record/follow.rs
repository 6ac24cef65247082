//! The record of a chat thread that a seat follows. Its presence decides; the value is an empty JSON object. Tests: in this
//! file.

use bytes::Bytes;

use super::keyed::key_of;
use crate::answer::BadArgument;
use crate::key::Key;

/// A seat and a thread, as a chat backend knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChatThread<'a> {
    /// The chat backend.
    pub backend: &'a str,
    /// The seat's handle.
    pub handle: &'a str,
    /// The channel, as the backend names it.
    pub channel: &'a str,
    /// The thread, as the backend names it.
    pub thread: &'a str,
}

impl ChatThread<'_> {
    /// The key: backend, handle, channel and thread, each a segment.
    ///
    /// # Errors
    /// An identity with an empty part, which the error names, or one too long.
    pub fn key(&self) -> Result<Key, BadArgument> {
        let ChatThread { backend, handle, channel, thread } = *self;
        key_of(&[("backend", backend), ("handle", handle), ("channel", channel), ("thread", thread)])
    }
}

/// The value of the record.
pub fn value() -> Bytes {
    Bytes::from_static(b"{}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_four_segments_and_an_incomplete_one_is_none() {
        let whole = ChatThread { backend: "slack", handle: "a.b", channel: "C1", thread: "17.5" };
        assert_eq!(whole.key().unwrap().as_str(), "slack.a=2Eb.C1.17=2E5");
        for (what, thread) in [
            ("backend", ChatThread { backend: "", ..whole }),
            ("handle", ChatThread { handle: "", ..whole }),
            ("channel", ChatThread { channel: "", ..whole }),
            ("thread", ChatThread { thread: "", ..whole }),
        ] {
            assert_eq!(thread.key().unwrap_err().what, what);
        }
    }
}
