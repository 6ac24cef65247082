//! The retention of revisions: a new one displaces the oldest ones.
//!
//! Only a new revision deletes, and only a little, so neither an upgrade nor a wrong clock empties a history. See
//! `docs/internals/node.md`. Uses `revisions`. Tests: in this file.

use std::collections::BTreeSet;

use rusqlite::Transaction;

use super::revisions::insert;
use super::{Database, DatabaseError, Fault, Revision};

/// How many revisions a node keeps.
const REVISIONS_MAX: usize = 1_000;

/// How many bytes their stored bodies may have together. A body has less than 1 MiB, so at least 32 stay.
const BODIES_BYTES_MAX: usize = 32 << 20;

/// How many revisions a new one displaces from a history above the retention, unless it needs the room of more.
const DISPLACED: usize = 2;

impl Database {
    /// Stores a revision as [`Database::put_revision`] does. If it is new, it displaces the oldest ones beyond the retention.
    pub async fn add_revision(&self, revision: Revision) -> Result<(), DatabaseError> {
        let added = self.write(move |db| if insert(db, &revision)? { displace(db, &revision) } else { Ok(0) });
        let deleted = added.await?;
        if deleted > 0 {
            tracing::info!(deleted, "revisions_deleted");
        }
        Ok(())
    }
}

fn displace(db: &Transaction<'_>, new: &Revision) -> Result<usize, Fault> {
    // What the node serves, what it starts with, and what they replaced.
    let mut select = db.prepare_cached("SELECT id, parent FROM revisions WHERE id IN (SELECT revision FROM claims)")?;
    let mut needed = BTreeSet::from([Some(new.id.clone()), new.parent.clone()]);
    for row in select.query_map((), |row| Ok([row.get(0)?, row.get(1)?]))? {
        needed.extend(row?);
    }
    // SQLite knows the length of a body without reading it.
    let mut select = db.prepare_cached("SELECT id, length(body) FROM revisions ORDER BY created_at DESC, id DESC")?;
    let mut beyond = Vec::new();
    let mut bytes = 0;
    for (newer, row) in select.query_map((), |row| Ok((row.get(0)?, row.get::<_, u32>(1)? as usize)))?.enumerate() {
        let (id, size) = row?;
        bytes += size;
        if (newer >= REVISIONS_MAX || bytes > BODIES_BYTES_MAX) && !needed.contains(&id) {
            beyond.push((id, size));
        }
    }
    let mut deleted = 0;
    let mut freed = 0;
    while (deleted < DISPLACED || freed < new.body.len())
        && let Some((id, size)) = beyond.pop()
    {
        deleted += db.execute("DELETE FROM revisions WHERE id = ?1", [id])?;
        freed += size;
    }
    if deleted > 0 {
        // Each step gives one page back to the disk.
        let mut vacuum = db.prepare("PRAGMA incremental_vacuum")?;
        let mut steps = vacuum.query(())?;
        while steps.next()?.is_some() {}
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use engine::env::Env;
    use jiff::Timestamp;

    use super::*;
    use crate::database::Active;

    fn revision(number: usize, bytes: usize) -> Revision {
        Revision {
            id: number.to_string(),
            author: "ada".to_owned(),
            author_kind: "operator".to_owned(),
            source: "api".to_owned(),
            summary: String::new(),
            parent: number.checked_sub(1).map(|parent| parent.to_string()),
            created_at: Timestamp::from_second(number.try_into().unwrap()).unwrap(),
            body: vec![7; bytes].into(),
        }
    }

    /// A database with the revisions from 0, as a release without a retention stored them.
    async fn history(dir: &tempfile::TempDir, count: usize, bytes: usize) -> Database {
        let local = Database::open(&dir.path().join("node.db"), Env::seeded(1)).await.unwrap();
        let fill = move |db: &Transaction<'_>| (0..count).try_for_each(|n| insert(db, &revision(n, bytes)).map(drop));
        local.write(fill).await.unwrap();
        local
    }

    async fn kept(local: &Database) -> Vec<usize> {
        local.revisions(u32::MAX, 0).await.unwrap().iter().rev().map(|row| row.id.parse().unwrap()).collect()
    }

    /// 100 revisions of 400 kB.
    #[tokio::test]
    async fn large_revisions_are_kept_up_to_their_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let local = history(&dir, 82, 400_000).await;
        local.add_revision(revision(82, 400_000)).await.unwrap();
        assert_eq!(kept(&local).await.len(), 83, "just below the retention");
        for number in 83..100 {
            local.add_revision(revision(number, 400_000)).await.unwrap();
        }
        assert_eq!(kept(&local).await, Vec::from_iter(17..100));
        local.close().await;
        let bytes = std::fs::metadata(dir.path().join("node.db")).unwrap().len();
        assert!(bytes < (BODIES_BYTES_MAX + (1 << 20)) as u64, "{bytes}");
    }

    #[tokio::test]
    async fn small_revisions_are_kept_up_to_their_number() {
        let dir = tempfile::tempdir().unwrap();
        let local = history(&dir, REVISIONS_MAX - 1, 10).await;
        local.add_revision(revision(999, 10)).await.unwrap();
        assert_eq!(kept(&local).await, Vec::from_iter(0..1_000));
        local.add_revision(revision(1_000, 10)).await.unwrap();
        assert_eq!(kept(&local).await, Vec::from_iter(1..1_001));
    }

    #[tokio::test]
    async fn history_of_an_earlier_release_shrinks_only_with_new_revisions() {
        let dir = tempfile::tempdir().unwrap();
        let local = history(&dir, 3_000, 10).await;
        local.add_revision(revision(2_999, 10)).await.unwrap();
        assert_eq!(kept(&local).await.len(), 3_000, "a known revision displaces nothing");
        local.add_revision(revision(3_000, 10)).await.unwrap();
        assert_eq!(kept(&local).await, Vec::from_iter(2..3_001));
        local.add_revision(revision(3_001, 50)).await.unwrap();
        assert_eq!(kept(&local).await, Vec::from_iter(7..3_002), "a larger one takes the room that it needs");
    }

    #[tokio::test]
    async fn served_and_applied_revisions_stay_with_their_parents() {
        let dir = tempfile::tempdir().unwrap();
        let local = history(&dir, 1_100, 10).await;
        let claim = |id: &str| Active { revision: id.to_owned(), activated_at: Timestamp::UNIX_EPOCH, epoch: Some(1) };
        local.set_applied(&claim("1")).await.unwrap();
        local.set_active(&claim("4")).await.unwrap();
        local.add_revision(Revision { parent: Some("6".to_owned()), ..revision(1_100, 40) }).await.unwrap();
        assert_eq!(kept(&local).await[..6], [0, 1, 3, 4, 6, 9]);
        // An undo brings back a revision that is older than all others.
        local.add_revision(revision(2, 10)).await.unwrap();
        assert_eq!(kept(&local).await[..6], [0, 1, 2, 3, 4, 10]);
    }
}
