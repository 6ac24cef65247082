//! The messages of this node's event log for one client: events, cursors and gaps.
//!
//! Uses the cursors of [`crewlet_state::database`], and sends no request to the brokers. Tests: `engine/node/tests/node/live/events.rs`.

use std::time::Duration;

use crewlet_state::database::{Cursor, EventRow, Gap, OPERATOR_ACTION, Page};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::watch;

use super::message::Frame;
use crate::http::stream::replies::{Empty, Message, Why};
use crate::http::{Api, ControlPlane};

/// The wait after a new event, so that a busy node reads its log for a client at most ten times a second.
const GATHER: Duration = Duration::from_millis(100);
/// The wait after the log could not be read.
const READ_AGAIN: Duration = Duration::from_millis(250);

/// Selects events. An absent field selects all.
pub(super) struct Filter {
    pub(super) kind: Option<String>,
    pub(super) source: Option<String>,
}

impl Filter {
    fn admits(&self, row: &EventRow) -> bool {
        self.kind.as_ref().is_none_or(|kind| *kind == row.kind)
            && self.source.as_ref().is_none_or(|source| *source == row.source)
    }
}

/// One client's place in the log.
struct Follower {
    api: Api,
    filter: Filter,
    cursor: Option<Cursor>,
    /// The gap of a client that sent something other than a cursor.
    gap: Option<Gap>,
    /// Whether the next page begins with a `cursor`: at first, and after a `waiting`.
    owes_cursor: bool,
    /// The cause that the last `waiting` named.
    waiting: Option<String>,
    /// Present while the client has every event.
    arrivals: Option<watch::Receiver<()>>,
}

/// The messages after the cursor `last`, or from now on.
pub(super) fn frames(api: Api, last: Option<&str>, filter: Filter) -> BoxStream<'static, Frame> {
    let last = last.filter(|last| !last.is_empty()).map(Cursor::parse);
    let gap = (last == Some(None)).then_some(Gap::Unknown);
    let follower =
        Follower { api, filter, cursor: last.flatten(), gap, owes_cursor: true, waiting: None, arrivals: None };
    let next = |mut follower: Follower| async move { Some((follower.next().await, follower)) };
    stream::unfold(follower, next).boxed()
}

impl Follower {
    async fn next(&mut self) -> Frame {
        let env = self.api.0.env.clone();
        loop {
            if let Some(mut arrivals) = self.arrivals.take() {
                // After the database has closed, the next read says so.
                let _closed = arrivals.changed().await;
                env.sleep(GATHER).await;
            }
            match self.read().await {
                Ok(page) => {
                    let frame = self.tell(page);
                    if !frame.is_empty() {
                        return frame;
                    }
                }
                Err(why) if self.waiting.as_ref() == Some(&why) => env.sleep(READ_AGAIN).await,
                Err(why) => {
                    self.waiting = Some(why.clone());
                    self.owes_cursor = true;
                    return Message::Waiting(Why { why }).frame(None);
                }
            }
        }
    }

    async fn read(&mut self) -> Result<Page, String> {
        let local = match ControlPlane::of(&self.api) {
            Ok(ControlPlane(control)) => control.deps().local.clone(),
            Err(refusal) => return Err(refusal.detail.unwrap_or_default().into()),
        };
        // The subscription comes first, so that no event falls between the read and the wait.
        let arrivals = local.arrivals();
        let page = local.events_after(self.cursor).await;
        let page = page.map_err(|error| format!("the node's database fails: {}", error.fault.name()))?;
        self.arrivals = (!page.has_more).then_some(arrivals);
        self.waiting = None;
        Ok(page)
    }

    fn tell(&mut self, Page { gap, start, events, .. }: Page) -> Frame {
        let mut frame = Frame::new();
        if let Some(gap) = self.gap.take().or(gap) {
            frame.extend(Message::Gap(Why { why: gap.to_string() }).frame(Some(start)));
        }
        if self.owes_cursor {
            frame.extend(Message::Cursor(Empty {}).frame(Some(start)));
        }
        let mut told = start;
        let mut reached = start;
        let mut read = start;
        for (after, row) in events {
            read = after;
            // Only a client that asks for audit events gets a message for one.
            if row.kind == OPERATOR_ACTION && self.filter.kind.as_deref() != Some(OPERATOR_ACTION) {
                continue;
            }
            reached = after;
            if self.filter.admits(&row) {
                frame.extend(Message::Event(row.into()).frame(Some(after)));
                told = after;
            }
        }
        // Without it, a client with a narrow filter would resume at rows that are deleted by then.
        if told != reached {
            frame.extend(Message::Cursor(Empty {}).frame(Some(reached)));
        }
        self.cursor = Some(read);
        self.owes_cursor = false;
        frame
    }
}
