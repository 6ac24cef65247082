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
const BLOCK: usize = 64 * 1024;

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
    board: Mutex<RouterState>,
    /// Wakes the timer task: a timer is due earlier than planned.
    sooner: Notify,
    pub(super) link: watch::Sender<LinkState>,
    pub(super) counters: ConnectionCounters,
    pub(super) moves: MoveState,
    pub(super) refusals: RecentRefusals,
    /// The troubles that were logged lately, each with its time.
    troubles_logged: Mutex<Vec<(String, Instant)>>,
    /// When a record of an abandoned batch arrived last.
    pub(super) late_record: Mutex<Option<Instant>>,
}

struct RouterState {
    waiters: PendingRequests<Message>,
    /// When the timer task checks next.
    looks_at: WheelTick,
    block: BytesMut,
}

impl ReplyRouter {
    /// `prefix` ends in a dot. `capacity` is how many requests fit without an allocation.
    pub(super) fn new(env: Env, prefix: &str, capacity: usize) -> ReplyRouter {
        let board = RouterState {
            waiters: PendingRequests::with_capacity(capacity),
            looks_at: NEVER,
            block: BytesMut::with_capacity(BLOCK),
        };
        ReplyRouter {
            start: env.now(),
            env,
            prefix: prefix.into(),
            board: Mutex::new(board),
            sooner: Notify::new(),
            link: watch::Sender::new(LinkState::default()),
            counters: ConnectionCounters::default(),
            moves: MoveState::default(),
            refusals: RecentRefusals::default(),
            troubles_logged: Mutex::default(),
            late_record: Mutex::default(),
        }
    }

