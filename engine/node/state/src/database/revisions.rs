//! Revisions, the one that the node serves, and the one that it applied last.
//!
//! Uses `owner`. Tests: in `tests`.

use bytes::Bytes;
use rusqlite::{OptionalExtension, Row, Transaction, named_params, params};

use super::{Active, Database, DatabaseError, Fault, Revision, RevisionRow, instant, nanos, unreadable};

const ROW: &str = "id, author, author_kind, source, summary, parent, created_at";

impl Database {
    /// Stores a revision. One that is stored already stays as it is, so its first author stays too. Deletes no other one.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn put_revision(&self, revision: Revision) -> Result<(), DatabaseError> {
        self.write(move |db| insert(db, &revision).map(drop)).await
    }

    /// The first bytes of every revision's body, the newest first.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn body_heads(&self, bytes: u32) -> Result<Vec<(String, Bytes)>, DatabaseError> {
        self.read(move |db| {
            let mut select =
                db.prepare_cached("SELECT id, substr(body, 1, ?1) FROM revisions ORDER BY created_at DESC, id DESC")?;
            let rows = select.query_map([bytes], |row| Ok((row.get(0)?, Bytes::from(row.get::<_, Vec<u8>>(1)?))))?;
            Ok(rows.collect::<Result<_, _>>()?)
        })
        .await
    }

    /// Replaces the body of a revision with the same document under another key. Returns whether the revision exists.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn reseal_revision(&self, id: &str, body: Bytes) -> Result<bool, DatabaseError> {
        let id = id.to_owned();
        self.write(move |db| {
            Ok(db.execute("UPDATE revisions SET body = ?2 WHERE id = ?1", params![id, &body[..]])? == 1)
        })
        .await
    }

    /// A revision with its body.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn revision(&self, id: &str) -> Result<Option<Revision>, DatabaseError> {
        let id = id.to_owned();
        self.read(move |db| {
            let mut select = db.prepare_cached(&format!("SELECT {ROW}, body FROM revisions WHERE id = ?1"))?;
            let read = |row: &Row<'_>| {
                let RevisionRow { id, author, author_kind, source, summary, parent, created_at } = revision_row(row)?;
                let body = Bytes::from(row.get::<_, Vec<u8>>("body")?);
                Ok(Revision { id, author, author_kind, source, summary, parent, created_at, body })
            };
            Ok(select.query_row([id], read).optional()?)
        })
        .await
    }

    /// The revision that was written before this one.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn revision_before(&self, id: &str) -> Result<Option<String>, DatabaseError> {
        let id = id.to_owned();
        self.read(move |db| {
            let mut select = db.prepare_cached(
                "SELECT id FROM revisions WHERE (created_at, id) < (SELECT created_at, id FROM revisions WHERE id = ?1)
                 ORDER BY created_at DESC, id DESC LIMIT 1",
            )?;
            Ok(select.query_row([id], |row| row.get(0)).optional()?)
        })
        .await
    }

    /// Revisions without their bodies, the newest first.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn revisions(&self, limit: u32, offset: u32) -> Result<Vec<RevisionRow>, DatabaseError> {
        self.read(move |db| rows(db, limit, offset)).await
    }

    /// As [`Database::revisions`], with the number of all revisions at the same moment.
    pub async fn revision_page(&self, limit: u32, offset: u32) -> Result<(Vec<RevisionRow>, u32), DatabaseError> {
        self.read(move |db| {
            let total = db.query_row("SELECT count(*) FROM revisions", (), |row| row.get(0))?;
            Ok((rows(db, limit, offset)?, total))
        })
        .await
    }

    /// The revision that this node serves.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn active(&self) -> Result<Option<Active>, DatabaseError> {
        self.read(|db| claim(db, "active")).await
    }

    /// Serves a stored revision from now on.
    ///
    /// # Errors
    /// See [`Fault`]; [`Fault::Refused`] if the revision is not stored.
    pub async fn set_active(&self, active: &Active) -> Result<(), DatabaseError> {
        let active = active.clone();
        self.write(move |db| set_claim(db, "active", &active)).await
    }

    /// Serves `next` from now on, unless another revision than `seen` is active by now. Returns whether it is active.
    ///
    /// # Errors
    /// As [`Database::set_active`].
    pub async fn replace_active(&self, seen: Option<Active>, next: &Active) -> Result<bool, DatabaseError> {
        let next = next.clone();
        self.write(move |db| {
            let is_seen = claim(db, "active")? == seen;
            if is_seen {
                set_claim(db, "active", &next)?;
            }
            Ok(is_seen)
        })
        .await
    }

    /// The offline import that may remove any number of seats.
    pub async fn removal_allowed(&self) -> Result<Option<Active>, DatabaseError> {
        self.read(|db| claim(db, "removal_allowed")).await
    }

    /// Lets the active revision remove any number of seats, if the fleet does not have it yet.
    pub async fn allow_removal(&self) -> Result<(), DatabaseError> {
        self.write(|db| match claim(db, "active")? {
            Some(active) if active.epoch.is_none() => set_claim(db, "removal_allowed", &active),
            Some(_) | None => Ok(()),
        })
        .await
    }

    /// The revision that this node applied last. It starts with this one when the active revision cannot be built.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn applied(&self) -> Result<Option<Active>, DatabaseError> {
        self.read(|db| claim(db, "applied")).await
    }

    /// Records a successful apply.
    ///
    /// # Errors
    /// As [`Database::set_active`].
    pub async fn set_applied(&self, applied: &Active) -> Result<(), DatabaseError> {
        let applied = applied.clone();
        self.write(move |db| set_claim(db, "applied", &applied)).await
    }

    /// Records that an apply of `epoch` begins. Returns how many earlier ones ended with the process. Those count as failed.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn begin_attempt(&self, epoch: u64) -> Result<u32, DatabaseError> {
        self.write(move |db| {
            let epoch = stored(epoch)?;
            db.execute("DELETE FROM attempts WHERE epoch <> ?1", [epoch])?;
            Ok(db.query_row(
                "INSERT INTO attempts (epoch, open) VALUES (?1, 1)
                 ON CONFLICT (epoch) DO UPDATE SET open = open + 1 RETURNING open - 1",
                [epoch],
                |row| row.get(0),
            )?)
        })
        .await
    }

    /// Records that the apply of `epoch` that this process began has a result. A good one clears the earlier count.
    ///
    /// # Errors
    /// See [`Fault`].
    pub async fn end_attempt(&self, epoch: u64, applied: bool) -> Result<(), DatabaseError> {
        self.write(move |db| {
            let sql = match applied {
                true => "DELETE FROM attempts WHERE epoch = ?1",
                false => "UPDATE attempts SET open = open - 1 WHERE epoch = ?1 AND open > 0",
            };
            db.execute(sql, [stored(epoch)?])?;
            Ok(())
        })
        .await
    }
}

