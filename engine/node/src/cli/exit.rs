//! The exit statuses of every command.
//!
//! One table, so that a script handles each result in the same way. Tests: `engine/node/tests/http/cli.rs`.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

/// How a command ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    Refused = 3,
    Unknown = 4,
    RefusedBySome = 10,
    RefusedByAll = 11,
    Undone = 12,
    Superseded = 13,
    MustNotStop = 14,
    Cut = 20,
    Filtered = 21,
    Declined = 22,
    OutOfRounds = 23,
    DeadLetter = 24,
    Dropped = 25,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// The status of a child as a shell shows it: 128 + N if signal N ended it.
pub(crate) fn code_of(status: ExitStatus) -> u8 {
    let code = status.signal().map(|signal| 128 + signal).or_else(|| status.code());
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(Exit::Failed as u8)
}

/// `crewlet lock` ends with the status of its command. Its own results are this much higher, to keep them apart.
pub(crate) const OF_LOCK: u8 = 120;

/// The text below the flags of the commands that print a reply.
pub(crate) const ANSWER_CODES: &str = "\
Exit codes:
  0    the agent gave its whole reply; for send without --wait, the message is stored
  1    the command or the node failed, or there is no such message
  2    invalid arguments
  3    refused: the token is wrong or lacks the scope, or the inbox is full
  4    unknown: no node answered, or the message has not ended yet
  20   the provider cut the reply off
  21   the provider's content filter withheld the reply
  22   the model declined the request
  23   the turn ran out of rounds
  24   the message is a dead letter
  25   the message was dropped
  130  interrupted (143: terminated)";

/// The text below the flags of every command that asks a node.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    done; with --wait, every node applied the configuration
  1    the command or the node failed
  2    invalid arguments, or an invalid document
  3    refused: the token may not do it, or a precondition failed; nothing was changed
  4    unknown: no node answered, or some result is not known yet
  10   some nodes cannot apply the configuration
  11   no node can apply the configuration
  12   the configuration was undone
  13   another configuration was activated since
  14   the node must not stop now: the fleet would lose something
  130  interrupted (143: terminated)";
