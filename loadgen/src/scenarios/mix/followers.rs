//! Watches the paused seats on every node. At the end, checks that each node has received the current pauses.

use std::sync::Arc;
use std::time::Duration;

use engine::store::Store;
use engine::store::follow::WatchEvent;

use super::context::Context;
use super::model::{Violation, holds};

/// How long a change may take to reach every node.
const HEARD_WITHIN: Duration = Duration::from_secs(30);

const LOOK: Duration = Duration::from_millis(100);

/// Watches the pauses for a node, until dropped.
pub(super) async fn follow<S: Store>(ctx: Arc<Context<S>>, index: usize) {
    let mut pauses = ctx.nodes[index].pauses().watch();
    loop {
        let news = pauses.next().await;
        let mut heard = ctx.nodes[index].heard.lock();
        match news {
            WatchEvent::Snapshot { entries, .. } => {
                let all = entries.into_iter().map(|(_, paused)| (paused.record.handle, paused.revision));
                *heard = Some(all.collect());
            }
            WatchEvent::Changed(key, paused) => {
                // A change before the first snapshot has nothing to apply to.
                let Some(heard) = heard.as_mut() else {
                    ctx.judge(Err(Violation::Record), format_args!("a change before all at {}", ctx.nodes[index].id));
                    continue;
                };
                match paused {
                    Some(paused) => drop(heard.insert(paused.record.handle, paused.revision)),
                    // The second segment of a pause's key is the handle.
                    None => drop(heard.remove(&key.segments().nth(1).unwrap_or_default())),
                }
            }
            WatchEvent::Interrupted(unknown) => {
                tracing::debug!(%unknown, "mix_unanswered");
                *heard = None;
            }
        }
    }
}

/// Waits until every node has exactly the pauses that the leader lists. A node that still differs after the timeout is an
/// anomaly. Without an answer from the leader, or with an interrupted watch, the result is unsettled.
pub(super) async fn settled<S: Store>(ctx: &Context<S>) {
    let by = ctx.now() + HEARD_WITHIN;
    let list = async || ctx.nodes[0].pauses().list().await;
    let Some(paused) = ctx.run.final_read(HEARD_WITHIN, list).await else { return };
    let paused = paused.into_iter().map(|paused| (paused.record.handle, paused.revision)).collect();
    let behind = || (0..ctx.nodes.len()).filter(|index| ctx.nodes[*index].heard.lock().as_ref() != Some(&paused));
    while ctx.now() < by && behind().next().is_some() {
        ctx.run.env.sleep(LOOK).await;
    }
    for index in behind() {
        if ctx.nodes[index].heard.lock().is_none() {
            ctx.run.found.lock().ops_unsettled += 1;
            continue;
        }
        ctx.judge(holds(false, Violation::Record), format_args!("pauses that {} heard of", ctx.nodes[index].id));
    }
}
