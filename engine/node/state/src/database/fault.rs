//! Why the node's own database fails, in the words of an operator.
//!
//! Uses the codes of SQLite. Tests: in `local`.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use rusqlite::ErrorCode;

/// A call to the node's own database failed, and stored nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node database {}: {fault}", path.display())]
pub struct DatabaseError {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub fault: Fault,
}

/// The cause of a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The disk is full.
    Full,
    /// The file system or the file cannot be written.
    ReadOnly,
    /// The file is damaged, or another program's.
    Corrupt(String),
    /// Another process has the file open.
    InUse {
        /// The id of that process.
        holder: String,
    },
    /// A newer build wrote the file.
    Newer,
    /// The system cannot read or write the file for another reason.
    Io(String),
    /// The call breaks a rule of the database. The database itself is well.
    Refused(String),
    /// The node is stopping.
    Closed,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Full => f.write_str("the disk is full"),
            Fault::ReadOnly => f.write_str("the file or its directory is read-only"),
            Fault::Corrupt(detail) => write!(
                f,
                "the file is damaged ({detail}). Move it away, with its -wal file: the node then starts a new history, and \
                 takes the configuration from the fleet"
            ),
            Fault::InUse { holder } => write!(f, "process {holder} has it open"),
            Fault::Newer => f.write_str("a newer version of crewlet wrote it. Start that version again"),
            Fault::Io(detail) | Fault::Refused(detail) => f.write_str(detail),
            Fault::Closed => f.write_str("closed"),
        }
    }
}

impl Fault {
    /// The word for it in `/health`.
    pub fn name(&self) -> &'static str {
        match self {
            Fault::Full => "full",
            Fault::ReadOnly => "read_only",
            Fault::Corrupt(_) => "corrupt",
            Fault::InUse { .. } => "in_use",
            Fault::Newer => "newer",
            Fault::Io(_) => "io",
            Fault::Refused(_) => "refused",
            Fault::Closed => "closed",
        }
    }

    /// Whether the fault is in the disk or the file, and later calls fail too.
    pub(super) fn lasts(&self) -> bool {
        !matches!(self, Fault::Refused(_) | Fault::Closed)
    }

    pub(super) fn at(self, path: &Path) -> DatabaseError {
        DatabaseError { path: path.to_owned(), fault: self }
    }
}

impl From<rusqlite::Error> for Fault {
    fn from(error: rusqlite::Error) -> Fault {
        match error.sqlite_error_code() {
            Some(ErrorCode::DiskFull) => Fault::Full,
            Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => Fault::ReadOnly,
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => Fault::Corrupt(error.to_string()),
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => Fault::InUse { holder: "unknown".to_owned() },
            Some(ErrorCode::ConstraintViolation | ErrorCode::TooBig) => Fault::Refused(error.to_string()),
            Some(_) => Fault::Io(error.to_string()),
            // A value that is not what the schema says.
            None => Fault::Corrupt(error.to_string()),
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Fault::Full,
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => Fault::ReadOnly,
            _ => Fault::Io(error.to_string()),
        }
    }
}
