//! Side operations of a turn: questions to another seat, cooldowns of refused credentials, and reads of the floors before a state
//! log write.

use std::time::Duration;

use coordproto::record::channel::Channel;
use coordproto::record::cooldown::Credential;
use engine::env::Instant;
use engine::slots::channels::{CloseAnswer, MessageAnswer};
use engine::slots::table::CreateAnswer;
use engine::store::Store;
use futures_util::future::join_all;
use jiff::SignedDuration;

use super::context::{Context, Node};
use super::model::{Violation, holds};
use super::records::Numbered;

/// Credentials of the company, under one provider entry.
const CREDENTIALS: u64 = 8;

/// The shortest and the longest cooldown, in minutes.
const COOLS_MINUTES: (u64, u64) = (10, 60);

/// The length of a conversation with another seat.
const CONVERSATION: Duration = Duration::from_secs(4);

/// A provider refuses a call, and the credential cools down for the time that the vendor gave.
pub(super) async fn cool<S: Store>(ctx: &Context<S>, node: &Node<S>, number: u64) {
    let secret = format!("key {}", number % CREDENTIALS);
    let credential = Credential::new("fast", secret.as_bytes()).expect("an entry with a name");
    let (least, most) = COOLS_MINUTES;
    let wait = SignedDuration::from_mins((least + ctx.run.env.below(most - least)).cast_signed());
    let until = ctx.wall().saturating_add(wait).unwrap_or(jiff::Timestamp::MAX);
    let name = credential.to_string();
    let before = ctx.models.cooldowns.lock().saying(&name, until);
    let report = node.cooldowns().report(&credential, until);
    if let Ok(stands) = ctx.run.ask("cooldowns/cool", ctx.now(), |stands| *stands == until, report).await {
        ctx.judge(ctx.models.cooldowns.lock().told(&name, (before, until), stands, ctx.now()), &name);
    }
}

/// A seat asks another seat. The channel is opened and read at the other seat's node. Both sides write at the same time, both
/// close it, and it must stay silent afterwards.
pub(super) async fn channel<S: Store>(ctx: &Context<S>, number: u64, nodes: [&Node<S>; 2], due: Instant) {
    let run = &ctx.run;
    let id = format!("c{number}");
    let judge = |is_right| ctx.judge(holds(is_right, Violation::Record), format_args!("channel {id}"));
    let [asker, asked] = nodes.map(|node| node.channels());
    (0..=2).for_each(|messages| ctx.models.members.lock().sending(Channel::FAMILY, &id, messages));
    // The opening message is delivered twice.
    let channel = Channel::open(&id, "asker", "asked", ctx.wall());
    let opened = |open: &CreateAnswer<Channel>| matches!(open, CreateAnswer::Created(_));
    let creates = [asker, asked].map(|channels| channels.create(&channel));
    if ctx.compete(("channels/open", &id), due, opened, creates).await.iter().any(Result::is_err) {
        return;
    }
    ctx.models.members.lock().stands(Channel::FAMILY, &id, ctx.now());
    if let Ok(found) = run.ask("channels/get", ctx.now(), Option::is_some, asked.get(&id)).await {
        judge(found.is_some_and(|row| row.record.is_open() && row.record.messages == 0));
    }
    if run.before(due + CONVERSATION / 2).await {
        return;
    }
    let is_open = |passage: &MessageAnswer| matches!(passage, MessageAnswer::Open(_));
    let now = ctx.now();
    let count = [asker, asked].map(|channels| run.ask("channels/count", now, is_open, channels.count_message(&id)));
    let counted = join_all(count).await;
    let certainly = counted.iter().filter(|passage| passage.is_ok()).count() as u64;
    for passage in counted.into_iter().flatten() {
        judge(matches!(&passage, MessageAnswer::Open(channel) if (1..=2).contains(&channel.messages)));
    }
    if run.before(due + CONVERSATION).await {
        return;
    }
    ctx.models.members.lock().leaving(Channel::FAMILY, &id);
    let at = ctx.wall();
    let closed = |close: &CloseAnswer| matches!(close, CloseAnswer::Closed(_));
    let later = at.saturating_add(SignedDuration::from_secs(1)).unwrap_or(at);
    let closes = [asker.close(&id, at), asked.close(&id, later)];
    let closes = ctx.compete(("channels/close", &id), ctx.now(), closed, closes).await;
    // Both answers must have the time of the first close and the number of counted messages.
    let told = |close| match close {
        CloseAnswer::Closed(channel) | CloseAnswer::AlreadyClosed(channel) => Some(channel),
        CloseAnswer::Absent => None,
    };
    let told: Vec<Option<Channel>> = closes.into_iter().flatten().map(told).collect();
    if let [one, other] = &told[..] {
        let counted = one.as_ref().is_some_and(|record| (certainly..=2).contains(&record.messages));
        judge(one == other && counted);
        let late = run.ask("channels/count", ctx.now(), is_open, asked.count_message(&id)).await;
        judge(!matches!(late, Ok(MessageAnswer::Open(_))));
    }
}
