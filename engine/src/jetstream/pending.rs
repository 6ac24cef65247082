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
const MOST_REPLIES: usize = 4;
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
            ReplyCapacity::Answer => MOST_REPLIES,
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
    room: ReplyCapacity,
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
    free: u32,
    live: usize,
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
    pub fn insert(&mut self, deadline: WheelTick, resend: WheelTick, room: ReplyCapacity) -> RequestKey {
        let slot = if self.free == NONE {
            let slot = u32::try_from(self.slots.len()).expect("memory ends long before 2^32 waiters");
            self.slots.push(PendingEntry {
                generation: 0,
                live: false,
                room,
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
        let waiter = &mut self.slots[slot as usize];
        waiter.live = true;
        waiter.room = room;
        waiter.deadline = deadline;
        waiter.resend = resend;
        waiter.resend_due = false;
        waiter.expired = false;
        waiter.failed = false;
        let key = RequestKey { slot, generation: waiter.generation };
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
        let waiter = &mut self.slots[key.slot as usize];
        waiter.live = false;
        waiter.generation = waiter.generation.wrapping_add(1);
        match waiter.room {
            ReplyCapacity::Answer => waiter.replies.clear(),
            // Free the memory: the next request in this slot probably needs one reply.
            ReplyCapacity::Batch => waiter.replies = VecDeque::new(),
        }
        waiter.waker = None;
        waiter.next = free;
        self.free = key.slot;
        self.live -= 1;
    }

    /// Adds a reply to its request. A batch wakes its task only for the reply that `ends` it, or for a timer. Waking it for
    /// every record would cost more than reading them.
    pub fn deliver(&mut self, key: RequestKey, reply: T, ends: bool) -> ReplyRouting {
        match self.find(key) {
            Some(waiter) if waiter.replies.len() < waiter.room.replies() => {
                waiter.replies.push_back(reply);
                let wakes = ends || waiter.room == ReplyCapacity::Answer;
                ReplyRouting::Taken(if wakes { waiter.waker.take() } else { None })
            }
            _ => ReplyRouting::Late,
        }
    }

    /// Returns the next event of `key`. Replies come before a deadline that passed while the task slept.
    ///
    /// # Panics
    /// If the request was removed.
    pub fn poll(&mut self, key: RequestKey, context: &mut Context<'_>) -> Poll<RequestEvent<T>> {
        let waiter = self.find(key).expect("a waiter is polled only by its owner, who removes it");
        if let Some(reply) = waiter.replies.pop_front() {
            return Poll::Ready(RequestEvent::Reply(reply));
        }
        if waiter.failed {
            return Poll::Ready(RequestEvent::Failed);
        }
        if waiter.expired {
            return Poll::Ready(RequestEvent::Expired);
        }
        if std::mem::take(&mut waiter.resend_due) {
            return Poll::Ready(RequestEvent::Resend);
        }
        match &mut waiter.waker {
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
        let waiter = self.find(key).expect("a waiter is asked only by its owner, who removes it");
        if waiter.replies.is_empty() && !waiter.failed && !waiter.expired && !waiter.resend_due {
            waiter.waker = Some(waker.clone());
        } else {
            waker.wake_by_ref();
        }
    }

    /// Sets the time of the next [`RequestEvent::Resend`].
    pub fn resend_at(&mut self, key: RequestKey, resend: WheelTick) {
        self.retime(key, |waiter| waiter.resend = resend);
    }

    /// Moves the deadline to `deadline` if that is earlier, and cancels the resend.
    pub fn end_by(&mut self, key: RequestKey, deadline: WheelTick) {
        self.retime(key, |waiter| {
            waiter.deadline = waiter.deadline.min(deadline);
            waiter.resend = NEVER;
        });
    }

    fn retime(&mut self, key: RequestKey, change: impl FnOnce(&mut PendingEntry<T>)) {
        if let Some(waiter) = self.find(key) {
            change(waiter);
            let over = waiter.expired || waiter.failed;
            self.unlink(key.slot);
            if !over {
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
            if self.occupied[bucket / 64] & (1 << (bucket % 64)) == 0 {
                continue;
            }
            let mut slot = self.heads[bucket];
            while slot != NONE {
                let waiter = &mut self.slots[slot as usize];
                let next = waiter.next;
                if waiter.due() <= now {
                    if waiter.deadline <= now {
                        waiter.expired = true;
                    } else {
                        waiter.resend_due = true;
                        waiter.resend = NEVER;
                    }
                    wake.extend(waiter.waker.take());
                    let expired = waiter.expired;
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
        (1..=BUCKETS as WheelTick).map(|ahead| self.now + ahead).find(|&tick| {
            let bucket = bucket(tick);
            self.occupied[bucket / 64] & (1 << (bucket % 64)) != 0
        })
    }

    /// Ends every request because the connection was lost.
    pub fn fail_all(&mut self, wake: &mut Vec<Waker>) {
        for slot in 0..self.slots.len() as u32 {
            if self.slots[slot as usize].live {
                self.unlink(slot);
                let waiter = &mut self.slots[slot as usize];
                waiter.failed = true;
                wake.extend(waiter.waker.take());
            }
        }
    }

    fn find(&mut self, key: RequestKey) -> Option<&mut PendingEntry<T>> {
        self.slots.get_mut(key.slot as usize).filter(|waiter| waiter.live && waiter.generation == key.generation)
    }

    fn link(&mut self, slot: u32) {
        // An overdue timer goes into the next bucket.
        let due = self.slots[slot as usize].due();
        if due == NEVER {
            return;
        }
        let bucket = bucket(due.max(self.now + 1));
        let head = std::mem::replace(&mut self.heads[bucket], slot);
        self.occupied[bucket / 64] |= 1 << (bucket % 64);
        if head != NONE {
            self.slots[head as usize].previous = slot;
        }
        let waiter = &mut self.slots[slot as usize];
        waiter.bucket = bucket as u32;
        waiter.previous = NONE;
        waiter.next = head;
    }

    fn unlink(&mut self, slot: u32) {
        let waiter = &mut self.slots[slot as usize];
        let bucket = std::mem::replace(&mut waiter.bucket, NONE);
        if bucket == NONE {
            return;
        }
        let previous = waiter.previous;
        let next = waiter.next;
        waiter.previous = NONE;
        waiter.next = NONE;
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
