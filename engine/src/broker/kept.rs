//! What a directory keeps between two starts: the port for clients, and the passwords. Other programs rely on that URL.
//!
//! Only the owner can read these files. Uses `ports`. Tests: `engine/node/tests/node/broker_cli.rs`.

use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::config::ServerPasswords;
use super::ports::ReservedPort;
use super::secret::Secret;
use super::{BrokerError, directory};

/// The passwords in this directory. The first start draws them.
pub fn passwords(directory: &Path) -> Result<ServerPasswords, BrokerError> {
    let path = directory.join("passwords");
    if let Some(kept) = read(&path)? {
        let mut lines = kept.lines().filter(|line| !line.is_empty()).map(Secret::new);
        if let (Some(user), Some(trial), Some(system), Some(route)) =
            (lines.next(), lines.next(), lines.next(), lines.next())
        {
            return Ok(ServerPasswords { user, trial, system, route });
        }
        let invalid = io::Error::new(io::ErrorKind::InvalidData, "four lines are expected");
        return Err(directory::failed("read the passwords in", &path)(invalid));
    }
    let fresh =
        ServerPasswords::random().map_err(|source| BrokerError::System { attempt: "draw a password", source })?;
    let ServerPasswords { user, trial, system, route } = &fresh;
    keep(directory, &path, &[user, trial, system, route].map(Secret::expose).join("\n"))?;
    Ok(fresh)
}

/// Reserves the port for clients. The choice for port 0 is kept in the directory.
pub fn client_port(directory: &Path, port: u16) -> Result<ReservedPort, BrokerError> {
    let path = directory.join("port");
    let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if port != 0 {
        return reserve(at(port), "clients", None);
    }
    if let Some(kept) = read(&path)? {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let port = kept.parse().map_err(invalid).map_err(directory::failed("read a port number in", &path))?;
        return reserve(at(port), "clients", Some(path));
    }
    let port = reserve(at(0), "clients", None)?;
    keep(directory, &path, &port.address().port().to_string())?;
    Ok(port)
}

/// Reserves an address. For the error, `what` says who connects to it, and `kept` is the file that the port comes from.
pub fn reserve(address: SocketAddr, what: &'static str, kept: Option<PathBuf>) -> Result<ReservedPort, BrokerError> {
    ReservedPort::reserve_at(address).map_err(|source| BrokerError::Port { address, what, kept, source })
}

/// The trimmed text of a file. `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<String>, BrokerError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(directory::failed("read", path)(error)),
    }
}

/// As [`read`]. An empty file is an error, which offers the `likely` content.
pub fn read_filled(path: &Path, likely: &str) -> Result<Option<String>, BrokerError> {
    match read(path)? {
        Some(text) if text.trim_matches('\0').is_empty() => {
            let why = format!(
                "the file is empty. If the settings have not changed since the last start, write {likely:?} into it"
            );
            Err(directory::failed("use", path)(io::Error::new(io::ErrorKind::InvalidData, why)))
        }
        text => Ok(text),
    }
}

/// Writes a file in `directory` atomically and durably, because a partial one would lock the owner out.
pub fn keep(directory: &Path, path: &Path, text: &str) -> Result<(), BrokerError> {
    let mut fresh = tempfile::NamedTempFile::new_in(directory).map_err(directory::failed("write in", directory))?;
    writeln!(fresh, "{text}").map_err(directory::failed("write", path))?;
    fresh.as_file().sync_all().map_err(directory::failed("write", path))?;
    fresh.persist(path).map_err(|error| directory::failed("write", path)(error.error))?;
    sync(directory)
}

/// Makes the renames in a directory survive a power failure.
pub fn sync(directory: &Path) -> Result<(), BrokerError> {
    fs::File::open(directory).and_then(|opened| opened.sync_all()).map_err(directory::failed("sync", directory))
}
