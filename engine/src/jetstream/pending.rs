//! The pending requests of one connection, and their timers.
//!
//! A request has a slot and a generation, and its reply names both. A late reply finds another generation and is dropped. A
//! request keeps all its replies until it is removed, because a member without a leader may answer before the leader.
//!
//! The timers are in one hashed timer wheel. Adding, moving and removing one costs the same for any number of requests. The
//! caller passes the time as ticks. This module reads no clock and never blocks.
//!
//! Tests: `engine/src/jetstream/pending/tests.rs`.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use coordproto::jetstream::direct::MOST_RECORDS;

/// The buckets of the timer wheel, one for each tick. Distant deadlines share a bucket with near ones.
const BUCKETS: usize = 512;
/// The most unread replies of a request for one answer. More would only repeat.
const UNREAD_REPLIES_MAX: usize = 4;
/// The end of a list of slots, or no bucket.
const NONE: u32 = u32::MAX;

/// The time unit of the timer wheel.
pub type WheelTick = u64;

/// A tick that never comes.
pub const NEVER: WheelTick = WheelTick::MAX;

/// The key of one pending request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestKey {
    /// The slot, which is reused after the request.
    pub slot: u32,
    /// How many requests used the slot before, modulo 2^32.
    pub generation: u32,
}

/// How many unread replies a request keeps. Further replies are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyCapacity {
    /// One answer, and a few duplicates.
    Answer,
    /// All records of a batch, and its end.
    Batch,
}

impl ReplyCapacity {
    fn replies(self) -> usize {
        match self {
            ReplyCapacity::Answer => UNREAD_REPLIES_MAX,
            ReplyCapacity::Batch => MOST_RECORDS + 1,
        }
    }
}

/// An event of a pending request.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestEvent<T> {
    /// A reply arrived.
    Reply(T),
    /// Send the request again.
    Resend,
    /// The deadline passed.
    Expired,
    /// The connection was lost.
    Failed,
}

/// What happened to a reply.
#[derive(Debug)]
pub enum ReplyRouting {
    /// The request has it. Wake this task if there is one.
    Taken(Option<Waker>),
    /// The request has ended.
    Late,
}

struct PendingEntry<T> {
    generation: u32,
    live: bool,
    reply_capacity: ReplyCapacity,
    replies: VecDeque<T>,
    waker: Option<Waker>,
    deadline: WheelTick,
    resend: WheelTick,
    resend_due: bool,
    expired: bool,
    failed: bool,
    /// The bucket whose list contains this request.
    bucket: u32,
    /// The neighbours in the bucket's list. In a free slot, `next` is the next free slot.
    previous: u32,
    next: u32,
}

impl<T> PendingEntry<T> {
    fn due(&self) -> WheelTick {
        self.deadline.min(self.resend)
    }
}

/// The pending requests of one connection.
pub struct PendingRequests<T> {
    slots: Vec<PendingEntry<T>>,
    /// The first free slot.
    free: u32,
    live: usize,
    /// The first slot in the list of each bucket.
    heads: [u32; BUCKETS],
    /// One bit for each bucket that is not empty.
    occupied: [u64; BUCKETS / 64],
    /// All buckets up to this tick were processed.
    now: WheelTick,
}

impl<T> PendingRequests<T> {
    /// Allocates space for `capacity` requests. It grows when needed.
    pub fn with_capacity(capacity: usize) -> PendingRequests<T> {
        PendingRequests {
            slots: Vec::with_capacity(capacity),
            free: NONE,
            live: 0,
            heads: [NONE; BUCKETS],
            occupied: [0; BUCKETS / 64],
            now: 0,
        }
    }

    /// The number of pending requests.
    pub(crate) fn len(&self) -> usize {
        self.live
    }

