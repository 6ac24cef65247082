//! Replaces exactly the revision that was read, with another value or a removal marker.
//!
//! Uses `settle.rs`. Tests: in this file.

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;

use super::outcome::ChangeAnswer;
use super::{Bucket, PutAnswer, WriteContent, write_once};

/// Replaces revision `at` of `key` with `write`. It takes one request without a conflict. A revision of 0 was never read, and
/// always conflicts.
///
/// # Errors
/// A value too large, or unknown.
pub async fn replace<B: Bucket>(bucket: &B, key: &Key, write: WriteContent, at: u64) -> Result<ChangeAnswer, Error> {
    let replaced = async {
        if at == 0 {
            // A write that expects revision 0 would create the record.
            return Ok(PutAnswer::Conflict(bucket.get(key).await?));
        }
        write_once(bucket, key, write, at).await
    };
    let put = replaced.await.map_err(|error: Error| error.during("replace", format!("{} {key}", bucket.name())))?;
    Ok(match put {
        PutAnswer::Stored(revision) => ChangeAnswer::Applied(revision),
        PutAnswer::Conflict(version) => ChangeAnswer::conflict_with(version),
    })
}

/// Purges a record without a marker, if it has revision `at`. Returns whether it removed one. Watchers are not notified of a
/// purge.
///
/// Use it only for a record that is never overwritten, because a purge is not a compare-and-set. For other records, see
/// [`remove`](super::remove).
///
/// # Errors
/// Unknown.
pub async fn purge_revision<B: Bucket>(bucket: &B, key: &Key, at: u64) -> Result<bool, Unknown> {
    let purged = bucket.purge(key, at).await;
    let is_removed = purged.map_err(|unknown| unknown.during("remove", format!("{} {key}", bucket.name())))? > 0;
    if is_removed {
        bucket.notes().erased(key);
    }
    Ok(is_removed)
}

#[cfg(test)]
mod tests {
    use super::super::outcome::Row;
    use super::super::scripted::ScriptedBucket;
    use super::*;

    #[tokio::test]
    async fn replace_changes_the_revision_named_and_no_other() {
        let b = ScriptedBucket::new().await;
        let write = |value: &'static str| WriteContent::Value(value.into());
        assert_eq!(replace(&b.faulty, &b.key, write("1"), 0).await.unwrap(), ChangeAnswer::Absent);
        let first = b.put(write("1")).await;
        assert_eq!(replace(&b.faulty, &b.key, write("2"), first).await.unwrap(), ChangeAnswer::Applied(first + 1));
        for at in [0, first] {
            let current = ChangeAnswer::Conflict(Row { record: "2".into(), revision: first + 1 });
            assert_eq!(replace(&b.faulty, &b.key, write("3"), at).await.unwrap(), current, "{at}");
        }
        assert_eq!(b.raw.purge(&b.key, first + 1).await.unwrap(), 1);
        assert_eq!(replace(&b.faulty, &b.key, write("4"), first + 1).await.unwrap(), ChangeAnswer::Absent);
    }
}
