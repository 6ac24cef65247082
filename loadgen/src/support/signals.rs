//! Termination signals: the first ends a run in order, the second ends it at once.

use std::sync::Arc;

use engine::hangup::HangUp;
use engine::tasks::{self, Task};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::support::exit::Exit;

/// The signals received by this process. Clones receive the same signals.
#[derive(Clone)]
pub(crate) struct Signals {
    heard: watch::Receiver<Vec<Exit>>,
    _listening: Arc<Task<()>>,
}

impl Signals {
    /// Listens for SIGINT, SIGTERM and, unless it is ignored, SIGHUP.
    ///
    /// # Errors
    /// When the system refuses a signal handler.
    pub(crate) fn listen() -> std::io::Result<Signals> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hang_up = HangUp::listen()?;
        let (told, heard) = watch::channel(Vec::new());
        let listening = tasks::spawn(async move {
            loop {
                let exit = tokio::select! {
                    Some(()) = interrupt.recv() => Exit::Interrupted,
                    Some(()) = terminate.recv() => Exit::Terminated,
                    () = hang_up.recv() => Exit::Terminated,
                };
                told.send_modify(|heard| heard.push(exit));
            }
        });
        Ok(Signals { heard, _listening: Arc::new(listening) })
    }

    /// Waits for the first signal; returns its exit code.
    pub(crate) async fn first(&mut self) -> Exit {
        self.at_least(1).await
    }

    /// Waits for the second signal; returns the exit code of the first.
    pub(crate) async fn second(&mut self) -> Exit {
        self.at_least(2).await
    }

    async fn at_least(&mut self, count: usize) -> Exit {
        match self.heard.wait_for(|heard| heard.len() >= count).await {
            Ok(heard) => heard[0],
            // The listener has ended, so no signal will arrive.
            Err(_) => std::future::pending().await,
        }
    }
}
