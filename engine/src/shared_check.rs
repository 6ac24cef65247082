//! A check of the store that concurrent callers share.
//!
//! Uses nothing. Tests: `tests/src/cases/lease_bound.rs`.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) struct SharedCheck<T> {
    /// How many checks have begun.
    begun: AtomicU64,
    /// The last result, with its number. The caller that makes a check holds the lock.
    last: tokio::sync::Mutex<Option<(u64, T)>>,
}

impl<T> Default for SharedCheck<T> {
    fn default() -> Self {
        SharedCheck { begun: AtomicU64::new(0), last: tokio::sync::Mutex::new(None) }
    }
}

impl<T: Clone> SharedCheck<T> {
    /// The result of a check that began after this call, or an earlier one that `is_final`.
    pub(crate) async fn run<F: Future<Output = T>>(&self, is_final: fn(&T) -> bool, check: impl FnOnce() -> F) -> T {
        let begun_before_call = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((number, result)) = &*last
            && (*number > begun_before_call || is_final(result))
        {
            return result.clone();
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let (_, result) = last.insert((number, check().await));
        result.clone()
    }
}
