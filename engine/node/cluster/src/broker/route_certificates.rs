//! The certificates of a running server's routes: their reload, and the last handshake that failed.
//!
//! Uses `membership` and `process`. Tests: `engine/node/tests/node/unattended/certificates.rs`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;
use engine::broker::config::{USERS_FILE, users};
use engine::broker::kept::keep;
use engine::broker::process::ServerProcess;
use engine::broker::{JoinCredential, Secret};
use engine::input;

use super::{Membership, RouteTls};

/// Cheap to clone.
#[derive(Clone)]
pub struct RouteCertificates {
    /// The operator's files, and those that the server reads.
    pub(super) files: (RouteTls, RouteTls),
    pub(super) home: PathBuf,
    pub(super) server: Membership,
    pub(super) slot: Arc<ServerProcess>,
    /// The password of the node's own login.
    pub(super) password: Secret,
}

impl RouteCertificates {
    /// Makes the server read the files again. Open routes stay.
    ///
    /// # Errors
    /// A file that the server cannot use, or no answer. The server keeps its certificates unless only the answer was lost.
    pub async fn reload(&self) -> io::Result<()> {
        let mut replaced = Vec::new();
        let loaded = async {
            self.copy(&mut replaced)?;
            self.reload_server().await
        }
        .await;
        // Each later reload and start of the server would fail on the same copies.
        for (path, text) in replaced.iter().filter(|_| loaded.is_err()) {
            keep(&self.home, path, text.trim_end()).map_err(io::Error::other)?;
        }
        loaded
    }

    /// Updates the server's copies, and notes what each had before.
    fn copy(&self, replaced: &mut Vec<(PathBuf, String)>) -> io::Result<()> {
        let [given, read] = [&self.files.0, &self.files.1].map(|tls| [&tls.certificate, &tls.key, &tls.ca]);
        for (given, read) in given.into_iter().zip(read) {
            let text = input::pem(given).map_err(|error| io::Error::other(format!("{}: {error}", given.display())))?;
            if given != read {
                replaced.push((read.clone(), String::from_utf8_lossy(&input::pem(read)?).into_owned()));
                keep(&self.home, read, &String::from_utf8_lossy(&text)).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    /// Admits only these credentials at [`Joining::client_port`](super::Joining::client_port), and disconnects other clients.
    ///
    /// # Errors
    /// The server's file cannot be written, or the server does not answer. Call it again.
    pub async fn admit(&self, credentials: &[JoinCredential]) -> io::Result<()> {
        keep(&self.home, &self.home.join(USERS_FILE), &users(&self.password, credentials)).map_err(io::Error::other)?;
        self.reload_server().await
    }

    async fn reload_server(&self) -> io::Result<()> {
        self.server.reload().await.map_err(|unknown| match &unknown.cause {
            Cause::Garbage(words) => io::Error::other(format!("the broker replies: {words}")),
            _ => io::Error::other(unknown),
        })
    }

    /// The server's words about a TLS handshake that failed within this time.
    pub fn failed_handshake(&self, within: Duration) -> Option<String> {
        self.slot.failed_handshake(within)
    }
}
