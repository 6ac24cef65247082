//! Opens the file of the node's own database, and the lock beside it.
//!
//! Uses SQLite. Tests: in `local`.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use super::fault::Fault;

/// The versions of the schema, the oldest first.
const SCHEMA: [&str; 2] = [include_str!("schema/1.sql"), include_str!("schema/2.sql")];

/// What the node cannot start without. A check of the events too would take seconds on a long history.
const CHECKED_AT_START: [&str; 3] = ["revisions", "claims", "bootstrap_secrets"];

/// Exclusive mode needs no shared memory file, and keeps other programs from writing.
const SETTINGS: &str = "
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA auto_vacuum = INCREMENTAL;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    PRAGMA foreign_keys = ON;
    PRAGMA cell_size_check = ON;
    PRAGMA journal_size_limit = 4194304;";

/// How much of the file an opening reads for damage.
#[derive(Clone, Copy)]
pub(super) enum Check {
    Start,
    Everything,
}

/// Locks the database for this process. The lock ends with the returned file.
pub(super) fn lock(path: &Path) -> Result<File, Fault> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    }
    let mut file = create(&path.with_added_extension("lock"))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            file.read_to_string(&mut holder)?;
            return Err(Fault::InUse { holder: holder.trim().to_owned() });
        }
        Err(TryLockError::Error(error)) => return Err(error.into()),
    }
    // For the message of the next process.
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())?;
    Ok(file)
}

/// Creates the file if it is missing. Only its owner can read it.
fn create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens the database and brings its schema up to date. The caller holds the lock.
pub(super) fn open(path: &Path, check: Check) -> Result<Connection, Fault> {
    if !path.as_os_str().is_empty() {
        create(path)?;
    }
    let mut connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    connection.execute_batch(SETTINGS)?;
    migrate(&mut connection)?;
    match check {
        Check::Start => CHECKED_AT_START.iter().try_for_each(|table| undamaged(&connection, &format!("({table})")))?,
        Check::Everything => undamaged(&connection, "")?,
    }
    write_page(&connection)?;
    match (super::cursor::note_opening(&mut connection), check) {
        // A node starts with damaged events. Each read of a cursor meets the same damage, so no cursor proves anything.
        (Ok(()), _) | (Err(Fault::Corrupt(_)), Check::Start) => Ok(connection),
        (Err(fault), _) => Err(fault),
    }
}

/// Writes one page, so that a disk that is full or read-only shows itself.
pub(super) fn write_page(connection: &Connection) -> Result<(), Fault> {
    Ok(connection.execute_batch("PRAGMA application_id = 0x63726577")?)
}

/// Applies the versions of the schema that the file lacks, all or none. Its `user_version` counts those that it has.
fn migrate(connection: &mut Connection) -> Result<(), Fault> {
    let transaction = connection.transaction()?;
    let version: i32 = transaction.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let applied = usize::try_from(version).map_err(|_| Fault::Corrupt(format!("its schema has version {version}")))?;
    let missing = SCHEMA.get(applied..).ok_or(Fault::Newer)?;
    for (next, statements) in (version + 1..).zip(missing) {
        transaction.execute_batch(statements)?;
        transaction.pragma_update(None, "user_version", next)?;
    }
    Ok(transaction.commit()?)
}

fn undamaged(connection: &Connection, table: &str) -> Result<(), Fault> {
    let found: String = connection.query_row(&format!("PRAGMA quick_check{table}"), (), |row| row.get(0))?;
    if found == "ok" { Ok(()) } else { Err(Fault::Corrupt(found)) }
}