/// Returns whether the revision is new.
pub(super) fn insert(db: &Transaction<'_>, revision: &Revision) -> Result<bool, Fault> {
    let mut insert = db.prepare_cached(
        "INSERT INTO revisions (id, author, author_kind, source, summary, parent, created_at, body)
         VALUES (:id, :author, :author_kind, :source, :summary, :parent, :created_at, :body)
         ON CONFLICT (id) DO NOTHING",
    )?;
    let inserted = insert.execute(named_params! {
        ":id": revision.id,
        ":author": revision.author,
        ":author_kind": revision.author_kind,
        ":source": revision.source,
        ":summary": revision.summary,
        ":parent": revision.parent,
        ":created_at": nanos(revision.created_at),
        ":body": &revision.body[..],
    })?;
    Ok(inserted == 1)
}

fn rows(db: &Transaction<'_>, limit: u32, offset: u32) -> Result<Vec<RevisionRow>, Fault> {
    let mut select = db
        .prepare_cached(&format!("SELECT {ROW} FROM revisions ORDER BY created_at DESC, id DESC LIMIT ?1 OFFSET ?2"))?;
    let rows = select.query_map([limit, offset], revision_row)?;
    Ok(rows.collect::<Result<_, _>>()?)
}

fn revision_row(row: &Row<'_>) -> rusqlite::Result<RevisionRow> {
    Ok(RevisionRow {
        id: row.get("id")?,
        author: row.get("author")?,
        author_kind: row.get("author_kind")?,
        source: row.get("source")?,
        summary: row.get("summary")?,
        parent: row.get("parent")?,
        created_at: instant(row, "created_at")?,
    })
}

fn claim(db: &Transaction<'_>, name: &str) -> Result<Option<Active>, Fault> {
    let mut select = db.prepare_cached("SELECT revision, activated_at, epoch FROM claims WHERE name = ?1")?;
    let read = |row: &Row<'_>| {
        let epoch: Option<i64> = row.get("epoch")?;
        let epoch = epoch.map(u64::try_from).transpose().map_err(unreadable)?;
        Ok(Active { revision: row.get("revision")?, activated_at: instant(row, "activated_at")?, epoch })
    };
    Ok(select.query_row([name], read).optional()?)
}

fn set_claim(db: &Transaction<'_>, name: &str, active: &Active) -> Result<(), Fault> {
    let mut insert = db.prepare_cached(
        "INSERT OR REPLACE INTO claims (name, revision, activated_at, epoch)
         SELECT ?1, id, ?3, ?4 FROM revisions WHERE id = ?2",
    )?;
    let epoch = active.epoch.map(stored).transpose()?;
    match insert.execute(params![name, active.revision, nanos(active.activated_at), epoch])? {
        0 => Err(Fault::Refused(format!("revision {} is not stored", active.revision))),
        _ => Ok(()),
    }
}

fn stored(epoch: u64) -> Result<i64, Fault> {
    i64::try_from(epoch).map_err(|error| Fault::Refused(format!("epoch {epoch}: {error}")))
}