    /// Adds a request that expires at `deadline`. At `resend`, if that is earlier, it gets [`RequestEvent::Resend`].
    pub fn insert(&mut self, deadline: WheelTick, resend: WheelTick, reply_capacity: ReplyCapacity) -> RequestKey {
        let slot = if self.free == NONE {
            let slot = u32::try_from(self.slots.len()).expect("memory ends long before 2^32 waiters");
            self.slots.push(PendingEntry {
                generation: 0,
                live: false,
                reply_capacity,
                replies: VecDeque::new(),
                waker: None,
                deadline,
                resend,
                resend_due: false,
                expired: false,
                failed: false,
                bucket: NONE,
                previous: NONE,
                next: NONE,
            });
            slot
        } else {
            let slot = self.free;
            self.free = self.slots[slot as usize].next;
            slot
        };
        let entry = &mut self.slots[slot as usize];
        entry.live = true;
        entry.reply_capacity = reply_capacity;
        entry.deadline = deadline;
        entry.resend = resend;
        entry.resend_due = false;
        entry.expired = false;
        entry.failed = false;
        let key = RequestKey { slot, generation: entry.generation };
        self.live += 1;
        self.link(slot);
        key
    }

    /// Removes a request and its unread replies.
    pub fn remove(&mut self, key: RequestKey) {
        if self.find(key).is_none() {
            return;
        }
        self.unlink(key.slot);
        let free = self.free;
        let entry = &mut self.slots[key.slot as usize];
        entry.live = false;
        entry.generation = entry.generation.wrapping_add(1);
        match entry.reply_capacity {
            ReplyCapacity::Answer => entry.replies.clear(),
            // Free the memory: the next request in this slot probably needs one reply.
            ReplyCapacity::Batch => entry.replies = VecDeque::new(),
        }
        entry.waker = None;
        entry.next = free;
        self.free = key.slot;
        self.live -= 1;
    }

    /// Adds a reply to its request. A batch wakes its task only for the reply that `ends` it, or for a timer. Waking it for
    /// every record would cost more than reading them.
    pub fn deliver(&mut self, key: RequestKey, reply: T, ends: bool) -> ReplyRouting {
        match self.find(key) {
            Some(entry) if entry.replies.len() < entry.reply_capacity.replies() => {
                entry.replies.push_back(reply);
                let wakes = ends || entry.reply_capacity == ReplyCapacity::Answer;
                ReplyRouting::Taken(if wakes { entry.waker.take() } else { None })
            }
            _ => ReplyRouting::Late,
        }
    }

