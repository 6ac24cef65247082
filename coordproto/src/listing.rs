//! Certifies a listing: which keys to read again, and what proves the result.
//!
//! - [`CollectedRecords`] completes a scan with the leader's index, because a scan misses keys that are rewritten ahead of it.
//! - [`prove`] checks a replica against a barrier. Live keys may still be missing: see [`KeyIndex::missing_from`].
//! - [`FullScan`] needs no index.
//! - [`BucketMirror`] needs only the changes since the last listing, and [`ListingHistory`] says when it pays.
//!
//! Proofs: "How a listing works" in `docs/internals/listings.md`. Tests: `listing/tests.rs`.

mod cursor;
mod full_scan;
mod history;
mod mirror;
mod pages;

use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;

use crate::answer::Cause;
use crate::jetstream::IndexSubjects;
use crate::key::{Key, KeyFilter};
pub use cursor::PageCursor;
pub use full_scan::{FullScan, check_progress, prefers_full_scan};
pub use history::{ListingHistory, MIRROR_BYTES_MAX};
pub use mirror::{BucketMirror, MirrorProof, MirrorRound, StreamHead, StreamOrigin, StreamTail};
pub use pages::{PAGED_KEYS_MAX, PagedIndex};

/// The most keys on one page of the leader's index. A larger listing needs [`PagedIndex`].
pub const KEYS_MAX: u64 = 100_000;

/// Checks that an index page with `named` of `total` keys is complete, and so can certify a listing.
///
/// # Errors
/// More keys than [`KEYS_MAX`], or a page with fewer keys than it counts.
pub fn is_whole(total: u64, named: usize) -> Result<(), Cause> {
    let named = named as u64;
    match total.max(named) {
        keys if keys > KEYS_MAX => Err(Cause::TooMany { keys, most: KEYS_MAX }),
        keys if keys > named => {
            Err(Cause::Garbage(format!("an index that counts {keys} keys and names {named}").into()))
        }
        _ => Ok(()),
    }
}

/// Whether `revision` of a key, delivered after a certified listing, is newer than that listing.
///
/// `listed` is the key's revision in the listing, and `index_seq` the stream's last sequence in the index. Without `listed`, an
/// earlier revision comes from a stale replica, and would restore a removed key.
pub fn is_news(revision: u64, listed: Option<u64>, index_seq: u64) -> bool {
    revision > listed.unwrap_or(index_seq)
}

/// One revision of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The revision: the sequence of the write in the bucket's stream.
    pub revision: u64,
    /// When the broker stored it, on the broker's clock.
    pub written: Timestamp,
    /// The value; `None` is a removal marker.
    pub value: Option<Bytes>,
}

/// A stream's state as its leader reports it, without subjects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamState {
    /// The broker's clock at the reply.
    pub clock: Timestamp,
    /// The leader's last sequence.
    pub last_seq: u64,
    /// How many records the leader held, removal markers included.
    pub records: u64,
}

/// The leader's index of a filter: its keys, removal markers included, sorted and without duplicates.
#[derive(Clone, Debug)]
pub struct KeyIndex {
    names: IndexNames,
    /// The leader's last sequence.
    pub last_seq: u64,
    /// The broker's clock at the reply.
    pub clock: Timestamp,
    /// How many records the stream held, of all classes, removal markers included.
    pub records: u64,
}

/// A large index points into its reply instead of copying the names.
#[derive(Clone, Debug)]
enum IndexNames {
    Keys(Vec<Key>),
    /// Subjects, and the length of the prefix before the key in each.
    Subjects(IndexSubjects, usize),
}

impl KeyIndex {
    /// An index of these keys.
    pub fn of_keys(mut keys: Vec<Key>, stream: StreamState) -> KeyIndex {
        keys.sort_unstable();
        keys.dedup();
        KeyIndex::of(IndexNames::Keys(keys), stream)
    }

    fn of(names: IndexNames, StreamState { clock, last_seq, records }: StreamState) -> KeyIndex {
        KeyIndex { names, last_seq, clock, records }
    }

    /// The state of the whole stream.
    pub fn stream(&self) -> StreamState {
        StreamState { clock: self.clock, last_seq: self.last_seq, records: self.records }
    }

    /// An index of these subjects, each of which starts with `prefix`.
    pub fn of_subjects(subjects: IndexSubjects, prefix: &str, stream: StreamState) -> KeyIndex {
        let mut previous = None;
        let in_order = subjects.iter().all(|subject| {
            let later = previous.is_none_or(|previous| previous < subject);
            previous = Some(subject);
            later && subject.starts_with(prefix)
        });
        if in_order {
            return KeyIndex::of(IndexNames::Subjects(subjects, prefix.len()), stream);
        }
        let keys = subjects.iter().filter_map(|subject| Key::parse(subject.strip_prefix(prefix)?).ok());
        KeyIndex::of_keys(keys.collect(), stream)
    }

