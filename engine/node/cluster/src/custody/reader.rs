//! Reads events through any node. A data node reads its log. Another node merges its outbox with the logs of the data nodes.
//!
//! A batch moves from the outbox to a keeper, so a node that reads in this order misses none. Uses `peers`.
//! Tests: `custody/tests/reader.rs`.

use std::time::Duration;

use crewlet_state::database::{Completeness, DatabaseError, Event, EventQuery, EventRow, newest};
use futures_util::future::join_all;
use nodeproto::events::{Question, Reply};
use serde_json::Value;

use super::peers::{Peer, wrong_reply};
use super::{CUSTODY, Events, ROLE, from_wire, to_wire};

/// How long a peer may take for a listing.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// A page of events.
#[derive(Debug)]
pub struct Listing {
    pub rows: Vec<EventRow>,
    /// Why the page may lack events.
    pub gaps: Vec<String>,
}

/// Why events cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error("this node keeps no event log, and {0}")]
    Unknown(String),
}

/// What the other nodes have replied.
#[derive(Default)]
struct Gathered {
    events: Vec<Event>,
    /// Why the listing may lack events.
    gaps: Vec<String>,
    /// Why there is no listing.
    unknown: Vec<String>,
}

impl Gathered {
    /// A fleet without a keeper has no better node to ask. So a node that has all its own events lists them, and names the rest.
    fn partial_if(mut self, has_own_events: bool) -> Gathered {
        if has_own_events {
            self.gaps.append(&mut self.unknown);
        }
        self
    }
}

impl Events {
    /// A page of events, the newest first. It is empty after an event that no node has.
    pub async fn list(&self, query: &EventQuery) -> Result<Listing, ReadError> {
        if self.local.keeps_log() {
            let gaps = match self.completeness() {
                Completeness::Behind(why) => {
                    vec![format!("this node has not fetched all events that it missed: {why}")]
                }
                Completeness::Unasked | Completeness::Alone | Completeness::Confirmed { .. } => Vec::new(),
            };
            return Ok(Listing { rows: self.local.events(query).await?, gaps });
        }
        let before = match &query.before {
            None => None,
            Some(id) => match self.get(id).await? {
                Some(Event { row, .. }) => Some((row.timestamp, row.id)),
                None => return Ok(Listing { rows: Vec::new(), gaps: Vec::new() }),
            },
        };
        let mut rows = self.local.held_events(query, before.clone()).await?;
        let EventQuery { kind, source, limit, .. } = query;
        let question = Question::List { kind: kind.clone(), source: source.clone(), before, limit: *limit };
        let Gathered { events, gaps, unknown } = self.gather(&question).await?;
        if !unknown.is_empty() {
            return Err(ReadError::Unknown(unknown.join("; ")));
        }
        rows.extend(events.into_iter().map(|event| event.row));
        Ok(Listing { rows: newest(rows, *limit), gaps })
    }

    /// One event with its payload.
    pub async fn get(&self, id: &str) -> Result<Option<Event>, ReadError> {
        if self.local.keeps_log() {
            return Ok(self.local.event(id).await?);
        }
        if let Some(event) = self.local.held_event(id.to_owned()).await? {
            return Ok(Some(event));
        }
        let Gathered { events, gaps, mut unknown } = self.gather(&Question::Get { id: id.to_owned() }).await?;
        unknown.extend(gaps);
        match events.into_iter().find(|event| event.row.id == id) {
            None if !unknown.is_empty() => Err(ReadError::Unknown(unknown.join("; "))),
            found => Ok(found),
        }
    }

    /// Asks the data nodes and this node's keepers. Without a data node, the events are still on their own nodes.
    async fn gather(&self, question: &Question) -> Result<Gathered, ReadError> {
        let keepers = self.local.keepers().await?;
        let mut all = Gathered::default();
        let peers: Vec<Peer> = match self.peers().await {
            Ok(peers) => peers.into_iter().filter(|peer| peer.id != self.node).collect(),
            Err(why) => {
                all.unknown.push(format!("the live nodes are unknown: {why}"));
                return Ok(all.partial_if(keepers.is_empty()));
            }
        };
        let has_keeper = peers.iter().any(|peer| peer.has_role);

        let is_live = |keeper: &&String| **keeper == self.node || peers.iter().any(|peer| peer.id == **keeper);
        let away = keepers.iter().filter(|keeper| !is_live(keeper));
        let away = away.map(|keeper| format!("node {keeper} keeps events of this node, and does not serve them now"));
        if has_keeper {
            all.gaps.extend(away);
        } else {
            all.unknown.extend(away);
            all.gaps.push(format!("no live node has the role `{ROLE}`"));
        }

        let mut asked = Vec::new();
        for peer in &peers {
            if peer.has_role || !has_keeper || keepers.contains(&peer.id) {
                asked.push(self.events_of(&peer.id, question));
            }
        }
        let mut has_complete = false;
        for reply in join_all(asked).await {
            match reply {
                Ok((events, is_complete)) => {
                    all.events.extend(events);
                    has_complete |= is_complete;
                }
                Err(why) => all.unknown.push(why),
            }
        }
        if has_keeper && !has_complete {
            all.gaps.push("no data node has fetched all events that it missed".to_owned());
        }
        Ok(all.partial_if(keepers.is_empty() && !has_keeper))
    }

    async fn events_of(&self, node: &str, question: &Question) -> Result<(Vec<Event>, bool), String> {
        match self.ask(CUSTODY, node, question, LIST_TIMEOUT).await? {
            Reply::Events { events, is_complete } => Ok((events.into_iter().map(from_wire).collect(), is_complete)),
            _ => Err(wrong_reply(node)),
        }
    }

    /// Answers from every table, because the winner of a claim may not have learnt the result.
    pub(super) async fn reply_to_reader(&self, question: Question) -> Result<Reply, String> {
        let is_complete = matches!(self.completeness(), Completeness::Alone | Completeness::Confirmed { .. });
        let events = match question {
            Question::Get { id } => self.local.held_event(id).await.map(|event| self.fitted(Vec::from_iter(event))),
            Question::List { kind, source, before, limit } => {
                let query = EventQuery { kind, source, limit, ..EventQuery::default() };
                let rows = self.local.held_events(&query, before).await;
                rows.map(|rows| rows.into_iter().map(|row| to_wire(Event { row, payload: Value::Null })).collect())
            }
            _ => return Err("it knows no such question".to_owned()),
        };
        Ok(Reply::Events { events: events.map_err(|error| error.fault.to_string())?, is_complete })
    }
}
