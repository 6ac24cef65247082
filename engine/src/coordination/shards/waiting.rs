//! The shards that are granted to this process, and wait for its call of [`Shards::next`](super::Shards::next).
//!
//! A waiting shard has no worker. So a process asks for shards only from its first call, and while it picks them up.
//!
//! Tests: `engine/tests/engine/shards/faults.rs`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use super::Shard;
use crate::env::Instant;

/// How long a granted shard waits for the program. It then goes to another process.
const PICKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// What the program's handle and the member's task share.
#[derive(Default)]
pub(super) struct WaitingShards(Mutex<UndeliveredShards>);

#[derive(Default)]
struct UndeliveredShards {
    /// The oldest first.
    shards: VecDeque<GrantedShard>,
    is_program_asking: bool,
}

struct GrantedShard {
    granted_at: Instant,
    shard: Shard,
}

impl WaitingShards {
    pub(super) fn push(&self, shard: Shard, now: Instant) {
        self.0.lock().shards.push_back(GrantedShard { granted_at: now, shard });
    }

    /// The oldest shard that is worth a worker. It gives the recalled ones back.
    pub(super) fn pick_up(&self) -> Option<Shard> {
        let mut waiting = self.0.lock();
        waiting.is_program_asking = true;
        while let Some(GrantedShard { shard, .. }) = waiting.shards.pop_front() {
            if !shard.is_recalled() {
                return Some(shard);
            }
        }
        None
    }

    /// Gives all shards back if one has waited too long. The program then counts as not asking, until its next call.
    pub(super) fn give_back_overdue(&self, now: Instant) {
        let mut waiting = self.0.lock();
        if waiting.shards.front().is_some_and(|oldest| now.since(oldest.granted_at) >= PICKUP_TIMEOUT) {
            tracing::warn!(shards = waiting.shards.len(), "shards_not_picked_up");
            waiting.shards.clear();
            waiting.is_program_asking = false;
        }
    }

    pub(super) fn is_program_asking(&self) -> bool {
        self.0.lock().is_program_asking
    }

    /// Gives all shards back.
    pub(super) fn clear(&self) {
        self.0.lock().shards.clear();
    }
}