    /// How many names there are.
    pub fn len(&self) -> usize {
        match &self.names {
            IndexNames::Keys(keys) => keys.len(),
            IndexNames::Subjects(subjects, _) => subjects.len(),
        }
    }

    /// Whether the index is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The names as stored. A name that is not a valid key belongs to another writer's record.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        // One of the two is `None`. Chained, they give one type of iterator for both forms.
        let (keys, subjects) = match &self.names {
            IndexNames::Keys(keys) => (Some(keys.iter().map(Key::as_str)), None),
            IndexNames::Subjects(subjects, prefix) => (None, Some(subjects.iter().map(|subject| &subject[*prefix..]))),
        };
        keys.into_iter().flatten().chain(subjects.into_iter().flatten())
    }

    /// The keys.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        self.names().filter_map(|name| Key::parse(name).ok())
    }

    /// Those of `keys` that the index names.
    pub fn named_of(&self, mut keys: Vec<Key>) -> Vec<Key> {
        keys.sort_unstable();
        let mut names = self.names().peekable();
        keys.retain(|key| {
            while names.next_if(|name| *name < key.as_str()).is_some() {}
            names.peek().is_some_and(|name| *name == key.as_str())
        });
        keys
    }

    /// The keys in the index that no replica has returned, in order.
    ///
    /// A key missing from one replica may be live: a member that catches up drops overwritten revisions before it receives the
    /// new ones.
    pub fn missing_from(&self, returned: &[(Key, KeyVersion)]) -> Vec<Key> {
        let mut returned: Vec<&str> = returned.iter().map(|(key, _)| key.as_str()).collect();
        returned.sort_unstable();
        let mut returned = returned.into_iter().peekable();
        let missing = self.names().filter(|name| {
            while returned.next_if(|key| key < name).is_some() {}
            returned.peek() != Some(name)
        });
        missing.filter_map(|name| Key::parse(name).ok()).collect()
    }

    /// Checks that the index is from `revision` or later.
    ///
    /// # Errors
    /// When it is older: the member that replied is behind, or is a deposed leader.
    pub fn covers(&self, revision: u64) -> Result<(), Cause> {
        if self.last_seq < revision {
            return Err(Cause::Stale { answered: self.last_seq, known: revision });
        }
        Ok(())
    }
}

/// What a scan has delivered, and the leader's replies about the other keys.
#[derive(Debug, Default)]
pub struct CollectedRecords {
    delivered: Vec<(Key, KeyVersion)>,
    /// Whether `delivered` is sorted, with each key once at its newest revision.
    in_order: bool,
    /// The keys that were read again.
    read_again: BTreeMap<Key, KeyRead>,
}

/// What the second read of a key has found.
#[derive(Debug)]
enum KeyRead {
    /// A value or a removal marker.
    Found(KeyVersion),
    /// The key had no version at this sequence of the stream.
    AbsentAt(u64),
}

impl CollectedRecords {
    /// The versions of replicas that are proved to be at the index's revision or later. Their markers are read again too,
    /// because a deposed leader can supply both the index and an old marker.
    pub fn current(delivered: Vec<(Key, KeyVersion)>) -> CollectedRecords {
        CollectedRecords { delivered, ..CollectedRecords::default() }
    }

    /// Adds a delivered revision. A revision older than the known one changes nothing.
    pub fn take(&mut self, key: Key, version: KeyVersion) {
        self.delivered.push((key, version));
        self.in_order = false;
    }

    /// Sorts the delivered keys. Later steps sort on demand; call this early to use idle time.
    pub fn arrange(&mut self) {
        if !self.in_order {
            let newest_first = |(a, x): &(Key, KeyVersion), (b, y): &(Key, KeyVersion)| {
                a.cmp(b).then_with(|| y.revision.cmp(&x.revision))
            };
            self.delivered.sort_unstable_by(newest_first);
            self.delivered.dedup_by(|a, b| a.0 == b.0);
            self.in_order = true;
        }
    }

    /// The keys of the leader's `index` to read from the leader.
    pub fn to_read(&mut self, index: &KeyIndex) -> Vec<Key> {
        self.arrange();
        let mut delivered = self.delivered.iter().peekable();
        let without_value = index.names().filter(|name| {
            while delivered.next_if(|(key, _)| key.as_str() < *name).is_some() {}
            !delivered.peek().is_some_and(|(key, version)| key.as_str() == *name && version.value.is_some())
        });
        without_value.filter_map(|name| Key::parse(name).ok()).collect()
    }

