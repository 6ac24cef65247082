//! Follows the Slack threads in which a seat was mentioned or has posted, and filters the messages of all other threads.
//!
//! Uses the slot `follows`. Tests: `inbox/tests/threads.rs`.

use std::collections::BTreeSet;

use coordproto::answer::{Error, Unknown};
use coordproto::record::follow::Thread;
use engine::slots::follows::Following;
use futures_util::future::try_join_all;

use super::Verified;
use crate::inbox::intake::thread::ThreadEventKind;
use crate::plane::{Plane, on};

const NOT_FOLLOWED: &str = "the seat does not follow its thread";

/// A thread as one seat follows it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SeatThread {
    seat: String,
    channel: String,
    thread: String,
}

impl SeatThread {
    fn identity(&self) -> Thread<'_> {
        Thread { backend: "slack", handle: &self.seat, channel: &self.channel, thread: &self.thread }
    }
}

/// Applies `follow_threads` to these webhooks, in their order. After an unknown they must all wait, or a reply would be lost.
pub(super) async fn follow_and_filter(plane: &Plane, webhooks: &mut [Verified<'_>]) -> Result<(), Unknown> {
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
    let answers = try_join_all(undecided.iter().map(|(_, thread)| following(plane, thread))).await?;
    for ((webhook, _), following) in undecided.into_iter().zip(answers) {
        if following == Following::No {
            webhook.filter(NOT_FOLLOWED);
        }
    }
    try_join_all(to_follow.iter().map(|thread| follow(plane, thread))).await?;
    Ok(())
}

async fn following(plane: &Plane, thread: &SeatThread) -> Result<Following, Unknown> {
    on!(plane, store => store.follows().following(&thread.identity()).await)
}

async fn follow(plane: &Plane, thread: &SeatThread) -> Result<(), Unknown> {
    match on!(plane, store => store.follows().follow(&thread.identity()).await) {
        Ok(()) => Ok(()),
        Err(Error::Unknown(unknown)) => Err(unknown),
        // No retry would help, and the mention itself still reaches the seat.
        Err(Error::BadArgument(error)) => {
            tracing::warn!(seat = thread.seat, %error, "thread_not_followed");
            Ok(())
        }
    }
}
