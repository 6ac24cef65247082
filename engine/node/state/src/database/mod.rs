//! The node's own database: what only this node reads.
//!
//! SQLite on one thread. Calls wait for their transaction. A call that fails has stored nothing, and says why. While the disk
//! or the file is at fault, [`Database::fault`] names it, and the database heals by itself once the cause is gone.
//!
//! Uses `owner`. Tests: in `tests`.

mod applies;
mod cursor;
mod custody;
mod events;
mod fault;
mod fetched;
mod file;
mod owner;
mod recent;
mod records;
mod retention;
mod revisions;
mod runs;
mod secrets;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use engine::env::Env;
use engine::tasks;
use jiff::Timestamp;
use parking_lot::Mutex;
use rusqlite::Transaction;
use tokio::sync::{Notify, oneshot, watch};

pub use self::applies::{LoggedApply, LoggedUndo, REVISION_APPLIED, REVISION_UNDONE};
pub use self::cursor::{Cursor, Gap, Page};
pub use self::custody::{Batch, OUTBOX_MAX, newest};
pub use self::fetched::{Completeness, SharedPage};
use self::file::Check;
use self::owner::{Access, Message, Owner, Sender};
use self::recent::Recent;
pub use self::records::{LOCAL_TYPES, OPERATOR_ACTION, TRIGGER_SKIPPED};
pub use fault::{DatabaseError, Fault};
pub use records::{
    Active, BootstrapSecret, Event, EventQuery, EventRow, Revision, RevisionRow, ScheduledRun, TURN_ENDED, TURNS_MAX,
};

/// The node's own database. Clones share it. It closes with the last one.
#[derive(Clone)]
pub struct Database(Arc<Shared>);

struct Shared {
    path: PathBuf,
    send: Sender,
    fault: watch::Receiver<Option<Fault>>,
    /// Signals each change that a cursor can show: a new event, a sweep, a fault or its end.
    arrivals: watch::Sender<()>,
    /// Set on a node without the role `data`.
    recent: OnceLock<Arc<Mutex<Recent>>>,
    outbox: watch::Sender<u64>,
    completeness: Mutex<Completeness>,
    fetch_again: Notify,
}

impl Database {
    /// Opens the file, or creates it. One process has it open at a time.
    ///
    /// # Errors
    /// Why the file cannot be used.
    pub async fn open(path: &Path, env: Env) -> Result<Database, DatabaseError> {
        let path = std::path::absolute(path).map_err(|error| Fault::from(error).at(path))?;
        let opened = {
            let path = path.clone();
            tasks::blocking(move || {
                let lock = file::lock(&path)?;
                Ok::<_, Fault>((file::open(&path, Check::Start)?, lock))
            })
        };
        let (connection, lock) = opened.await.map_err(|fault| fault.at(&path))?;
        Database::start(path, env, connection, Some(lock))
    }

    /// A database without a name. SQLite keeps it in memory or in a deleted file, so even a killed process leaves nothing.
    pub fn temporary(env: Env) -> Result<Database, DatabaseError> {
        let path = PathBuf::new();
        let connection = file::open(&path, Check::Start).map_err(|fault| fault.at(&path))?;
        Database::start(path, env, connection, None)
    }

    fn start(
        path: PathBuf,
        env: Env,
        connection: rusqlite::Connection,
        lock: Option<std::fs::File>,
    ) -> Result<Database, DatabaseError> {
        let (fault, state) = watch::channel(None);
        let heal_at = env.now();
        let connection = Some(connection);
        let arrivals = watch::Sender::new(());
        let owner =
            Owner { path: path.clone(), env, connection, fault, arrivals: arrivals.clone(), heal_at, _lock: lock };
        let send = owner.start().map_err(|error| Fault::from(error).at(&path))?;
        let (recent, outbox, completeness, fetch_again) = Default::default();
        let shared = Shared { path, send, fault: state, arrivals, recent, outbox, completeness, fetch_again };
        Ok(Database(Arc::new(shared)))
    }

    /// What is wrong with the disk or the file, for `/health`. `None` while all is well.
    pub fn fault(&self) -> Option<Fault> {
        self.0.fault.borrow().clone()
    }

    /// Waits for the calls before it, and closes the file. Later calls fail with [`Fault::Closed`].
    pub async fn close(&self) {
        let (closed, done) = oneshot::channel();
        (self.0.send)(Message::Close(closed));
        // An error means that the thread has ended, and closed the file.
        let _ended = wait(done).await;
    }

    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, DatabaseError> {
        self.call(Access::Read, work).await
    }

    async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, DatabaseError> {
        self.call(Access::Write, work).await
    }

    async fn call<T: Send + 'static>(
        &self,
        access: Access,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, DatabaseError> {
        let (reply, answer) = oneshot::channel();
        let call = move |owner: &mut Owner| {
            // A caller that stopped waiting does not undo the call.
            let _unheard = reply.send(owner.perform(access, work));
        };
        (self.0.send)(Message::Call(Box::new(call)));
        wait(answer).await.unwrap_or(Err(Fault::Closed)).map_err(|fault| fault.at(&self.0.path))
    }
}

#[cfg(not(any(test, feature = "simulation")))]
async fn wait<T>(answer: oneshot::Receiver<T>) -> Result<T, oneshot::error::RecvError> {
    answer.await
}

/// A test's paused clock stands still only while blocking work runs. Only a runtime with one thread can pause its clock.
#[cfg(any(test, feature = "simulation"))]
async fn wait<T: Send + 'static>(answer: oneshot::Receiver<T>) -> Result<T, oneshot::error::RecvError> {
    if crate::support::simulation::running().is_some() {
        return tokio::join!(answer, tasks::blocking(|| ())).0;
    }
    match tokio::runtime::Handle::current().runtime_flavor() {
        tokio::runtime::RuntimeFlavor::CurrentThread => tasks::blocking(move || answer.blocking_recv()).await,
        _ => answer.await,
    }
}

/// A time as the database stores it. Times beyond the year 2262 become its last one.
fn nanos(at: Timestamp) -> i64 {
    let nanos = at.as_nanosecond();
    i64::try_from(nanos).unwrap_or(if nanos < 0 { i64::MIN } else { i64::MAX })
}

/// A column with a time.
fn instant(row: &rusqlite::Row<'_>, column: &str) -> rusqlite::Result<Timestamp> {
    Timestamp::from_nanosecond(i128::from(row.get::<_, i64>(column)?)).map_err(unreadable)
}

/// The error for a column whose value the schema allows and this build does not.
fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(0, rusqlite::types::Type::Null, Box::new(error))
}
