//! Pages of a class in the order of its names.
//!
//! Each page needs all names to find its own, so an index for each page would cost the square of the class. A process therefore
//! keeps the names of a large class until its last page, and reads only the bucket's changes in between.
//!
//! Uses `KeptCursor`. Tests: `engine/tests/engine/finished.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use coordproto::answer::Unknown;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::KeyVersion;
use parking_lot::Mutex;

use super::LIST_TIMEOUT;
use super::cursor::KeptCursor;
use crate::env::Instant;
use crate::store::Bucket;

/// The index of a class with fewer names costs less than a barrier and the changes.
const KEPT_NAMES_MIN: usize = 500;

/// For how many classes a bucket keeps the names.
const KEPT_CLASSES_MAX: usize = 4;

/// A changed record costs about as much as this many names of an index.
const NAMES_PER_CHANGE: u64 = 20;

/// The classes whose last page was not read yet, the most recent first.
#[derive(Debug, Default)]
pub(in crate::store) struct PagedClasses(Mutex<VecDeque<ClassNames>>);

impl PagedClasses {
    fn take(&self, filter: &KeyFilter) -> Option<ClassNames> {
        let mut classes = self.0.lock();
        let at = classes.iter().position(|class| class.filter.as_str() == filter.as_str())?;
        classes.remove(at)
    }

    fn keep(&self, class: ClassNames) {
        let mut classes = self.0.lock();
        classes.push_front(class);
        classes.truncate(KEPT_CLASSES_MAX);
    }
}

#[derive(Debug)]
struct ClassNames {
    filter: KeyFilter,
    position: KeptCursor,
    keys_by_name: BTreeMap<String, Key>,
}

/// The result of [`page`].
pub struct NamePage {
    pub versions: Vec<(Key, KeyVersion)>,
    /// The `after` of the next page. `None` on the last one.
    pub next: Option<String>,
}

/// The versions of at most `limit` keys whose names follow `after`.
pub async fn page<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    name_of: fn(&Key) -> String,
    after: &str,
    limit: usize,
) -> Result<NamePage, Unknown> {
    let by = bucket.env().now() + LIST_TIMEOUT;
    let class = match update_kept_names(bucket, filter, name_of, by).await? {
        Some(class) => class,
        None => read_names_from_index(bucket, filter, name_of, by).await?,
    };
    let mut following = class.keys_by_name.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
    let keys = Vec::from_iter(following.by_ref().take(limit).map(|(_, key)| key.clone()));
    let has_more = following.next().is_some();
    let next = if has_more { keys.last().map(name_of) } else { None };
    let versions = bucket.since(filter, &keys, class.position.cursor.after, by).await?;
    // The changes show no purge and no expiry. If one name is gone, others may be too, so the next page reads an index.
    let has_lost_names = versions.len() < keys.len();
    if next.is_some() && !has_lost_names && class.keys_by_name.len() >= KEPT_NAMES_MIN {
        bucket.notes().paged_classes.keep(class);
    }
    Ok(NamePage { versions, next })
}

async fn read_names_from_index<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    name_of: fn(&Key) -> String,
    by: Instant,
) -> Result<ClassNames, Unknown> {
    let index = bucket.paged_index(filter, by).await?;
    let head = if index.len() >= KEPT_NAMES_MIN { bucket.head(by).await? } else { None };
    let origin = head.map(|head| head.origin).unwrap_or_default();
    let mut position = KeptCursor { origin, is_complete: true, ..KeptCursor::default() };
    position.cursor.after = index.last_seq;
    let keys_by_name = index.keys().map(|key| (name_of(&key), key)).collect();
    Ok(ClassNames { filter: filter.clone(), position, keys_by_name })
}

/// Takes the names that an earlier page has left, and adds the new ones. `None` without such names, or if an index costs less.
async fn update_kept_names<B: Bucket>(
    bucket: &B,
    filter: &KeyFilter,
    name_of: fn(&Key) -> String,
    by: Instant,
) -> Result<Option<ClassNames>, Unknown> {
    let Some(mut class) = bucket.notes().paged_classes.take(filter) else { return Ok(None) };
    let Some(head) = bucket.head(by).await? else { return Ok(None) };
    let changes = head.stream.last_seq.saturating_sub(class.position.cursor.after);
    let is_index_cheaper = changes > class.keys_by_name.len() as u64 / NAMES_PER_CHANGE;
    if !head.origin.has_stream_of(&class.position.origin) || is_index_cheaper {
        return Ok(None);
    }
    if !class.position.has_reached(&head) {
        let add_name = |key: Key, _| {
            if filter.selects(key.as_str()) {
                class.keys_by_name.insert(name_of(&key), key);
            }
        };
        class.position.read_to_end(bucket, &head, add_name).await?;
    }
    Ok(Some(class))
}
