//! Follows the Slack threads in which a seat was mentioned or has posted, and filters the messages of all other threads.
//!
//! Uses the slot `follows`. Tests: `engine/node/src/tests/inbox/threads.rs`.

use std::collections::BTreeSet;

use coordproto::answer::{Error, Unknown};
use coordproto::record::follow::ChatThread;
use crewlet_agents::inbox::intake::thread::ThreadEventKind;
use crewlet_state::fleet_store::FleetStore;
use engine::slots::follows::Following;
use futures_util::future::try_join_all;

use super::Verified;

const NOT_FOLLOWED: &str = "the seat does not follow its thread";

/// A thread as one seat follows it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SeatThread {
    seat: String,
    channel: String,
    thread: String,
}

impl SeatThread {
    fn identity(&self) -> ChatThread<'_> {
        ChatThread { backend: "slack", handle: &self.seat, channel: &self.channel, thread: &self.thread }
    }
}

/// Applies `follow_threads` to these webhooks, in their order. After an unknown they must all wait, or a reply would be lost.
pub(super) async fn follow_and_filter(fleet_store: &FleetStore, webhooks: &mut [Verified<'_>]) -> Result<(), Unknown> {
    let mut to_follow = BTreeSet::new();
    let mut undecided = Vec::new();
    for webhook in webhooks {
        let Some(event) = &webhook.thread else { continue };
        let thread =
            SeatThread { seat: webhook.seat.to_owned(), channel: event.channel.clone(), thread: event.thread.clone() };
        match event.kind {
            // The app's own post is usually filtered, and counts anyway.
            ThreadEventKind::OwnPost => drop(to_follow.insert(thread)),
            _ if webhook.filtered.is_some() => {}
            ThreadEventKind::Mention => drop(to_follow.insert(thread)),
            ThreadEventKind::Unrelated => webhook.filter(NOT_FOLLOWED),
            ThreadEventKind::Other if to_follow.contains(&thread) => {}
            ThreadEventKind::Other => undecided.push((webhook, thread)),
        }
    }
    let answers = try_join_all(undecided.iter().map(|(_, thread)| following(fleet_store, thread))).await?;
    for ((webhook, _), following) in undecided.into_iter().zip(answers) {
        if following == Following::No {
            webhook.filter(NOT_FOLLOWED);
        }
    }
    try_join_all(to_follow.iter().map(|thread| follow(fleet_store, thread))).await?;
    Ok(())
}

async fn following(fleet_store: &FleetStore, thread: &SeatThread) -> Result<Following, Unknown> {
    fleet_store.follows().following(&thread.identity()).await
}

async fn follow(fleet_store: &FleetStore, thread: &SeatThread) -> Result<(), Unknown> {
    match fleet_store.follows().follow(&thread.identity()).await {
        Ok(()) => Ok(()),
        Err(Error::Unknown(unknown)) => Err(unknown),
        // No retry would help, and the mention itself still reaches the seat.
        Err(Error::BadArgument(error)) => {
            tracing::warn!(seat = thread.seat, %error, "thread_not_followed");
            Ok(())
        }
    }
}
