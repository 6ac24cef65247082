//! Passwords that logs cannot print by accident.
//!
//! Used by `access` and `config`. Tests: in `access`.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};

use sha2::{Digest, Sha256};

/// Text that `Debug` hides. It has no `Display`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// 128 random bits from the system, in hex.
    ///
    /// Does not use [`Env`](crate::env::Env): a run prints its seed, which must not reveal a password.
    ///
    /// # Errors
    /// If the system's random source cannot be read.
    pub fn random() -> io::Result<Secret> {
        let mut bytes = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(Secret(bytes.iter().map(|byte| format!("{byte:02x}")).collect()))
    }

    /// Another secret for one purpose, which does not reveal this one. Its characters need no escape in a file or URL.
    pub fn derive(&self, purpose: &str) -> Secret {
        let digest = Sha256::digest(format!("crewlet {purpose} {}", self.0));
        Secret(digest.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Wraps a text.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The text itself.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
