//! The thread that owns the database.
//!
//! Each call is one transaction, so a failure stores nothing. While the disk or the file is at fault, the thread tries
//! it again every few seconds: the node heals without a restart.
//!
//! Uses `file`. Tests: in `local`.

use std::fs::File;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use engine::env::{Env, Instant};
use rusqlite::{Connection, Transaction, TransactionBehavior};
use tokio::sync::{oneshot, watch};

use super::fault::Fault;
use super::file::{self, Check};

/// The wait between two attempts to heal.
const HEAL_EVERY: Duration = Duration::from_secs(2);

/// What the thread is asked to do.
pub(super) enum Message {
    Call(Box<dyn FnOnce(&mut Owner) + Send>),
    Close(oneshot::Sender<()>),
}

/// Passes a message on, or drops it if the database is closed.
pub(super) type Sender = Box<dyn Fn(Message) + Send + Sync>;

/// Whether a call writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The database, on its thread.
pub(super) struct Owner {
    pub(super) path: PathBuf,
    pub(super) env: Env,
    /// `None` while the file cannot be opened.
    pub(super) connection: Option<Connection>,
    pub(super) fault: watch::Sender<Option<Fault>>,
    /// Wakes the readers of cursors when `fault` changes.
    pub(super) arrivals: watch::Sender<()>,
    pub(super) heal_at: Instant,
    /// Holds the lock.
    pub(super) _lock: Option<File>,
}

impl Owner {
    pub(super) fn start(self) -> std::io::Result<Sender> {
        #[cfg(any(test, feature = "simulation"))]
        if let Some(simulation) = crate::support::simulation::running() {
            return Ok(self.inline(simulation));
        }
        let (messages, inbox) = mpsc::channel();
        engine::tasks::thread("local-store", move || self.run(&inbox))?;
        Ok(Box::new(move |message| drop(messages.send(message))))
    }

    /// Runs each call on its caller's thread, without a sync. The file closes when the simulated process ends.
    #[cfg(any(test, feature = "simulation"))]
    fn inline(self, simulation: &dyn crate::support::simulation::Simulation) -> Sender {
        self.connection.iter().for_each(|file| file.execute_batch("PRAGMA synchronous = OFF").expect("it is open"));
        let kept = std::sync::Arc::new(parking_lot::Mutex::new(Some(self)));
        let owner = std::sync::Arc::downgrade(&kept);
        simulation.keep(kept);
        Box::new(move |message| match (owner.upgrade(), message) {
            (Some(owner), Message::Call(call)) => owner.lock().as_mut().map_or((), call),
            (Some(owner), Message::Close(_)) => *owner.lock() = None,
            (None, _) => {}
        })
    }

    /// Runs until every handle is dropped, or one closes the database.
    fn run(mut self, messages: &Receiver<Message>) {
        loop {
            let next = if self.fault.borrow().is_some() {
                messages.recv_timeout(self.heal_at.since(self.env.now()))
            } else {
                messages.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            match next {
                Ok(Message::Call(call)) => call(&mut self),
                Ok(Message::Close(closed)) => {
                    drop(self);
                    // The one who closes may have stopped waiting.
                    let _unheard = closed.send(());
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.heal();
                    self.heal_at = self.env.now() + HEAL_EVERY;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Runs one transaction.
    pub(super) fn perform<T>(
        &mut self,
        access: Access,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let done = match &mut self.connection {
            Some(connection) => transact(connection, access, work),
            None => Err(self.fault.borrow().clone().unwrap_or(Fault::Closed)),
        };
        // A write to a sound page says nothing about a damaged one.
        let is_damaged = matches!(*self.fault.borrow(), Some(Fault::Corrupt(_)));
        match &done {
            Ok(_) if access == Access::Write && !is_damaged => self.state(None),
            Err(fault) if fault.lasts() => self.state(Some(fault.clone())),
            Ok(_) | Err(_) => {}
        }
        done
    }

    /// Tries again. An operator may have made room, or moved a damaged file away.
    pub(super) fn heal(&mut self) {
        // Reads go on without room, but a file without room does not open.
        let only_writes_fail = matches!(*self.fault.borrow(), Some(Fault::Full | Fault::ReadOnly));
        if only_writes_fail && let Some(connection) = &self.connection {
            let fault = file::write_page(connection).err();
            return self.state(fault);
        }
        // One process opens a file in exclusive mode only once.
        self.connection = None;
        match file::open(&self.path, Check::Everything) {
            Ok(connection) => {
                self.connection = Some(connection);
                self.state(None);
            }
            Err(fault) => self.state(Some(fault)),
        }
    }

    fn state(&mut self, fault: Option<Fault>) {
        // Only the first failure sets the time. A caller that keeps trying, as a stream does, must not put the attempt off.
        if fault.is_some() && self.fault.borrow().is_none() {
            self.heal_at = self.env.now() + HEAL_EVERY;
        }
        self.fault.send_if_modified(|state| {
            let changed = *state != fault;
            if changed {
                let path = self.path.display();
                match &fault {
                    Some(fault) => tracing::error!(%path, %fault, "local_store_failed"),
                    None => tracing::info!(%path, "local_store_recovered"),
                }
                *state = fault;
                self.arrivals.send_replace(());
            }
            changed
        });
    }
}

fn transact<T>(
    connection: &mut Connection,
    access: Access,
    work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let behavior = match access {
        Access::Read => TransactionBehavior::Deferred,
        Access::Write => TransactionBehavior::Immediate,
    };
    let transaction = connection.transaction_with_behavior(behavior)?;
    let value = work(&transaction)?;
    transaction.commit()?;
    Ok(value)
}
