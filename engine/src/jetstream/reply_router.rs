//! Routes replies to pending requests, and runs their timers.
//!
//! Uses `pending`. Tests: in this file.

use core::fmt::NumBuffer;
use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_nats::{Message, Subject};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::counters::{ConnectionCounters, add};
use super::lame_duck::MoveState;
use super::pending::{NEVER, PendingRequests, ReplyCapacity, ReplyRouting, RequestEvent, RequestKey, WheelTick};
use super::refusals::RecentRefusals;
use crate::env::{Env, Instant};

/// The resolution of the timers. A deadline is never early, and late by at most this.
const TICK_MS: u64 = 5;
/// The size of the blocks that subjects and small bodies are allocated from.
const BLOCK_BYTES: usize = 64 * 1024;
/// A block with less room is replaced, so that a subject rarely makes it grow.
const BLOCK_ROOM_MIN: usize = 512;

/// The state of the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// Whether the connection is up, by the last event.
    pub up: bool,
    /// How often the connection was lost. Compare this to notice a short disconnect.
    pub losses: u64,
}

/// How often one trouble of the connection is logged, and how many different ones in that time.
const TROUBLE_LOG_INTERVAL: Duration = Duration::from_secs(10);
const TROUBLES_LOGGED_MAX: usize = 32;

/// The pending requests of one connection.
pub(super) struct ReplyRouter {
    env: Env,
    start: Instant,
    /// A reply subject is this prefix, a slot, a dot and a generation.
    prefix: Box<str>,
    state: Mutex<RouterState>,
    /// Wakes the timer task: a timer is due earlier than planned.
    timer_moved: Notify,
    pub(super) link: watch::Sender<LinkState>,
    pub(super) counters: ConnectionCounters,
    pub(super) moves: MoveState,
    pub(super) refusals: RecentRefusals,
    /// The troubles that were logged lately, each with its time.
    troubles_logged: Mutex<Vec<(String, Instant)>>,
    /// When a record of an abandoned batch arrived last.
    pub(super) late_record_at: Mutex<Option<Instant>>,
}

struct RouterState {
    requests: PendingRequests<Message>,
    /// When the timer task checks next.
    next_check: WheelTick,
    block: BytesMut,
}

impl ReplyRouter {
    /// `prefix` ends in a dot. `capacity` is how many requests fit without an allocation.
    pub(super) fn new(env: Env, prefix: &str, capacity: usize) -> ReplyRouter {
        let state = RouterState {
            requests: PendingRequests::with_capacity(capacity),
            next_check: NEVER,
            block: BytesMut::with_capacity(BLOCK_BYTES),
        };
        ReplyRouter {
            start: env.now(),
            env,
            prefix: prefix.into(),
            state: Mutex::new(state),
            timer_moved: Notify::new(),
            link: watch::Sender::new(LinkState::default()),
            counters: ConnectionCounters::default(),
            moves: MoveState::default(),
            refusals: RecentRefusals::default(),
            troubles_logged: Mutex::default(),
            late_record_at: Mutex::default(),
        }
    }

    /// Whether to log this trouble now. The client reports it for each message, or for each attempt to reconnect.
    pub(super) fn should_log_trouble(&self, trouble: String) -> bool {
        let now = self.env.now();
        let mut logged = self.troubles_logged.lock();
        logged.retain(|(_, at)| now.since(*at) < TROUBLE_LOG_INTERVAL);
        let is_due = logged.len() < TROUBLES_LOGGED_MAX && logged.iter().all(|(known, _)| *known != trouble);
        if is_due {
            logged.push((trouble, now));
        }
        is_due
    }

    /// Writes a subject or a small body into a shared block, without a separate allocation.
    pub(super) fn write_to_block(&self, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        write_to_block(&mut self.state.lock().block, write)
    }

    /// Adds a pending request. Returns it with its reply subject.
    pub(super) fn register(
        &self,
        deadline: Instant,
        resend: Option<Instant>,
        capacity: ReplyCapacity,
    ) -> (PendingRequest<'_>, Subject) {
        let deadline = self.tick_after(deadline);
        let resend = resend.map_or(NEVER, |at| self.tick_after(at));
        let mut state = self.state.lock();
        let key = state.requests.insert(deadline, resend, capacity);
        let reply = write_to_block(&mut state.block, |block| {
            block.put_slice(self.prefix.as_bytes());
            block.put_slice(key.slot.format_into(&mut NumBuffer::new()).as_bytes());
            block.put_u8(b'.');
            block.put_slice(key.generation.format_into(&mut NumBuffer::new()).as_bytes());
        });
        self.check_timers_by(state, deadline.min(resend));
        (PendingRequest { router: self, key }, Subject::try_from(reply).expect("a str and digits are UTF-8"))
    }

