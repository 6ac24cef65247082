//! Shares one repeated reading among all who watch a view, so that many clients cost the brokers what one does.
//!
//! A view is read only while it has a watcher. Its last reading stays until the next one is due, so a client that connects
//! again causes no reading. Uses no other module. Tests: `views/tests.rs`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine::env::{Env, Instant};
use engine::tasks;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The pause between two readings of a cheap view, and after a failure of any view.
pub(crate) const PAUSE: Duration = Duration::from_secs(2);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A slow view pauses this many times as long as it reads.
const PAUSE_PER_READING: u32 = 4;
/// A large view pauses one second for this many bytes.
const BYTES_PER_SECOND: u32 = 128 << 10;
/// When watchers hear that a reading hangs, unless the view is always slow.
const LATE_AFTER: Duration = Duration::from_secs(5);
/// When a reading that hangs is begun again.
const READ_WITHIN: Duration = Duration::from_secs(30);
/// The most views at once. A view outlives its watchers by one pause, so their number is no limit.
pub(crate) const VIEWS_MAX: usize = 256;

/// What a reading finds.
pub(crate) trait Content: PartialEq + Send + Sync + 'static {
    /// Its size. `None` for a failure.
    fn bytes(&self) -> Option<usize>;

    /// The failure of a reading that has no answer yet.
    fn late() -> Self;
}

/// One reading of a view.
pub(crate) struct Reading<T> {
    /// Equal readings in a row share it.
    pub(crate) content: Arc<T>,
    /// When the reading began.
    pub(crate) at: Instant,
    pub(crate) wall: Timestamp,
    /// Its age when the next one is due.
    pub(crate) every: Duration,
}

/// The newest reading of a view. `None` before the first.
pub(crate) type Watch<T> = watch::Receiver<Option<Reading<T>>>;

type Publisher<T> = watch::Sender<Option<Reading<T>>>;

/// The views that are read now, by their keys. Clones share them.
pub(crate) struct Views<K, T> {
    env: Env,
    read: Arc<Mutex<BTreeMap<K, Publisher<T>>>>,
}

impl<K, T> Clone for Views<K, T> {
    fn clone(&self) -> Views<K, T> {
        Views { env: self.env.clone(), read: self.read.clone() }
    }
}

impl<K: Ord + Clone + Send + Sync + 'static, T: Content> Views<K, T> {
    pub(crate) fn new(env: Env) -> Views<K, T> {
        Views { env, read: Arc::default() }
    }

    /// Watches a view. The first watcher's `read` is repeated, with at least `pause` in between. `None` above [`VIEWS_MAX`].
    pub(crate) fn watch<F: Future<Output = T> + Send + 'static>(
        &self,
        key: K,
        pause: Duration,
        read: impl Fn() -> F + Send + 'static,
    ) -> Option<Watch<T>> {
        let mut views = self.read.lock();
        if let Some(publisher) = views.get(&key) {
            return Some(publisher.subscribe());
        }
        if views.len() >= VIEWS_MAX {
            return None;
        }
        let (publisher, watcher) = watch::channel(None);
        views.insert(key.clone(), publisher.clone());
        // The task belongs to no single watcher. It ends after the last one.
        tasks::detach(self.clone().repeat(key, publisher, pause, read));
        Some(watcher)
    }

    async fn repeat<F: Future<Output = T>>(
        self,
        key: K,
        publisher: Publisher<T>,
        least: Duration,
        read: impl Fn() -> F,
    ) {
        let env = &self.env;
        // How long the last good reading took.
        let mut usual = Duration::ZERO;
        loop {
            let at = env.now();
            let wall = env.wall();
            let late = LATE_AFTER.max(usual * 2);
            let Some(content) = self.await_reading(Box::pin(read()), late, &publisher).await else {
                if self.remove_unwatched(&key) {
                    return;
                }
                continue;
            };
            let took = env.now().since(at);
            let pause = match content.bytes() {
                // One slow reading, as during an election, must not slow the view down.
                Some(bytes) => pause(least, took.min(std::mem::replace(&mut usual, took)), bytes),
                None => PAUSE,
            };
            publish(&publisher, Reading { content: Arc::new(content), at, wall, every: took + pause + took });
            env.sleep(pause).await;
            if self.remove_unwatched(&key) {
                return;
            }
        }
    }

    /// Waits for a reading, and publishes a failure for as long as it is late. `None` after [`READ_WITHIN`].
    async fn await_reading(
        &self,
        read: impl Future<Output = T>,
        late: Duration,
        publisher: &Publisher<T>,
    ) -> Option<T> {
        let env = &self.env;
        let mut read = pin!(read);
        let mut next = env.now() + late;
        let end = env.now() + READ_WITHIN;
        loop {
            if let Ok(content) = env.within(next.min(end), &mut read).await {
                return Some(content);
            }
            let is_over = env.now() >= end;
            let every = if is_over { late } else { PAUSE };
            publish(publisher, Reading { content: Arc::new(T::late()), at: env.now(), wall: env.wall(), every });
            if is_over {
                return None;
            }
            next = env.now() + PAUSE;
        }
    }

    /// Watchers subscribe under the same lock, so none can come between the look and the removal.
    fn remove_unwatched(&self, key: &K) -> bool {
        let mut views = self.read.lock();
        views.get(key).is_some_and(watch::Sender::is_closed) && views.remove(key).is_some()
    }
}

fn pause(least: Duration, took: Duration, bytes: usize) -> Duration {
    let to_send = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND;
    (took * PAUSE_PER_READING).max(to_send).min(PAUSE_MAX).max(least)
}

fn publish<T: Content>(publisher: &Publisher<T>, mut reading: Reading<T>) {
    if let Some(before) = publisher.borrow().as_ref().filter(|before| before.content == reading.content) {
        reading.content = before.content.clone();
    }
    publisher.send_replace(Some(reading));
}
