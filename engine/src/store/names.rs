//! Pages of a class in the order of its names. A large class's index is read once, and then only the bucket's changes.
//!
//! Uses [`super::large`]. Tests: `engine/tests/engine/finished.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use coordproto::answer::Unknown;
use coordproto::key::{Filter, Key};
use coordproto::listing::Version;
use parking_lot::Mutex;

use super::Bucket;
use super::large::Position;
use super::listing::LIST_WITHIN;
use crate::env::Instant;

/// The index of a smaller class costs less than a barrier and the changes.
const KEPT_FROM: usize = 500;
const CLASSES_MAX: usize = 4;
/// A changed record costs about as much as this many names of an index.
const NAMES_PER_CHANGE: u64 = 20;

/// The classes whose last page was not read yet, the most recent first.
#[derive(Debug, Default)]
pub(super) struct PagedClasses(Mutex<VecDeque<Names>>);

#[derive(Debug)]
struct Names {
    filter: Filter,
    position: Position,
    keys: BTreeMap<String, Key>,
}

/// The versions of at most `limit` keys whose names follow `after`, and the `after` of the next page.
pub(crate) async fn page<B: Bucket>(
    bucket: &B,
    (filter, name_of): (&Filter, fn(&Key) -> String),
    after: &str,
    limit: usize,
) -> Result<(Vec<(Key, Version)>, Option<String>), Unknown> {
    let by = bucket.env().now() + LIST_WITHIN;
    let mut names = match updated(bucket, filter, name_of, by).await? {
        Some(names) => names,
        None => {
            let index = bucket.paged_index(filter, by).await?;
            let head = if index.len() >= KEPT_FROM { bucket.head(by).await? } else { None };
            let origin = head.map(|head| head.origin).unwrap_or_default();
            let mut position = Position { origin, is_complete: true, ..Position::default() };
            position.cursor.after = index.last_seq;
            Names { filter: filter.clone(), position, keys: index.keys().map(|key| (name_of(&key), key)).collect() }
        }
    };
    let mut rest = names.keys.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
    let keys = Vec::from_iter(rest.by_ref().take(limit).map(|(_, key)| key.clone()));
    let next = rest.next().and_then(|_| keys.last().map(name_of));
    let versions = bucket.since(filter, &keys, names.position.cursor.after, by).await?;
    if versions.len() < keys.len() {
        // The changes show no purge and no expiry, so further names may be gone.
        names.keys.clear();
    }
    if next.is_some() && names.keys.len() >= KEPT_FROM {
        let mut kept = bucket.notes().paged.0.lock();
        kept.push_front(names);
        kept.truncate(CLASSES_MAX);
    }
    Ok((versions, next))
}

/// Takes the names that an earlier page has left, and adds the new ones. `None` if an index costs less.
async fn updated<B: Bucket>(
    bucket: &B,
    filter: &Filter,
    name_of: fn(&Key) -> String,
    by: Instant,
) -> Result<Option<Names>, Unknown> {
    let kept = {
        let mut all = bucket.notes().paged.0.lock();
        all.iter().position(|names| names.filter.as_str() == filter.as_str()).and_then(|at| all.remove(at))
    };
    let Some(mut names) = kept else { return Ok(None) };
    let Some(head) = bucket.head(by).await? else { return Ok(None) };
    let changes = head.stream.last_seq.saturating_sub(names.position.cursor.after);
    if !head.origin.has_stream_of(&names.position.origin) || changes > names.keys.len() as u64 / NAMES_PER_CHANGE {
        return Ok(None);
    }
    if !names.position.is_at(&head) {
        let add = |key: Key, _| names.keys.extend(filter.selects(key.as_str()).then(|| (name_of(&key), key)));
        names.position.advance(bucket, &head, add).await?;
    }
    Ok(Some(names))
}
