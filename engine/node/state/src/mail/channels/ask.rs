//! One call of the tool `ask_seat`: a number in the chain, the channel, the delivery, and then the open work.
//!
//! A repeated call finds the steps that an earlier attempt took. Uses the slots `channels` and `inbox`.
//! Tests: `channels/tests.rs` and `engine/node/agents/src/turn/tests/asks.rs`.

use coordproto::answer::Error;
use coordproto::record::channel::Channel;
use coordproto::record::status::cut;
use engine::env::Env;
use engine::slots::table::{ChangeAnswer, CreateAnswer, Row};
use nodeproto::company::Company;
use nodeproto::record::chain::{ASKS_MAX, Chain, DEPTH_MAX, FROM_SEAT, MessageId, Refusal};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;

use super::tool::{self, Arguments};
use super::work;
use crate::fleet_store::FleetStore;
use crate::mail::notes::without_imitations;
use crate::mail::post::{self, Found};
use crate::slots::inbox::Offered;

/// A seat in a turn, which may ask.
pub struct Asker<'a> {
    pub env: &'a Env,
    pub fleet_store: &'a FleetStore,
    pub company: &'a Company,
    pub seat: &'a str,
    /// The deliveries of the turn.
    pub deliveries: &'a [Delivery],
    pub conversation: Option<&'a ConversationKey>,
}

/// Why a call has no ask.
enum NotAsked {
    /// The text that the model reads.
    Refused(String),
    Store(Error),
}

impl<E: Into<Error>> From<E> for NotAsked {
    fn from(error: E) -> NotAsked {
        NotAsked::Store(error.into())
    }
}

impl Asker<'_> {
    /// Makes the call with the id `call` of the turn `turn`. Returns the result or the error that the model reads.
    ///
    /// After an unknown, call it again with the same ids.
    pub async fn ask(&self, turn: &str, call: &str, arguments: &str) -> Result<Result<String, String>, Error> {
        let asked = async {
            let Arguments { seat: asked, message } = Arguments::read(arguments).map_err(NotAsked::Refused)?;
            if let Some(first) = self.conversation.and_then(|_| self.deliveries.first())
                && post::is_erased(self.fleet_store, self.seat, &first.id).await?
            {
                return Err(NotAsked::Refused("an operator has erased this conversation".to_owned()));
            }
            let ask = self.number(turn, call, &asked).await?;
            let id = ask.to_string();
            self.deliver(&id, &asked, &message).await?;
            work::asked(
                self.fleet_store,
                (self.seat, &ask.chain, self.conversation),
                self.deliveries,
                ask.number,
                &message,
            )
            .await?;
            tracing::info!(seat = self.seat, asked, id, "seat_asked");
            Ok::<_, NotAsked>(tool::result(&asked, &id))
        };
        match asked.await {
            Ok(result) => Ok(Ok(result)),
            Err(NotAsked::Refused(why)) => {
                // The reason of bad arguments can quote them.
                let logged = if Arguments::read(arguments).is_ok() { &*why } else { "bad arguments" };
                tracing::warn!(seat = self.seat, call, why = logged, "ask_refused");
                Ok(Err(format!("Nothing was asked: {why}.")))
            }
            Err(NotAsked::Store(error)) => Err(error),
        }
    }

    /// Adds the call to its chain, once. A call that has a number goes on, also under a company that no longer allows it.
    async fn number(&self, turn: &str, call: &str, asked: &str) -> Result<MessageId, NotAsked> {
        let cause = self.deliveries.iter().find_map(MessageId::of);
        let id = cause.as_ref().map_or(turn, |cause| &cause.chain);
        let mut known = self.fleet_store.chains().get(id).await?;
        loop {
            let Row { record: mut chain, revision } =
                known.unwrap_or_else(|| Row { record: Chain::new(id, self.env.wall()), revision: 0 });
            if let Some((ask, _)) = chain.links().find(|(_, link)| link.call == call) {
                return Ok(ask);
            }
            self.may_ask(asked).map_err(NotAsked::Refused)?;
            chain.conversation = self.conversation.cloned();
            chain.add(call, self.seat, cause.as_ref(), self.env.wall()).map_err(limit)?;
            known = match self.fleet_store.chains().upsert(&chain, revision).await? {
                ChangeAnswer::Applied(_) => return Ok(MessageId::ask(id, chain.asks.len())),
                ChangeAnswer::Conflict(current) => Some(current),
                ChangeAnswer::Absent => None,
            };
        }
    }

    fn may_ask(&self, asked: &str) -> Result<(), String> {
        let roles = &self.company.roles;
        if self.conversation.is_none() && roles.get(asked).is_some_and(|role| role.require_conversation) {
            return Err(format!("{asked} takes only messages of a conversation, and this turn has none"));
        }
        match roles.get(self.seat).map_or(&[][..], |role| &role.asks) {
            asks if asks.iter().any(|allowed| allowed == asked) => Ok(()),
            [] => Err("you may ask no seat".to_owned()),
            asks => Err(format!("you may ask only these seats: {}", cut(&asks.join(", "), 1000))),
        }
    }

    /// Opens the channel, and puts the ask into the inbox of the asked seat.
    async fn deliver(&self, id: &str, asked: &str, message: &str) -> Result<(), NotAsked> {
        let fleet_store = self.fleet_store;
        let seat = self.seat;
        let at = self.env.wall();
        let channel = Channel { messages: 1, ..Channel::open(id, seat, asked, at) };
        match fleet_store.channels().create(&channel).await? {
            CreateAnswer::Created(_) => {}
            CreateAnswer::Exists(Row { record, .. }) if record.messages > 1 => return Ok(()),
            CreateAnswer::Exists(Row { record, .. }) if !record.is_open() => {
                return Err(NotAsked::Refused("the channel is closed".to_owned()));
            }
            CreateAnswer::Exists(_) if post::find(fleet_store, asked, id).await? != Found::Absent => return Ok(()),
            CreateAnswer::Exists(_) => {}
        }
        let message = without_imitations(message.into());
        let text = format!("[{id}: your reply goes to {seat} as the answer.]\n{message}");
        let ask = Delivery { id: id.to_owned(), from: format!("{FROM_SEAT}{seat}"), text, at };
        let why = match fleet_store.inbox().offer(asked, self.conversation, &ask).await {
            Ok(Offered::Stored(announcement)) => {
                post::announce(fleet_store, &post::subject(asked), announcement).await;
                return Ok(());
            }
            Ok(Offered::Refused(full)) => full.to_string(),
            Err(Error::BadArgument(error)) => error.to_string(),
            Err(unknown) => return Err(unknown.into()),
        };
        let _closed = fleet_store.channels().close(id, at).await?;
        Err(NotAsked::Refused(why))
    }
}

fn limit(refusal: Refusal) -> NotAsked {
    let why = match refusal {
        Refusal::TooMany => format!("this task has used all of its {ASKS_MAX} asks"),
        Refusal::TooDeep => format!("{DEPTH_MAX} asks already wait for each other, which is the limit"),
        _ => "the conversation of this message has ended".to_owned(),
    };
    NotAsked::Refused(format!("{why}. Reply with what you know"))
}