    /// Returns the next event of `key`. Replies come before a deadline that passed while the task slept.
    ///
    /// # Panics
    /// If the request was removed.
    pub fn poll(&mut self, key: RequestKey, context: &mut Context<'_>) -> Poll<RequestEvent<T>> {
        let entry = self.find(key).expect("a waiter is polled only by its owner, who removes it");
        if let Some(reply) = entry.replies.pop_front() {
            return Poll::Ready(RequestEvent::Reply(reply));
        }
        if entry.failed {
            return Poll::Ready(RequestEvent::Failed);
        }
        if entry.expired {
            return Poll::Ready(RequestEvent::Expired);
        }
        if std::mem::take(&mut entry.resend_due) {
            return Poll::Ready(RequestEvent::Resend);
        }
        match &mut entry.waker {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// Wakes `waker` at the next event; at once if there is one.
    ///
    /// # Panics
    /// If the request was removed.
    pub fn wake_for(&mut self, key: RequestKey, waker: &Waker) {
        let entry = self.find(key).expect("a waiter is asked only by its owner, who removes it");
        if entry.replies.is_empty() && !entry.failed && !entry.expired && !entry.resend_due {
            entry.waker = Some(waker.clone());
        } else {
            waker.wake_by_ref();
        }
    }

    /// Sets the time of the next [`RequestEvent::Resend`].
    pub fn resend_at(&mut self, key: RequestKey, resend: WheelTick) {
        self.retime(key, |entry| entry.resend = resend);
    }

    /// Moves the deadline to `deadline` if that is earlier, and cancels the resend.
    pub fn end_by(&mut self, key: RequestKey, deadline: WheelTick) {
        self.retime(key, |entry| {
            entry.deadline = entry.deadline.min(deadline);
            entry.resend = NEVER;
        });
    }

    fn retime(&mut self, key: RequestKey, change: impl FnOnce(&mut PendingEntry<T>)) {
        if let Some(entry) = self.find(key) {
            change(entry);
            let has_ended = entry.expired || entry.failed;
            self.unlink(key.slot);
            if !has_ended {
                self.link(key.slot);
            }
        }
    }

    /// Advances the timers to `now`. Adds the tasks to wake to `wake`.
    pub fn advance(&mut self, now: WheelTick, wake: &mut Vec<Waker>) {
        if now <= self.now {
            return;
        }
        // One full turn covers every bucket.
        let first = (self.now + 1).max(now.saturating_sub(BUCKETS as WheelTick - 1));
        self.now = now;
        for tick in first..=now {
            let bucket = bucket(tick);
            if !self.is_occupied(bucket) {
                continue;
            }
            let mut slot = self.heads[bucket];
            while slot != NONE {
                let entry = &mut self.slots[slot as usize];
                let next = entry.next;
                if entry.due() <= now {
                    if entry.deadline <= now {
                        entry.expired = true;
                    } else {
                        entry.resend_due = true;
                        entry.resend = NEVER;
                    }
                    wake.extend(entry.waker.take());
                    let expired = entry.expired;
                    self.unlink(slot);
                    if !expired {
                        self.link(slot);
                    }
                }
                slot = next;
            }
        }
    }

    /// The next tick at which [`PendingRequests::advance`] may have work. `None` if no timer is set.
    pub fn next_due(&self) -> Option<WheelTick> {
        (1..=BUCKETS as WheelTick).map(|ahead| self.now + ahead).find(|&tick| self.is_occupied(bucket(tick)))
    }

    fn is_occupied(&self, bucket: usize) -> bool {
        self.occupied[bucket / 64] & (1 << (bucket % 64)) != 0
    }

    /// Ends every request because the connection was lost.
    pub fn fail_all(&mut self, wake: &mut Vec<Waker>) {
        for slot in 0..self.slots.len() as u32 {
            if self.slots[slot as usize].live {
                self.unlink(slot);
                let entry = &mut self.slots[slot as usize];
                entry.failed = true;
                wake.extend(entry.waker.take());
            }
        }
    }

    fn find(&mut self, key: RequestKey) -> Option<&mut PendingEntry<T>> {
        self.slots.get_mut(key.slot as usize).filter(|entry| entry.live && entry.generation == key.generation)
    }

    /// Adds a request to the bucket of its next timer.
    fn link(&mut self, slot: u32) {
        let due = self.slots[slot as usize].due();
        if due == NEVER {
            return;
        }
        // An overdue timer goes into the next bucket.
        let bucket = bucket(due.max(self.now + 1));
        let head = std::mem::replace(&mut self.heads[bucket], slot);
        self.occupied[bucket / 64] |= 1 << (bucket % 64);
        if head != NONE {
            self.slots[head as usize].previous = slot;
        }
        let entry = &mut self.slots[slot as usize];
        entry.bucket = bucket as u32;
        entry.previous = NONE;
        entry.next = head;
    }

    /// Takes a request out of its bucket, if it is in one.
    fn unlink(&mut self, slot: u32) {
        let entry = &mut self.slots[slot as usize];
        let bucket = std::mem::replace(&mut entry.bucket, NONE);
        if bucket == NONE {
            return;
        }
        let previous = entry.previous;
        let next = entry.next;
        entry.previous = NONE;
        entry.next = NONE;
        if next != NONE {
            self.slots[next as usize].previous = previous;
        }
        if previous != NONE {
            self.slots[previous as usize].next = next;
        } else {
            self.heads[bucket as usize] = next;
            if next == NONE {
                self.occupied[bucket as usize / 64] &= !(1 << (bucket % 64));
            }
        }
    }
}

fn bucket(tick: WheelTick) -> usize {
    (tick % BUCKETS as WheelTick) as usize
}

#[cfg(test)]
mod tests;