    /// Adds the leader's reply about one key, and returns whether that settles it. A live version does, and so does a removal
    /// later than the `index`. Any other removal may come from a deposed leader, and must be [proved](CollectedRecords::prove).
    ///
    /// # Errors
    /// When the reply is older than what is known of the key.
    pub fn settle(&mut self, key: &Key, answer: Option<KeyVersion>, index: &KeyIndex) -> Result<bool, Cause> {
        self.arrange();
        let known = self.delivered_revision(key);
        match answer {
            Some(version) if version.revision < known => Err(Cause::Stale { answered: version.revision, known }),
            Some(version) if version.value.is_some() || version.revision > index.last_seq => {
                self.read_again.insert(key.clone(), KeyRead::Found(version));
                Ok(true)
            }
            Some(_) | None => Ok(false),
        }
    }

    /// Adds what a replica holds under a key. The replica is from the `index` or later, at stream sequence `seq`.
    pub fn prove(&mut self, key: Key, held: Option<KeyVersion>, seq: u64) {
        self.arrange();
        let read = match held {
            // The delivered revision is newer still, and the key was removed by then.
            Some(version) if version.revision < self.delivered_revision(&key) => {
                KeyRead::AbsentAt(seq.max(self.delivered_revision(&key)))
            }
            Some(version) => KeyRead::Found(version),
            None => KeyRead::AbsentAt(seq),
        };
        self.read_again.insert(key, read);
    }

    /// The newest delivered revision of a key, 0 for none. The keys must be in order.
    fn delivered_revision(&self, key: &Key) -> u64 {
        let at = self.delivered.binary_search_by(|(delivered, _)| delivered.cmp(key));
        at.map_or(0, |at| self.delivered[at].1.revision)
    }

    /// The finished listing.
    ///
    /// A delivered key that the index omits was removed, unless its revision is later than the index.
    pub fn finish(mut self, index: &KeyIndex) -> CertifiedListing {
        self.arrange();
        let CollectedRecords { delivered: mut live, read_again, .. } = self;
        let mut names = index.names().peekable();
        live.retain(|(key, version)| {
            while names.next_if(|name| *name < key.as_str()).is_some() {}
            let named = names.peek().is_some_and(|name| *name == key.as_str());
            version.value.is_some() && (named || version.revision > index.last_seq) && !read_again.contains_key(key)
        });
        let sorted_len = live.len();
        let mut gone = Vec::new();
        for (key, read) in read_again {
            match read {
                KeyRead::Found(version) if version.value.is_some() => live.push((key, version)),
                KeyRead::Found(version) => gone.push((key, version.revision)),
                KeyRead::AbsentAt(seq) => gone.push((key, seq)),
            }
        }
        if live.len() > sorted_len {
            live.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        }
        CertifiedListing { live, gone }
    }
}

/// The result of a listing, with the removed keys that it read.
#[derive(Debug)]
pub struct CertifiedListing {
    /// The live keys, sorted and without duplicates.
    pub live: Vec<(Key, KeyVersion)>,
    /// Removed keys that were read again. Changes up to the given revision are already known.
    pub gone: Vec<(Key, u64)>,
}

/// Checks that a replica holds nothing overwritten before a barrier. `copy` is what one member held at one instant, and the
/// barrier was acknowledged at `revision`.
///
/// A member applies revisions in order, so the barrier's own revision is the proof. A live key may be missing:
/// [`KeyIndex::missing_from`].
///
/// # Errors
/// The barrier is missing or older: the member is behind or was cut off, or the barrier has expired.
pub fn prove(copy: &[(Key, KeyVersion)], barrier: &Key, revision: u64) -> Result<(), Cause> {
    let answered = copy.iter().find(|(key, _)| key == barrier).map_or(0, |(_, version)| version.revision);
    if answered < revision {
        return Err(Cause::Stale { answered, known: revision });
    }
    Ok(())
}

/// The live keys in proved replicas that `filter` selects, sorted, each at its newest revision.
pub fn live(mut records: Vec<(Key, KeyVersion)>, filter: &KeyFilter) -> Vec<(Key, KeyVersion)> {
    let barrier = Key::barrier();
    records.retain(|(key, _)| filter.selects(key.as_str()) && *key != barrier);
    // A barrier among the records is in every copy, and may have been overwritten or removed between two of them.
    records.sort_unstable_by(|(a, one), (b, other)| a.cmp(b).then(other.revision.cmp(&one.revision)));
    records.dedup_by(|later, kept| later.0 == kept.0);
    records.retain(|(_, version)| version.value.is_some());
    records
}

#[cfg(test)]
mod tests;
