//! The answer to an ask: the channel allows it, the asker's inbox gets it, and the channel closes.
//!
//! The answer is the stored outcome of the asked seat's last turn on that ask, so every node sends the same one.
//! Uses the slots `channels`, `inbox` and `ledger`. Tests: `channels/tests.rs` and `engine/node/agents/src/turn/tests/asks.rs`.

use coordproto::answer::Error;
use coordproto::record::channel::Channel;
use engine::env::Env;
use engine::failover::confirm_absence;
use engine::safe_default::OrSafeDefault;
use engine::slots::channels::MessageAnswer;
use nodeproto::record::chain::{Chain, FROM_SEAT, MessageId};
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::{End, Outcome};

use super::{channel, work};
use crate::fleet_store::FleetStore;
use crate::mail::notes::without_imitations;
use crate::mail::post::{self, Found};

/// What an asker gets: a reply, or why it gets none.
pub(super) type Answer = Result<String, String>;

/// A message that has ended, and its outcome, which is not stored yet.
type Ending<'a> = Option<(&'a MessageId, &'a Outcome)>;

/// How far the asked seat is with an ask.
pub(super) enum Progress {
    /// It still has the ask, or an ask of its own, before it.
    Waits,
    /// Its last turn on the ask ended so.
    Ended(Box<Outcome>),
    /// It does not have the ask.
    Absent,
}

/// Sends the answer that a seat owes after a delivery has ended. Other deliveries than a seat's cost no request.
///
/// Call it before the delivery leaves the inbox, and again after an unknown. `outcome` is needed if it is not stored yet.
pub async fn settle(
    env: &Env,
    fleet_store: &FleetStore,
    seat: &str,
    delivery: &Delivery,
    outcome: Option<&Outcome>,
) -> Result<(), Error> {
    let Some(message) = MessageId::of(delivery) else { return Ok(()) };
    Box::pin(async {
        let chain = chain(env, fleet_store, &message).await?;
        // The replay of a dead letter needs the open work.
        if message.is_answer && outcome.is_none() {
            work::answered(fleet_store, (seat, &chain.id, chain.conversation.as_ref()), delivery).await?;
        }
        let Some(number) = chain.owed(&message) else { return Ok(()) };
        let ask = MessageId::ask(&chain.id, number);
        let open = channel(fleet_store, &ask.to_string()).await?.filter(|open| open.is_open() && open.asked == seat);
        let Some(open) = open else {
            tracing::info!(seat, id = %ask, "ask_not_open");
            return Ok(());
        };
        match progress(fleet_store, &chain, &ask, seat, outcome.map(|outcome| (&message, outcome))).await? {
            Progress::Ended(outcome) => give(env, fleet_store, &chain, &ask, &open, answer_of(*outcome)).await,
            Progress::Waits | Progress::Absent => Ok(()),
        }
    })
    .await
}

/// The chain of a message. Without a record it is empty: the channel alone allows an answer.
pub(super) async fn chain(env: &Env, fleet_store: &FleetStore, message: &MessageId) -> Result<Chain, Error> {
    let row = confirm_absence(|| async { fleet_store.chains().get(&message.chain).await }).await?;
    Ok(row.map_or_else(|| Chain::new(&message.chain, env.wall()), |row| row.record))
}

/// Reads what became of an ask, and of the asks that the asked seat made for it.
pub(super) async fn progress(
    fleet_store: &FleetStore,
    chain: &Chain,
    ask: &MessageId,
    seat: &str,
    ending: Ending<'_>,
) -> Result<Progress, Error> {
    let mut messages = vec![ask.clone()];
    messages.extend(chain.links().filter(|(_, link)| link.parent == Some(ask.number)).map(|(own, _)| own.answer()));
    let mut ended = Vec::new();
    for message in messages {
        if let Some((_, outcome)) = ending.filter(|(id, _)| **id == message) {
            ended.push((message.is_answer, Box::new(outcome.clone())));
            continue;
        }
        // An answer is sent before its channel closes, so this order cannot miss it.
        let own = MessageId::ask(&chain.id, message.number).to_string();
        let is_open = message.is_answer && channel(fleet_store, &own).await?.is_some_and(|own| own.is_open());
        match post::find(fleet_store, seat, &message.to_string()).await? {
            Found::Ended(outcome) => ended.push((message.is_answer, outcome)),
            Found::Absent if !is_open => {}
            Found::Absent | Found::Waiting(_) => return Ok(Progress::Waits),
        }
    }
    let last = ended.into_iter().max_by_key(|(is_answer, outcome)| (*is_answer, outcome.at));
    Ok(last.map_or(Progress::Absent, |(_, outcome)| Progress::Ended(outcome)))
}

