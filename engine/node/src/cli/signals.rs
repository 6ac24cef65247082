//! The signals that end a command.

use std::io;

use engine::hangup::HangUp;
use rustix::process::Signal as Number;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGINT, SIGTERM and SIGHUP from now on.
pub(crate) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    hang_up: HangUp,
}

/// A signal that was received.
#[derive(Clone, Copy)]
pub(crate) struct Received(pub(crate) Number);

impl Received {
    /// The exit status of a command that the signal ended.
    pub(crate) fn status(self) -> u8 {
        128 + u8::try_from(self.0.as_raw()).unwrap_or(0)
    }
}

impl Interrupts {
    pub(crate) fn listen() -> io::Result<Interrupts> {
        Ok(Interrupts {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: HangUp::listen()?,
        })
    }

    /// Waits for the next one that stops a node. SIGHUP does not stop a node that `reloads` on it.
    pub(crate) async fn next_stop(&mut self, reloads: bool) -> Received {
        loop {
            let received = self.next().await;
            if !reloads || received.0 != Number::HUP {
                return received;
            }
        }
    }

    /// Waits for the next one.
    pub(crate) async fn next(&mut self) -> Received {
        Received(tokio::select! {
            _ = self.interrupt.recv() => Number::INT,
            _ = self.terminate.recv() => Number::TERM,
            () = self.hang_up.recv() => Number::HUP,
        })
    }
}