    /// The number of pending requests.
    pub(super) fn pending_count(&self) -> usize {
        self.state.lock().requests.len()
    }

    /// Routes a reply to its request. Wakes the task after the lock is released.
    fn deliver(&self, message: Message) {
        add(&self.counters.bytes_in, message.length);
        // In a batch, only the last message has a status.
        let ends = message.status.is_some();
        let is_record = !ends && message.headers.is_some();
        let delivery = match self.key(&message.subject) {
            Some(key) => self.state.lock().requests.deliver(key, message, ends),
            None => ReplyRouting::Late,
        };
        match delivery {
            ReplyRouting::Taken(Some(waker)) => waker.wake(),
            ReplyRouting::Taken(None) => {}
            ReplyRouting::Late => {
                if is_record {
                    *self.late_record_at.lock() = Some(self.env.now());
                }
                add(&self.counters.late, 1);
            }
        }
    }

    fn key(&self, subject: &str) -> Option<RequestKey> {
        let (slot, generation) = subject.strip_prefix(&*self.prefix)?.split_once('.')?;
        Some(RequestKey { slot: slot.parse().ok()?, generation: generation.parse().ok()? })
    }

    /// Reads the reply subscription. It does nothing else, because a full subscription buffer drops replies.
    pub(super) async fn route_replies(&self, mut replies: async_nats::Subscriber) {
        while let Some(message) = replies.next().await {
            self.deliver(message);
        }
    }

    /// Runs the timers. Sleeps until the next one is due. Sets no timer while no request is pending.
    pub(super) async fn run_timers(&self) {
        let mut wake = Vec::new();
        loop {
            let next = {
                let mut state = self.state.lock();
                let now = self.tick_before(self.env.now());
                state.requests.advance(now, &mut wake);
                let next = state.requests.next_due();
                state.next_check = next.unwrap_or(NEVER);
                next
            };
            wake.drain(..).for_each(Waker::wake);
            match next {
                None => self.timer_moved.notified().await,
                Some(tick) => {
                    let at = self.start + Duration::from_millis(tick * TICK_MS);
                    tokio::select! {
                        () = self.env.sleep_until(at) => {}
                        () = self.timer_moved.notified() => {}
                    }
                }
            }
        }
    }

    /// The first connection is up, unless it was lost already.
    pub(super) fn first_connected(&self) {
        self.link.send_modify(|link| link.up |= link.losses == 0);
    }

    /// The connection is up.
    pub(super) fn connected(&self) {
        self.link.send_modify(|link| link.up = true);
    }

    /// The connection was lost. Ends all pending requests.
    pub(super) fn lost(&self) {
        self.counters.disconnects.fetch_add(1, Relaxed);
        let mut wake = Vec::new();
        self.state.lock().requests.fail_all(&mut wake);
        self.link.send_modify(|link| *link = LinkState { up: false, losses: link.losses + 1 });
        wake.into_iter().for_each(Waker::wake);
    }

    /// Wakes the timer task if it would sleep beyond `tick`.
    fn check_timers_by(&self, mut state: parking_lot::MutexGuard<'_, RouterState>, tick: WheelTick) {
        if tick < state.next_check {
            state.next_check = tick;
            drop(state);
            self.timer_moved.notify_one();
        }
    }

    fn tick_before(&self, at: Instant) -> WheelTick {
        at.since(self.start).as_millis() as WheelTick / TICK_MS
    }

    fn tick_after(&self, at: Instant) -> WheelTick {
        (at.since(self.start).as_nanos() as WheelTick).div_ceil(TICK_MS * 1_000_000)
    }
}

fn write_to_block(block: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    if block.capacity() < BLOCK_ROOM_MIN {
        *block = BytesMut::with_capacity(BLOCK_BYTES);
    }
    write(block);
    block.split().freeze()
}

/// A pending request. Dropping it removes the request.
pub(super) struct PendingRequest<'a> {
    router: &'a ReplyRouter,
    key: RequestKey,
}

