//! The messages between `crewlet lock` and its guard, as lines of JSON on a pair of sockets.
//!
//! Both are the same executable, so the form needs no version. Tests: `engine/node/tests/node/lock_cli.rs`.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;

/// What the guard says.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// It asks for a [`Grant`].
    Asks,
    /// The command runs, with this process id.
    Started(i32),
    NotStarted(String),
    /// This signal has stopped the command.
    Stopped(i32),
    /// The command has ended within its lease, with this status of `wait`.
    Ended(i32),
}

/// How long the command may work. The guard counts from its question, so a late answer grants no extra time.
#[derive(Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) left: Duration,
    /// False after a suspend of the machine, until a renewal succeeds.
    pub(super) is_held: bool,
}

pub(super) struct Link(Lines<BufReader<UnixStream>>);

impl Link {
    pub(super) fn new(socket: std::os::unix::net::UnixStream) -> io::Result<Link> {
        socket.set_nonblocking(true)?;
        Ok(Link(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    /// Sends a message. If the other process has ended, [`Link::next`] says so.
    pub(super) async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("it has a JSON form") + "\n";
        let _ended = self.0.get_mut().get_mut().write_all(line.as_bytes()).await;
    }

    /// The next message. `None` when the other process has ended. Dropping the future loses nothing.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}
