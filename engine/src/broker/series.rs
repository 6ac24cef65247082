//! The series of nats-server, such as 2.15: which one the engine verifies, and which one wrote a store.
//!
//! An older server can drop the records that it cannot read, and no server notes its version in its files. So a file beside
//! the data records the series. Uses `kept`. Tests: `engine/tests/engine/broker_binary.rs`.

use std::path::Path;
use std::{fmt, io};

use super::directory::failed;
use super::kept::{keep, read_filled};
use super::resolve::ServerBinary;
use super::{BrokerError, wheel};

/// The file in a server's directory with the series that ran there last.
const SERIES_FILE: &str = "series";

/// The servers of one series have the same file formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerSeries {
    major: u64,
    minor: u64,
}

impl ServerSeries {
    /// The series of a version such as `2.15.1`, or of its own text.
    pub fn of(version: &str) -> Option<ServerSeries> {
        let mut numbers = version.split('.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(ServerSeries { major, minor })
    }

    /// The series whose files the node checks for damage. The tests cover only this one.
    pub fn verified() -> ServerSeries {
        ServerSeries::of(wheel::VERSION).expect("the pinned version has a series")
    }
}

impl fmt::Display for ServerSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Checks that no later series has written the store in `home`, and notes the series of `binary`. Call it before anything
/// reads or repairs that store.
pub fn claim(home: &Path, binary: &ServerBinary) -> Result<(), BrokerError> {
    let own = binary.series();
    let data = home.join("data");
    if data.try_exists().map_err(failed("find", &data))? {
        let refused = |why| BrokerError::OlderServer { path: home.to_owned(), version: binary.version.clone(), why };
        match (recorded_series(home)?, &binary.later_on_path) {
            (Some(written), _) if written == own => return Ok(()),
            (Some(written), _) if written > own => return Err(refused(format!("nats-server {written} wrote it"))),
            // The releases that left no note took the first server on `PATH`.
            (None, Some(later)) => {
                let why = format!("{} is of a later series, and may have written it", later.display());
                return Err(refused(why));
            }
            (Some(_), _) | (None, None) => {}
        }
    }
    keep(home, &home.join(SERIES_FILE), &own.to_string())
}

/// Gives a copy of a store the note of its source.
pub fn copy_note(from: &Path, to: &Path) -> Result<(), BrokerError> {
    match recorded_series(from)? {
        Some(series) => keep(to, &to.join(SERIES_FILE), &series.to_string()),
        None => Ok(()),
    }
}

fn recorded_series(home: &Path) -> Result<Option<ServerSeries>, BrokerError> {
    let path = home.join(SERIES_FILE);
    let verified = ServerSeries::verified().to_string();
    let Some(text) = read_filled(&path, &verified)? else { return Ok(None) };
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("a series such as {verified} is expected"));
    match ServerSeries::of(&text) {
        Some(series) => Ok(Some(series)),
        None => Err(failed("read", &path)(invalid())),
    }
}
