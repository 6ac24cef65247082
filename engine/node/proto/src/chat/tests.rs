//! Replies as providers send them.

use jiff::Timestamp;

use super::*;

mod answers;
mod failures;

/// The bytes of the request in every test.
const SENT: usize = 400;

fn replied(status: u16, body: &str) -> Result<Completion, Failure> {
    read(status, |_| None, body.as_bytes(), SENT, Timestamp::UNIX_EPOCH)
}
