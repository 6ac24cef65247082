//! Fetches the events that a data node missed, page by page: at its start, and after each lost connection.
//!
//! The node stores a cursor for each peer, so it copies a part of a log once. Uses `peers`. Tests:
//! `custody/tests/missed.rs`.

use std::time::Duration;

use crewlet_state::database::{Completeness, Cursor, SharedPage};
use nodeproto::events::{Question, Reply};
use tokio::sync::Notify;

use super::peers::wrong_reply;
use super::{Events, ROLE, from_wire};

/// The subject of the questions for pages.
pub(super) const PAGES: &str = "events.pages";

/// How long a peer may take for a page.
const PAGE_WITHIN: Duration = Duration::from_secs(5);

/// The wait after the first failed attempt, which often meets a peer that starts too.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

impl Events {
    /// Whether the log is complete now. A lost connection counts at once, or two nodes that lost theirs would confirm each other.
    pub(super) fn completeness(&self) -> Completeness {
        match self.local.completeness() {
            Completeness::Confirmed { losses } if losses != self.fleet_store.broadcast().losses() => {
                Completeness::Behind("it has lost its connection since it asked its peers".to_owned())
            }
            stored => stored,
        }
    }
}

/// Keeps one node's log complete, and sends pages to its peers.
pub struct CatchUp {
    events: Events,
    /// Signals a peer's question or event.
    peer_seen: Notify,
}

impl CatchUp {
    pub fn new(events: Events) -> CatchUp {
        CatchUp { events, peer_seen: Notify::new() }
    }

    /// Takes note of a message from another node.
    pub fn note_peer(&self) {
        self.peer_seen.notify_one();
    }

    /// `interval` is the wait between two looks at the connection. The caller already records new events. It never ends.
    pub async fn run(&self, interval: impl Fn() -> Duration) {
        tokio::join!(
            Box::pin(self.follow(interval)),
            Box::pin(self.events.answer(PAGES, |question| self.page(question))),
        );
    }

    async fn follow(&self, interval: impl Fn() -> Duration) {
        let Events { env, fleet_store, local, .. } = &self.events;
        let broadcast = fleet_store.broadcast();
        let mut losses = broadcast.losses();
        let mut failures = 0_u32;
        let mut is_due = true;
        local.set_completeness(Completeness::Unasked);
        loop {
            if broadcast.is_connected() && losses != broadcast.losses() {
                losses = broadcast.losses();
                failures = 0;
                is_due = true;
                local.note_gap();
            }
            if is_due && broadcast.is_connected() && local.keeps_log() {
                match self.fetch(losses).await {
                    Ok(completeness) => {
                        failures = 0;
                        is_due = false;
                        local.set_completeness(completeness);
                    }
                    Err(error) => {
                        failures = failures.saturating_add(1);
                        if failures == 2 {
                            tracing::warn!(error, "events_not_fetched");
                        }
                        local.set_completeness(Completeness::Behind(error));
                        if failures == 1 {
                            env.sleep(AGAIN_AFTER).await;
                            continue;
                        }
                    }
                }
            }
            let is_alone = local.completeness() == Completeness::Alone;
            tokio::select! {
                () = env.sleep(interval()) => {}
                () = local.fetch_again().notified() => is_due = true,
                // A peer that starts later may have run while this node did not. Its presence can follow its first message.
                () = self.peer_seen.notified(), if is_alone => {
                    env.sleep(AGAIN_AFTER).await;
                    is_due = true;
                }
            }
        }
    }

    /// Copies the log of one peer that is complete itself, or else of every peer.
    async fn fetch(&self, losses: u64) -> Result<Completeness, String> {
        let mut peers = self.events.peers().await?;
        peers.retain(|peer| peer.id != self.events.node && peer.has_role);
        if peers.is_empty() {
            return Ok(Completeness::Alone);
        }
        if !matches!(self.events.completeness(), Completeness::Behind(_)) {
            self.events.local.set_completeness(Completeness::Behind("it still asks its peers".to_owned()));
        }
        let mut cursors = self.events.local.fetched().await.map_err(|error| error.to_string())?;
        peers.sort_by_key(|peer| !cursors.contains_key(&peer.id));
        let mut result = Ok(Completeness::Confirmed { losses });
        for peer in peers {
            match self.copy(&peer.id, cursors.remove(&peer.id)).await {
                Ok(true) => return Ok(Completeness::Confirmed { losses }),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Copies a peer's log to its end. Returns whether that log was complete.
    async fn copy(&self, node: &str, mut reached: Option<String>) -> Result<bool, String> {
        let Events { env, local, .. } = &self.events;
        let mut count = 0;
        loop {
            let question = Question::Missed { cursor: reached.clone() };
            let reply = self.events.ask(PAGES, node, &question, PAGE_WITHIN).await?;
            let Reply::Page { events, cursor, has_more, is_complete } = reply else { return Err(wrong_reply(node)) };
            if reached.as_ref() != Some(&cursor) {
                count += events.len();
                let events = events.into_iter().map(from_wire).collect();
                let stored = local.store_fetched(events, node.to_owned(), cursor.clone(), env.wall()).await;
                stored.map_err(|error| error.to_string())?;
            } else if has_more {
                return Err(wrong_reply(node));
            }
            if !has_more {
                tracing::debug!(node, count, "events_fetched");
                return Ok(is_complete);
            }
            local.set_completeness(Completeness::Behind(format!("it still copies the log of node {node}")));
            reached = Some(cursor);
        }
    }

    async fn page(&self, question: Question) -> Result<Reply, String> {
        let Question::Missed { cursor } = question else { return Err("it knows no such question".to_owned()) };
        if !self.events.local.keeps_log() {
            return Err(format!("it lacks the role `{ROLE}`"));
        }
        self.note_peer();
        // It is read first, so that it holds for the page.
        let is_complete = matches!(self.events.completeness(), Completeness::Confirmed { .. });
        let cursor = cursor.as_deref().and_then(Cursor::parse);
        let page = self.events.local.shared_after(cursor, self.events.batch_bytes_max()).await;
        let SharedPage { events, cursor, has_more } = page.map_err(|error| error.fault.to_string())?;
        Ok(Reply::Page { events: self.events.fitted(events), cursor: cursor.to_string(), has_more, is_complete })
    }
}
