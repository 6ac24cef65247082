//! Joins overlapping pages of the leader's index, so that a removal between two pages hides no other key.
//!
//! Proof: "Pages of the index" in `docs/internals/listings.md`. Tests: in this file, and `tests/tests/cluster/sizes.rs`.

use super::{KeyIndex, StreamState};
use crate::answer::Cause;
use crate::key::Key;

/// The most keys of an index in pages. The broker sorts all of them for each page.
pub const PAGED_KEYS_MAX: u64 = 500_000;

/// How many names early a page begins.
const OVERLAP: u64 = 1000;

/// The pages of one index so far.
#[derive(Debug, Default)]
pub struct PagedIndex {
    keys: Vec<Key>,
    /// The pages cover every subject up to this one.
    covered: String,
    offset: u64,
    /// How many pages lacked the overlap. Each one doubles the next step back.
    steps_back: u32,
}

impl PagedIndex {
    /// The position of the next page among the sorted subjects.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Takes the page at [`PagedIndex::offset`] of `total` subjects, which begin with `prefix`. Returns whether the index is complete.
    ///
    /// # Errors
    /// More than [`PAGED_KEYS_MAX`] subjects, or a page too short for an overlap.
    pub fn take(&mut self, page: &[&str], total: u64, prefix: &str) -> Result<bool, Cause> {
        if total > PAGED_KEYS_MAX {
            return Err(Cause::TooMany { keys: total, most: PAGED_KEYS_MAX });
        }
        // Removals have moved the subjects forward, so the page no longer overlaps the last one and may have skipped some.
        if self.offset > 0 && page.iter().all(|subject| **subject > *self.covered) {
            self.steps_back += 1;
            self.offset = self.offset.min(total).saturating_sub(OVERLAP << self.steps_back.min(6));
            return Ok(false);
        }
        let end = self.offset + page.len() as u64;
        if end < total && page.len() as u64 <= OVERLAP {
            return Err(Cause::Garbage(format!("an index that counts {total} keys and names {end}").into()));
        }
        let new = page.iter().filter(|subject| ***subject > *self.covered);
        // A subject that is no key belongs to another writer.
        self.keys.extend(new.clone().filter_map(|subject| Key::parse(subject.strip_prefix(prefix)?).ok()));
        if let Some(last) = new.max() {
            self.covered = (*last).to_owned();
        }
        self.offset = end.saturating_sub(OVERLAP);
        Ok(end >= total)
    }

    /// Every key that existed from the first page to the last. `first` is the stream's state at the first page.
    pub fn finish(self, first: StreamState) -> KeyIndex {
        KeyIndex::of_keys(self.keys, first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_name_every_key_that_stays_while_earlier_ones_are_removed() {
        for removed_per_page in [0, 1, 999, 1000, 1001, 2500, 19_000] {
            let mut all = Vec::from_iter((0..20_000).map(|number| format!("b.k{number:05}")));
            let mut pages = PagedIndex::default();
            let is_complete = (0..30).any(|_| {
                let page = Vec::from_iter(all.iter().skip(pages.offset() as usize).take(5000).map(String::as_str));
                let is_complete = pages.take(&page, all.len() as u64, "b.").unwrap();
                if all.len() > 17_000 {
                    all.drain(..removed_per_page);
                }
                is_complete
            });
            let index = pages.finish(StreamState { clock: jiff::Timestamp::UNIX_EPOCH, last_seq: 1, records: 1 });
            let stayed = Vec::from_iter(all.iter().map(|subject| Key::parse(&subject[2..]).unwrap()));
            assert_eq!((is_complete, index.named_of(stayed).len()), (true, all.len()), "{removed_per_page}");
        }
    }

    #[test]
    fn short_page_and_too_many_keys_are_unknown() {
        assert!(matches!(PagedIndex::default().take(&["a"], 2, ""), Err(Cause::Garbage(_))));
        assert!(matches!(PagedIndex::default().take(&["a"], PAGED_KEYS_MAX + 1, ""), Err(Cause::TooMany { .. })));
    }
}
