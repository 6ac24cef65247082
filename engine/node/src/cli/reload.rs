//! `crewlet reload`: makes a node on this machine reload, and reports the result, which a signal cannot.
//!
//! Uses the socket of `crewlet run --reload-socket`. Tests: `engine/node/tests/node/unattended/reload.rs`.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::env::Env;
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};

use super::client::CommandResult;
use super::exit::Exit;
use super::output::{self, tell, tell_lines};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
Exit codes:
  0    done
  1    the node has refused a file, and keeps its earlier content
  2    invalid arguments
  4    unknown: no node has answered";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The node's --reload-socket
    socket: PathBuf,
}

/// Runs the command. A connection is the request, and the reply is a JSON list of the node's reasons for a refusal.
pub(crate) async fn run(Args { socket }: Args) -> CommandResult<Exit> {
    let env = Env::system();
    let mut reply = Vec::new();
    let ask = async {
        UnixStream::connect(&socket).await?.read_to_end(&mut reply).await?;
        io::Result::Ok(serde_json::from_slice::<Vec<String>>(&reply)?)
    };
    let answer =
        env.within(env.now() + REPLY_TIMEOUT, ask).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let refusals = answer.map_err(|error| {
        tell!("crewlet: no node answers at {}: {error}", socket.display());
        Exit::Unknown
    })?;
    if !refusals.is_empty() {
        refusals.iter().for_each(|why| tell_lines(&format!("crewlet: not reloaded: {why}")));
        return Err(Exit::Failed);
    }
    output::write("The node has read its certificates, tokens and keys again.\n");
    Ok(Exit::Done)
}

/// Opens the socket for its owner only. It replaces the socket of a process that has ended.
pub(super) fn listen(path: &Path) -> io::Result<UnixListener> {
    if fs::metadata(path).is_ok_and(|file| file.file_type().is_socket())
        && std::os::unix::net::UnixStream::connect(path)
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600)).map(|()| listener)
}