    /// Whether to log this trouble now. The client reports it for each message, or for each attempt to reconnect.
    pub(super) fn logs_trouble(&self, trouble: String) -> bool {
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
    pub(super) fn carve(&self, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        carve(&mut self.board.lock().block, write)
    }

    /// Adds a pending request. Returns it with its reply subject.
    pub(super) fn wait(
        &self,
        deadline: Instant,
        resend: Option<Instant>,
        room: ReplyCapacity,
    ) -> (PendingRequest<'_>, Subject) {
        let deadline = self.tick_after(deadline);
        let resend = resend.map_or(NEVER, |at| self.tick_after(at));
        let mut board = self.board.lock();
        let key = board.waiters.insert(deadline, resend, room);
        let reply = carve(&mut board.block, |block| {
            block.put_slice(self.prefix.as_bytes());
            block.put_slice(key.slot.format_into(&mut NumBuffer::new()).as_bytes());
            block.put_u8(b'.');
            block.put_slice(key.generation.format_into(&mut NumBuffer::new()).as_bytes());
        });
        self.look_by(board, deadline.min(resend));
        (PendingRequest { desk: self, key }, Subject::try_from(reply).expect("a str and digits are UTF-8"))
    }

    /// The number of pending requests.
    pub(super) fn waiting(&self) -> usize {
        self.board.lock().waiters.len()
    }

    /// Routes a reply to its request. Wakes the task after the lock is released.
    fn deliver(&self, message: Message) {
        add(&self.counters.bytes_in, message.length);
        // In a batch, only the last message has a status.
        let ends = message.status.is_some();
        let is_record = !ends && message.headers.is_some();
        let delivery = match self.key(&message.subject) {
            Some(key) => self.board.lock().waiters.deliver(key, message, ends),
            None => ReplyRouting::Late,
        };
        match delivery {
            ReplyRouting::Taken(Some(waker)) => waker.wake(),
            ReplyRouting::Taken(None) => {}
            ReplyRouting::Late => {
                if is_record {
                    *self.late_record.lock() = Some(self.env.now());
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
    pub(super) async fn take_replies(&self, mut replies: async_nats::Subscriber) {
        while let Some(message) = replies.next().await {
            self.deliver(message);
        }
    }

    /// Runs the timers. Sleeps until the next one is due. Sets no timer while no request is pending.
    pub(super) async fn turn_wheel(&self) {
        let mut wake = Vec::new();
        loop {
            let next = {
                let mut board = self.board.lock();
                let now = self.tick_before(self.env.now());
                board.waiters.advance(now, &mut wake);
                let next = board.waiters.next_due();
                board.looks_at = next.unwrap_or(NEVER);
                next
            };
            wake.drain(..).for_each(Waker::wake);
            match next {
                None => self.sooner.notified().await,
                Some(tick) => {
                    let at = self.start + Duration::from_millis(tick * TICK_MS);
                    tokio::select! {
                        () = self.env.sleep_until(at) => {}
                        () = self.sooner.notified() => {}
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
        self.board.lock().waiters.fail_all(&mut wake);
        self.link.send_modify(|link| *link = LinkState { up: false, losses: link.losses + 1 });
        wake.into_iter().for_each(Waker::wake);
    }

    fn look_by(&self, mut board: parking_lot::MutexGuard<'_, RouterState>, tick: WheelTick) {
        if tick < board.looks_at {
            board.looks_at = tick;
            drop(board);
            self.sooner.notify_one();
        }
    }

    fn tick_before(&self, at: Instant) -> WheelTick {
        at.since(self.start).as_millis() as WheelTick / TICK_MS
    }

    fn tick_after(&self, at: Instant) -> WheelTick {
        (at.since(self.start).as_nanos() as WheelTick).div_ceil(TICK_MS * 1_000_000)
    }
}

fn carve(block: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    if block.capacity() < 512 {
        *block = BytesMut::with_capacity(BLOCK);
    }
    write(block);
    block.split().freeze()
}

/// A pending request. Dropping it removes the request.
pub(super) struct PendingRequest<'a> {
    desk: &'a ReplyRouter,
    key: RequestKey,
}

impl PendingRequest<'_> {
    /// Waits for the next event.
    pub(super) async fn next(&self) -> RequestEvent<Message> {
        poll_fn(|context| self.poll(context)).await
    }

    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<RequestEvent<Message>> {
        self.desk.board.lock().waiters.poll(self.key, context)
    }

    /// Yields once before the first reply is read, however early it arrives. The task can then send its other requests
    /// first, and parallel requests count as one round trip on any machine.
    pub(super) async fn turn(&self) {
        let mut turned = false;
        poll_fn(|context| {
            if std::mem::replace(&mut turned, true) {
                return Poll::Ready(());
            }
            self.desk.board.lock().waiters.wake_for(self.key, context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Sets the time of the next resend.
    pub(super) fn resend_at(&self, at: Instant) {
        let tick = self.desk.tick_after(at);
        let mut board = self.desk.board.lock();
        board.waiters.resend_at(self.key, tick);
        self.desk.look_by(board, tick);
    }

    /// Moves the deadline to `at` if that is earlier.
    pub(super) fn end_by(&self, at: Instant) {
        let tick = self.desk.tick_after(at);
        let mut board = self.desk.board.lock();
        board.waiters.end_by(self.key, tick);
        self.desk.look_by(board, tick);
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.desk.board.lock().waiters.remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::tasks::{self, Task};

    fn desk() -> (Arc<ReplyRouter>, Task<()>) {
        let desk = Arc::new(ReplyRouter::new(Env::seeded(1), "_INBOX.x.", 8));
        let wheel = desk.clone();
        (desk, tasks::spawn(async move { wheel.turn_wheel().await }))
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
        let (desk, _wheel) = desk();
        for wait_ms in [0, 1, 5, 999, 7001] {
            let (start, wait) = (desk.env.now(), Duration::from_millis(wait_ms));
            let (waiting, _) = desk.wait(start + wait, None, ReplyCapacity::Answer);
            assert!(matches!(waiting.next().await, RequestEvent::Expired));
            let waited = desk.env.now().since(start);
            assert!(waited >= wait && waited <= wait + Duration::from_millis(2 * TICK_MS), "{wait:?} {waited:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_nearer_deadline_is_kept_while_the_wheel_sleeps_for_a_farther_one() {
        let (desk, _wheel) = desk();
        let start = desk.env.now();
        let (far, _) = desk.wait(start + Duration::from_secs(3), None, ReplyCapacity::Answer);
        desk.env.sleep(Duration::from_millis(100)).await;
        let (near, _) = desk.wait(start + Duration::from_millis(200), None, ReplyCapacity::Answer);
        assert!(matches!(near.next().await, RequestEvent::Expired));
        assert!(desk.env.now().since(start) < Duration::from_millis(220));
        far.end_by(start + Duration::from_millis(300));
        assert!(matches!(far.next().await, RequestEvent::Expired));
        assert!(desk.env.now().since(start) < Duration::from_millis(320));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waiting_arms_no_timer() {
        let (desk, wheel) = desk();
        let (waiting, _) = desk.wait(desk.env.now() + Duration::from_secs(1), None, ReplyCapacity::Answer);
        drop(waiting);
        desk.env.sleep(Duration::from_secs(3600)).await;
        assert_eq!(desk.board.lock().looks_at, NEVER);
        assert_eq!(desk.waiting(), 0);
        assert!(!wheel.is_finished());
    }

    #[tokio::test]
    async fn a_reply_finds_its_waiter_by_its_subject_alone() {
        let (desk, _wheel) = desk();
        let far = desk.env.now() + Duration::from_secs(3600);
        let (first, to_first) = desk.wait(far, None, ReplyCapacity::Answer);
        let (second, to_second) = desk.wait(far, None, ReplyCapacity::Answer);
        assert_eq!((&*to_first, &*to_second), ("_INBOX.x.0.0", "_INBOX.x.1.0"));
        drop(first);
        desk.deliver(message(to_first));
        for nonsense in ["_INBOX.x.1", "_INBOX.x.1.", "_INBOX.x.1.0.0", "_INBOX.y.1.0", "_INBOX.x.-1.0", "_INBOX.x.9.0"]
        {
            desk.deliver(message(Subject::from_static(nonsense)));
        }
        assert_eq!(desk.counters.late.load(Relaxed), 7);
        desk.deliver(message(to_second));
        assert!(matches!(second.next().await, RequestEvent::Reply(_)));
        let (_third, to_third) = desk.wait(far, None, ReplyCapacity::Answer);
        assert_eq!(&*to_third, "_INBOX.x.0.1");
    }

    #[tokio::test]
    async fn losing_the_connection_tells_everybody() {
        let (desk, _wheel) = desk();
        let mut link = desk.link.subscribe();
        desk.first_connected();
        assert_eq!(*link.borrow_and_update(), LinkState { up: true, losses: 0 });
        let (waiting, _) = desk.wait(desk.env.now() + Duration::from_secs(3600), None, ReplyCapacity::Answer);
        desk.lost();
        assert!(matches!(waiting.next().await, RequestEvent::Failed));
        desk.first_connected();
        assert_eq!(*link.borrow_and_update(), LinkState { up: false, losses: 1 });
        desk.connected();
        assert_eq!(*link.borrow_and_update(), LinkState { up: true, losses: 1 });
    }
}
