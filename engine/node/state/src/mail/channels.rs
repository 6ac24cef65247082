//! Seats ask each other: the agent's tool, the answer, and the repair of channels that stalled.
//!
//! Every step can be repeated, because all ids follow from the turn and its call. `docs/internals/delivery.md` has the
//! protocol. Uses [`crate::mail::post`] and the slot `channels`. Tests: `channels/tests.rs` and
//! `engine/node/tests/node/together/channels.rs`.

mod answer;
mod ask;
mod repair;
#[cfg(test)]
mod tests;
pub mod tool;
mod trail;
pub mod upkeep;
pub mod work;

use coordproto::answer::{BadArgument, Error};
use coordproto::record::channel::Channel;
use engine::env::Env;
use engine::failover::confirm_absence;
use nodeproto::record::chain::{FROM_SEAT, MessageId};
use nodeproto::record::delivery::Delivery;

pub use self::answer::settle;
pub use self::ask::Asker;
pub use self::repair::{STALLED_AFTER, repair, restored};
pub use self::trail::{Stands, Trail};
use crate::fleet_store::FleetStore;

/// Whether another seat has sent this delivery.
pub fn is_ask_or_answer(delivery: &Delivery) -> bool {
    MessageId::of(delivery).is_some()
}

/// How many of the oldest deliveries may share a turn. A seat's message runs alone, because the reply may go to a seat.
pub fn together<'a>(oldest: impl Iterator<Item = &'a Delivery>) -> usize {
    oldest.take_while(|delivery| !is_ask_or_answer(delivery)).count().max(1)
}

/// Refuses a sender's id that an ask or an answer may need. That message would count as a repetition, and be lost.
///
/// A sender may choose any id. So this refuses only those of a stored chain, whose id is a random number.
pub async fn check_id(fleet_store: &FleetStore, id: &str) -> Result<(), Error> {
    let Some(message) = MessageId::parse(id) else { return Ok(()) };
    match Box::pin(async { fleet_store.chains().get(&message.chain).await }).await? {
        Some(_) => {
            Err(BadArgument::new("id", id, "the ids of this chain belong to the asks and answers of seats").into())
        }
        None => Ok(()),
    }
}

/// Why a delivery may not wake its seat: it is an ask, and no open channel allows it. Other deliveries cost no request.
pub async fn refusal(fleet_store: &FleetStore, seat: &str, delivery: &Delivery) -> Result<Option<&'static str>, Error> {
    if MessageId::of(delivery).is_none_or(|id| id.is_answer) {
        return Ok(None);
    }
    let asker = delivery.from.strip_prefix(FROM_SEAT);
    Ok(match channel(fleet_store, &delivery.id).await? {
        Some(channel) if channel.asked != seat || Some(&*channel.asker) != asker => {
            Some("its channel is between other seats")
        }
        Some(channel) => (!channel.is_open()).then_some("its channel is closed"),
        None => Some("it has no channel"),
    })
}

/// Closes all channels in the chain of an ask or an answer. Neither a seat nor the repair answers them afterwards.
pub async fn close_chain(env: &Env, fleet_store: &FleetStore, delivery: &Delivery) -> Result<(), Error> {
    let Some(message) = MessageId::of(delivery) else { return Ok(()) };
    let asks = answer::chain(env, fleet_store, &message).await?.asks.len();
    for number in 1..=asks {
        let id = MessageId::ask(&message.chain, number).to_string();
        let _closed = fleet_store.channels().close(&id, env.wall()).await?;
    }
    Ok(())
}

async fn channel(fleet_store: &FleetStore, id: &str) -> Result<Option<Channel>, Error> {
    let read = || async { fleet_store.channels().get(id).await };
    Ok(confirm_absence(read).await?.map(|row| row.record))
}