/// What the asker learns of an outcome. An error can quote the other seat's provider, so only operators see it.
pub(super) fn answer_of(Outcome { end, reply, reply_bytes, .. }: Outcome) -> Answer {
    let why = match (end, reply) {
        (End::Done, Some(reply)) if reply.trim().is_empty() => "its reply was empty",
        (End::Done, Some(reply)) if reply_bytes.is_none() => return Ok(reply),
        (End::Done | End::Cut, Some(reply)) => return Ok(format!("{reply}\n[The reply was cut off here.]")),
        (End::Done, None) => "a node of an older release ran its turn, and kept no reply",
        (End::Cut, None) => "its reply was cut off",
        (End::Filtered, _) => "a content filter withheld its reply",
        (End::Refused, _) => "it declined",
        (End::OutOfRounds, _) => "its turn ran out of rounds",
        (End::DeadLetter, _) => "its turn failed",
        (End::Dropped, _) => "the message to it was dropped",
        _ => "its turn ended without a reply",
    };
    Err(why.to_owned())
}

/// Says where the reply to an answer goes, if its receiver has an ask to answer. Its model would reply to the sender.
fn onward(chain: &Chain, ask: &MessageId) -> Option<String> {
    let owed = chain.owed(&ask.answer())?;
    let (id, link) = chain.links().find(|(id, _)| id.number == owed)?;
    Some(format!("[{id}: your reply goes to {} as the answer, unless you wait for further answers.]\n", link.asker))
}

/// Sends the one answer of a channel if its record allows that, and closes it.
pub(super) async fn give(
    env: &Env,
    fleet_store: &FleetStore,
    chain: &Chain,
    ask: &MessageId,
    Channel { id, asker, asked, .. }: &Channel,
    mut answer: Answer,
) -> Result<(), Error> {
    let counted = match fleet_store.channels().count_message(id).await.or_safe_default()? {
        MessageAnswer::Open(counted) => counted,
        MessageAnswer::Closed(_) => {
            tracing::info!(seat = asked, id, "ask_not_open");
            return Ok(());
        }
        MessageAnswer::Outage(unknown) => return Err(unknown.into()),
    };
    let answer_id = ask.answer().to_string();
    // Inbox and ledger stop a repetition, except that of a dead letter.
    let was_sent = counted.messages > 2 && post::find(fleet_store, asker, &answer_id).await? != Found::Absent;
    if !was_sent {
        let onward = onward(chain, ask).unwrap_or_default();
        let delivery = |answer: &Answer| {
            let text = match answer {
                Ok(reply) => format!("{onward}[The answer to {id}:]\n{}", without_imitations(reply.into())),
                Err(why) => format!("{onward}[No answer to {id} comes from {asked}: {why}.]"),
            };
            Delivery { id: answer_id.clone(), from: format!("{FROM_SEAT}{asked}"), text, at: env.wall() }
        };
        let mut sent = post::send(fleet_store, asker, chain.conversation.as_ref(), &delivery(&answer)).await;
        if matches!(sent, Err(Error::BadArgument(_))) {
            answer = Err("its reply is too large for a delivery".to_owned());
            sent = post::send(fleet_store, asker, chain.conversation.as_ref(), &delivery(&answer)).await;
        }
        sent?;
        match &answer {
            Ok(_) => tracing::info!(seat = asked, asker, id, "ask_answered"),
            Err(why) => tracing::warn!(seat = asked, asker, id, why, "ask_unanswered"),
        }
    }
    fleet_store.channels().close(id, env.wall()).await.map(drop)
}
