//! Asks the members which other members they reach, and answers that question.
//!
//! Uses the fleet's broadcast, which needs no quorum. Tests: `engine/node/tests/node/faults/links.rs`.

use std::time::Duration;

use coordproto::answer::Unknown;
use crewlet_state::fleet_store::ask::{Topic, TopicEvent, json};
use crewlet_state::support::race::unless;
use engine::broadcast::Broadcast;
use engine::env::{Env, Instant};
use nodeproto::cluster::{LINK_MISSING, LINKS, Links, Reach};
use nodeproto::fault::Kind;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Options;
use crate::broker::System;

/// How long the members may take to answer. Each waits 2 s for a silent broker.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How long an answer with a missing link serves further questions. It is slow, and all nodes ask when a member fails.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// How often a node looks for work whose announcement may be lost.
const LOSSY_INTERVAL: Duration = Duration::from_secs(1);

/// Collects answers until they are complete, or the time is over. A link without an answer is unknown.
pub async fn ask(env: &Env, broadcast: &Broadcast, is_complete: impl Fn(&Links) -> bool) -> Links {
    let mut links = Links::default();
    if is_complete(&links) {
        return links;
    }
    match Topic(env, broadcast, LINKS).ask_all(bytes::Bytes::new(), ANSWER_WITHIN).await {
        Ok(mut answers) => {
            while !is_complete(&links)
                && let Some(answer) = answers.next().await
            {
                links.add(answer);
            }
        }
        Err(unknown) => tracing::debug!(%unknown, "links_unknown"),
    }
    links
}

/// Answers for as long as the connection lives.
pub(super) async fn answer(options: &Options, system: &System, broadcast: &Broadcast) {
    let env = &options.env;
    let last = &Mutex::new(None::<(Instant, Reach)>);
    let failed = |unknown: Unknown| tracing::debug!(%unknown, "links_unknown");
    let answer = |_question: bytes::Bytes| async move {
        let fresh = last.lock().clone().filter(|(at, _)| env.now().since(*at) < FRESH_FOR);
        let reach = match fresh {
            Some((_, reach)) => reach,
            None => {
                let mut reach = Reach::default();
                (reach.node, reach.reached) =
                    (options.node.clone(), system.reached(&options.others()).await.map_err(failed).ok()?);
                // An old yes would let a member stop after a link has failed.
                *last.lock() = reach.reached.values().any(|reached| !reached).then(|| (env.now(), reach.clone()));
                reach
            }
        };
        Some(json(&reach))
    };
    Topic(env, broadcast, LINKS).serve(answer, failed).await;
}

/// Signals `Faults::lossy` while this node lacks a link, or a member does. A member's clients cannot see its links.
pub(super) async fn signal_losses(options: &Options, broadcast: &Broadcast) {
    let Options { env, faults, .. } = options;
    let heard = Notify::new();
    let failed = |unknown: Unknown| tracing::debug!(%unknown, "links_unknown");
    let note = |event| {
        if matches!(event, TopicEvent::Message(..)) {
            heard.notify_one();
        }
    };
    let listen = Topic(env, broadcast, LINK_MISSING).hear(note, failed);
    let signal = async {
        let mut all = faults.watch();
        loop {
            let own =
                async { drop(all.wait_for(|all| all.iter().any(|fault| fault.kind == Kind::RouteMissing)).await) };
            if unless(own, heard.notified()).await.is_none() && options.is_member() {
                broadcast.send(LINK_MISSING, bytes::Bytes::new()).await.unwrap_or_else(failed);
            }
            faults.lossy.notify_waiters();
            env.sleep(LOSSY_INTERVAL).await;
        }
    };
    unless(listen, signal).await;
}
