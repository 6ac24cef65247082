//! The record of a detached coding run. Its content belongs to the owner of the run. Tests: in this file.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::opaque::opaque;
use crate::slot::SANDBOX_RUNS;

/// A detached coding run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxRun {
    /// The id of the turn that launched it. Only the key has it.
    pub turn: String,
    /// The owner's own data, stored as it is.
    #[serde(skip)]
    pub content: Bytes,
}

opaque!(SandboxRun, SANDBOX_RUNS, turn);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::keyed::KeyedRecord;

    #[test]
    fn content_is_stored_byte_for_byte() {
        let run = SandboxRun { turn: "a:b".into(), content: (0..=255).collect::<Vec<u8>>().into() };
        let key = run.key().unwrap();
        assert_eq!((key.as_str(), SandboxRun::decode(&key, &run.encode()).unwrap()), ("a=3Ab", run));
        assert_eq!(SandboxRun::key_of("").unwrap_err().what, "turn");
    }
}
