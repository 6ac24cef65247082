//! Follows a delivery to its outcome, or through the answers that it caused to the seat's final reply.
//!
//! Uses [`crate::mail::post`] and the slot `channels`. Tests: `engine/node/agents/src/turn/tests/open_work.rs`.

use coordproto::answer::Error;
use coordproto::record::channel::Channel;
use engine::failover::confirm_absence;
use nodeproto::record::chain::MessageId;
use nodeproto::record::outcome::{CallResult, End, Outcome};

use super::{channel, tool};
use crate::fleet_store::FleetStore;
use crate::mail::post::{self, Found};

/// Where a trail stands.
#[derive(Debug, PartialEq)]
pub enum Stands {
    /// The delivery with this id was the last, and has ended.
    Ended(String, Box<Outcome>),
    /// The delivery with this id is in the seat's inbox.
    Waiting(String),
    /// The seat waits for the answer of this channel.
    Asked(Box<Channel>),
    /// The fleet does not know the delivery with this id.
    Absent(String),
}

/// Remembers what has ended, so that each further look reads only the first delivery that has not.
pub struct Trail<'a> {
    fleet_store: &'a FleetStore,
    seat: &'a str,
    to_final: bool,
    ids: Vec<String>,
    /// How many of `ids` have ended.
    ended: usize,
    /// The latest of those that nothing follows.
    last: Option<(String, Box<Outcome>)>,
}

impl<'a> Trail<'a> {
    pub fn new(fleet_store: &'a FleetStore, seat: &'a str, id: &str, to_final: bool) -> Trail<'a> {
        Trail { fleet_store, seat, to_final, ids: vec![id.to_owned()], ended: 0, last: None }
    }

    /// Reads on as far as it can. After an unknown, call it again.
    pub async fn look(&mut self) -> Result<Stands, Error> {
        while let Some(id) = self.ids.get(self.ended).cloned() {
            // An answer is sent before its channel closes, so this order cannot miss it.
            if let Some(open) = self.open_channel(&id).await? {
                return Ok(Stands::Asked(Box::new(open)));
            }
            let mut outcome = match post::find(self.fleet_store, self.seat, &id).await? {
                Found::Ended(outcome) => outcome,
                Found::Waiting(_) => return Ok(Stands::Waiting(id)),
                Found::Absent => return Ok(Stands::Absent(id)),
            };
            // A later reply must not hide a turn that was given up.
            if matches!(outcome.end, End::DeadLetter | End::Dropped | End::Erased) {
                return Ok(Stands::Ended(id, outcome));
            }
            if outcome.follows.is_empty() && self.to_final {
                outcome.follows = self.unnamed_answers(&id, &outcome).await?;
            }
            self.ended += 1;
            if self.to_final && !outcome.follows.is_empty() {
                let new = Vec::from_iter(outcome.follows.into_iter().filter(|next| !self.ids.contains(next)));
                self.ids.extend(new);
            } else if self.last.as_ref().is_none_or(|(_, last)| last.at <= outcome.at) {
                self.last = Some((id, outcome));
            }
        }
        Ok(self.last.clone().map_or_else(|| Stands::Absent(self.ids[0].clone()), |(id, last)| Stands::Ended(id, last)))
    }

    /// The answers of a turn that release 0.2.0 ran. Its outcome has only the ids of the calls.
    async fn unnamed_answers(&self, id: &str, outcome: &Outcome) -> Result<Vec<String>, Error> {
        let asks = outcome.calls.iter().filter(|call| call.tool == tool::NAME && call.result == CallResult::Ok);
        let calls = Vec::from_iter(asks.map(|call| &*call.id));
        let Some((turn, _)) = calls.first().and_then(|call| call.split_once('-')) else { return Ok(Vec::new()) };
        let chain = MessageId::parse(id).map_or_else(|| turn.to_owned(), |message| message.chain);
        let row = confirm_absence(|| async { self.fleet_store.chains().get(&chain).await }).await?;
        let links = row.iter().flat_map(|row| row.record.links()).filter(|(_, link)| calls.contains(&&*link.call));
        Ok(links.map(|(ask, _)| ask.answer().to_string()).collect())
    }

    /// The channel of an answer that its seat does not have yet.
    async fn open_channel(&self, id: &str) -> Result<Option<Channel>, Error> {
        let Some(answer) = MessageId::parse(id).filter(|id| id.is_answer) else { return Ok(None) };
        let found = channel(self.fleet_store, &MessageId::ask(&answer.chain, answer.number).to_string()).await?;
        Ok(match found.filter(|channel| channel.is_open() && channel.asker == self.seat) {
            // The sender of a counted answer may have died before the close.
            Some(open) if open.messages > 1 && post::find(self.fleet_store, self.seat, id).await? != Found::Absent => {
                None
            }
            open => open,
        })
    }
}
