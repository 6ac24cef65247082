//! The certificates of a running server's routes: their reload, and the last handshake that failed.
//!
//! Uses `membership` and `process`. Tests: `engine/node/tests/node/unattended/certificates.rs`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Cause;

use super::kept::keep;
use super::process::Slot;
use super::{Membership, RouteTls};
use crate::input;

/// Cheap to clone.
#[derive(Clone)]
#[non_exhaustive]
pub struct RouteCertificates {
    /// The operator's files, and those that the server reads.
    pub(super) files: (RouteTls, RouteTls),
    pub(super) home: PathBuf,
    pub(super) server: Membership,
    pub(super) slot: Arc<Slot>,
}

impl RouteCertificates {
    /// Makes the server read the files again. Open routes stay.
    ///
    /// # Errors
    /// A file that the server cannot use, or no answer. The server keeps its certificates unless only the answer was lost.
    pub async fn reload(&self) -> io::Result<()> {
        let [given, read] = [&self.files.0, &self.files.1].map(|tls| [&tls.certificate, &tls.key, &tls.ca]);
        for (given, read) in given.into_iter().zip(read) {
            let (text, is_plain) = input::pem_as_saved(given)?;
            if given != read {
                keep(&self.home, read, &String::from_utf8_lossy(&text)).map_err(io::Error::other)?;
            } else if !is_plain {
                return Err(io::Error::other(format!(
                    "{}: save it as UTF-8 without a byte order mark",
                    given.display()
                )));
            }
        }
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