impl PendingRequest<'_> {
    /// Waits for the next event.
    pub(super) async fn next(&self) -> RequestEvent<Message> {
        poll_fn(|context| self.poll(context)).await
    }

    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<RequestEvent<Message>> {
        self.router.state.lock().requests.poll(self.key, context)
    }

    /// Yields once before the first reply is read, however early it arrives. The task can then send its other requests
    /// first, and parallel requests count as one round trip on any machine.
    pub(super) async fn yield_once(&self) {
        let mut has_yielded = false;
        poll_fn(|context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            self.router.state.lock().requests.wake_for(self.key, context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Sets the time of the next resend.
    pub(super) fn resend_at(&self, at: Instant) {
        let tick = self.router.tick_after(at);
        let mut state = self.router.state.lock();
        state.requests.resend_at(self.key, tick);
        self.router.check_timers_by(state, tick);
    }

    /// Moves the deadline to `at` if that is earlier.
    pub(super) fn end_by(&self, at: Instant) {
        let tick = self.router.tick_after(at);
        let mut state = self.router.state.lock();
        state.requests.end_by(self.key, tick);
        self.router.check_timers_by(state, tick);
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.router.state.lock().requests.remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::tasks::{self, Task};

    fn router() -> (Arc<ReplyRouter>, Task<()>) {
        let router = Arc::new(ReplyRouter::new(Env::seeded(1), "_INBOX.x.", 8));
        let timers = router.clone();
        (router, tasks::spawn(async move { timers.run_timers().await }))
    }

    fn message(subject: Subject) -> Message {
        Message {
            subject,
            reply: None,
            payload: Bytes::new(),
            headers: None,
            status: None,
            description: None,
            length: 0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_is_kept_to_the_tick_and_never_early() {
        let (router, _timers) = router();
        for wait_ms in [0, 1, 5, 999, 7001] {
            let start = router.env.now();
            let wait = Duration::from_millis(wait_ms);
            let (registration, _) = router.register(start + wait, None, ReplyCapacity::Answer);
            assert!(matches!(registration.next().await, RequestEvent::Expired));
            let waited = router.env.now().since(start);
            assert!(waited >= wait && waited <= wait + Duration::from_millis(2 * TICK_MS), "{wait:?} {waited:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_nearer_deadline_is_kept_while_the_wheel_sleeps_for_a_farther_one() {
        let (router, _timers) = router();
        let start = router.env.now();
        let (far, _) = router.register(start + Duration::from_secs(3), None, ReplyCapacity::Answer);
        router.env.sleep(Duration::from_millis(100)).await;
        let (near, _) = router.register(start + Duration::from_millis(200), None, ReplyCapacity::Answer);
        assert!(matches!(near.next().await, RequestEvent::Expired));
        assert!(router.env.now().since(start) < Duration::from_millis(220));
        far.end_by(start + Duration::from_millis(300));
        assert!(matches!(far.next().await, RequestEvent::Expired));
        assert!(router.env.now().since(start) < Duration::from_millis(320));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waiting_arms_no_timer() {
        let (router, timers) = router();
        let (registration, _) = router.register(router.env.now() + Duration::from_secs(1), None, ReplyCapacity::Answer);
        drop(registration);
        router.env.sleep(Duration::from_secs(3600)).await;
        assert_eq!(router.state.lock().next_check, NEVER);
        assert_eq!(router.pending_count(), 0);
        assert!(!timers.is_finished());
    }

    #[tokio::test]
    async fn a_reply_finds_its_waiter_by_its_subject_alone() {
        let (router, _timers) = router();
        let far = router.env.now() + Duration::from_secs(3600);
        let (first, to_first) = router.register(far, None, ReplyCapacity::Answer);
        let (second, to_second) = router.register(far, None, ReplyCapacity::Answer);
        assert_eq!((&*to_first, &*to_second), ("_INBOX.x.0.0", "_INBOX.x.1.0"));
        drop(first);
        router.deliver(message(to_first));
        for nonsense in ["_INBOX.x.1", "_INBOX.x.1.", "_INBOX.x.1.0.0", "_INBOX.y.1.0", "_INBOX.x.-1.0", "_INBOX.x.9.0"]
        {
            router.deliver(message(Subject::from_static(nonsense)));
        }
        assert_eq!(router.counters.late.load(Relaxed), 7);
        router.deliver(message(to_second));
        assert!(matches!(second.next().await, RequestEvent::Reply(_)));
        let (_third, to_third) = router.register(far, None, ReplyCapacity::Answer);
        assert_eq!(&*to_third, "_INBOX.x.0.1");
    }

    #[tokio::test]
    async fn losing_the_connection_tells_everybody() {
        let (router, _timers) = router();
        let mut link = router.link.subscribe();
        router.first_connected();
        assert_eq!(*link.borrow_and_update(), LinkState { up: true, losses: 0 });
        let (registration, _) =
            router.register(router.env.now() + Duration::from_secs(3600), None, ReplyCapacity::Answer);
        router.lost();
        assert!(matches!(registration.next().await, RequestEvent::Failed));
        router.first_connected();
        assert_eq!(*link.borrow_and_update(), LinkState { up: false, losses: 1 });
        router.connected();
        assert_eq!(*link.borrow_and_update(), LinkState { up: true, losses: 1 });
    }
}
