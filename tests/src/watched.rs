//! A store that counts sequential round trips, across all tasks. It can also add a needless read to every write, which the
//! cost checks must detect.

use std::sync::atomic::{AtomicU64, Ordering};

use coordproto::answer::Error;
use coordproto::key::Key;
use engine::env::Instant;
use engine::store::{Bucket, SendReply, WriteCondition, WriteContent};

/// The counters of a store.
#[derive(Default)]
pub struct Watched {
    outstanding: AtomicU64,
    rounds: AtomicU64,
    wasteful: bool,
}

struct Call<'a>(&'a Watched);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.outstanding.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Watched {
    /// Also reads before every write.
    pub fn wasteful() -> Watched {
        Watched { wasteful: true, ..Watched::default() }
    }

    /// How many calls began while no other was in progress.
    pub fn rounds(&self) -> u64 {
        self.rounds.load(Ordering::Relaxed)
    }
}

impl kit::Hooks for Watched {
    const LIES: bool = false;

    fn call(&self) -> impl Send {
        if self.outstanding.fetch_add(1, Ordering::Relaxed) == 0 {
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
        Call(self)
    }

    async fn send(
        &self,
        below: &impl Bucket,
        key: &Key,
        write: WriteContent,
        condition: Option<WriteCondition>,
        by: Instant,
    ) -> Result<SendReply, Error> {
        if self.wasteful {
            let _call = self.call();
            below.last(key, 0, by).await?;
        }
        let _call = self.call();
        below.send(key, write, condition, by).await
    }
}
