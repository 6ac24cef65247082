//! Secrets that were set while the node was stopped. The next start moves them to the fleet.
//!
//! Uses `owner`. Tests: in `tests`.

use bytes::Bytes;
use rusqlite::{Row, params};

use super::{BootstrapSecret, Database, DatabaseError, instant, nanos};

impl Database {
    /// Stores a secret. The last one wins.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn put_secret(&self, secret: BootstrapSecret) -> Result<(), DatabaseError> {
        self.write(move |db| {
            let BootstrapSecret { name, author, updated_at, sealed } = secret;
            db.execute(
                "INSERT OR REPLACE INTO bootstrap_secrets (name, author, updated_at, sealed) VALUES (?1, ?2, ?3, ?4)",
                params![name, author, nanos(updated_at), &sealed[..]],
            )?;
            Ok(())
        })
        .await
    }

    /// Every secret, by name.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn secrets(&self) -> Result<Vec<BootstrapSecret>, DatabaseError> {
        self.read(|db| {
            let mut select =
                db.prepare_cached("SELECT name, author, updated_at, sealed FROM bootstrap_secrets ORDER BY name")?;
            let read = |row: &Row<'_>| {
                Ok(BootstrapSecret {
                    name: row.get("name")?,
                    author: row.get("author")?,
                    updated_at: instant(row, "updated_at")?,
                    sealed: Bytes::from(row.get::<_, Vec<u8>>("sealed")?),
                })
            };
            let rows = select.query_map((), read)?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }

    /// Deletes a secret. Returns whether it was there.
    ///
    /// # Errors
    /// See [`Fault`](super::Fault).
    pub async fn delete_secret(&self, name: &str) -> Result<bool, DatabaseError> {
        let name = name.to_owned();
        self.write(move |db| Ok(db.execute("DELETE FROM bootstrap_secrets WHERE name = ?1", [name])? == 1)).await
    }
}
