//! Asks the members which other members they reach, and answers that question.
//!
//! Uses the fleet's broadcast, which needs no quorum. Tests: `engine/node/tests/node/faults/links.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::cluster::{LINKS, Links, LinksQuestion, Reach};
use engine::broadcast::Broadcast;
use engine::broker::System;
use engine::env::{Env, Instant};

use super::Options;
use crate::retry::Retry;

/// How long the members may take to answer. Each waits 2 s for a silent broker.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How long an answer with a missing link serves further questions. It is slow, and all nodes ask when a member fails.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// Collects answers until they are complete, or the time is over. A link without an answer is unknown.
pub(crate) async fn ask(
    env: &Env,
    broadcast: &Broadcast,
    routes_of: BTreeSet<String>,
    is_complete: impl Fn(&Links) -> bool,
) -> Links {
    let (mut links, mut question) = (Links::default(), LinksQuestion::default());
    if is_complete(&links) {
        return links;
    }
    question.routes_of = routes_of;
    let question = serde_json::to_vec(&question).expect("it has a JSON form");
    let by = env.now() + ANSWER_WITHIN;
    match broadcast.ask(LINKS, question.into()).await {
        Ok(mut answers) => {
            while !is_complete(&links)
                && let Ok(Some(answer)) = env.within(by, answers.next()).await
            {
                serde_json::from_slice(&answer.payload).into_iter().for_each(|answer| links.add(answer));
            }
        }
        Err(unknown) => tracing::debug!(%unknown, "links_unknown"),
    }
    links
}

/// Answers for as long as the connection lives.
pub(super) async fn answer(options: &Options, system: &System, broadcast: &Broadcast) {
    let (env, mut retry) = (&options.env, Retry::default());
    let mut questions = loop {
        match broadcast.listen(LINKS).await {
            Ok(questions) => break questions,
            Err(unknown) => tracing::warn!(subject = LINKS, %unknown, "broadcast_unavailable"),
        }
        retry.wait(env).await;
    };
    let mut last: Option<(Instant, Reach)> = None;
    while let Some(message) = questions.next().await {
        let Ok(question) = serde_json::from_slice::<LinksQuestion>(&message.payload) else { continue };
        let answered = async {
            let mut reach = match &last {
                Some((at, reach)) if env.now().since(*at) < FRESH_FOR => reach.clone(),
                _ => {
                    let mut reach = Reach::default();
                    (reach.node, reach.reached) = (options.node.clone(), system.reached(&options.others()).await?);
                    // An old yes would let a member stop after a link has failed.
                    last = reach.reached.values().any(|reached| !reached).then(|| (env.now(), reach.clone()));
                    reach
                }
            };
            for member in question.routes_of {
                if reach.reached.get(&member) == Some(&true)
                    && let Ok(routes) = system.routes_of(&member).await
                {
                    reach.routes.insert(member, routes);
                }
            }
            broadcast.answer(&message, serde_json::to_vec(&reach).expect("it has a JSON form").into()).await
        };
        let answered: Result<(), Unknown> = answered.await;
        if let Err(unknown) = answered {
            tracing::debug!(%unknown, "links_unknown");
        }
    }
}
