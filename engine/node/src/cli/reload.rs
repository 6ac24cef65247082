//! SIGHUP in a node with `api.tls`: it reads the certificate again, and does not stop the node.
//!
//! Uses [`crate::http::tls`]. Tests: `engine/node/tests/node/access/https.rs`.

use std::io;

use engine::tasks::{self, Task};
use tokio::signal::unix::{SignalKind, signal};

use crate::http::tls::Certificate;

/// Reloads the certificate at each SIGHUP, also under `nohup`, until the task is dropped.
pub(super) fn on_hang_up(certificate: Certificate) -> io::Result<Task<()>> {
    let mut hang_ups = signal(SignalKind::hangup())?;
    Ok(tasks::spawn(async move {
        while hang_ups.recv().await.is_some() {
            let certificate = certificate.clone();
            tasks::blocking(move || certificate.reload()).await;
        }
    }))
}
