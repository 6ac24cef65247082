//! Hands the outbox over to the data nodes, one batch at a time. It repeats a batch until a reply names its keeper.
//!
//! Uses `peers` and the outbox of [`crewlet_state::database`]. Tests: `custody/tests.rs`.

use std::time::Duration;

use crewlet_state::database::{Batch, OUTBOX_MAX};
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::metrics::node::EVENTS_DROPPED;
use engine::backoff::Backoff;
use nodeproto::events::{Question, Reply};
use nodeproto::fault::Kind;

use super::peers::{Peer, wrong_reply};
use super::{CUSTODY, Events, ROLE};

/// The least time between two batches that are not full. Each batch leaves a claim in the store.
pub(super) const BATCHES_APART: Duration = Duration::from_secs(5);

/// How long a data node may take for a batch at first, and after failed rounds. A slow node must succeed in the end.
const TAKE_WITHIN: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(16));

/// How long a node that stops hands events over.
pub(super) const FLUSH_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Publisher<'a> {
    events: &'a Events,
    faults: &'a Faults,
    /// The node that took the last batch. While it answers, the list of nodes is not read.
    last: Option<String>,
    within: Duration,
}

/// What an attempt found in the outbox.
enum Sent {
    Nothing,
    All,
    Part,
}

impl<'a> Publisher<'a> {
    pub(super) fn new(events: &'a Events, faults: &'a Faults) -> Publisher<'a> {
        Publisher { events, faults, last: None, within: TAKE_WITHIN.0 }
    }

    /// Publishes until `stop`, and then once more.
    pub(super) async fn run(mut self, stop: impl Future<Output = ()>) {
        let events = self.events;
        let faults = self.faults;
        tokio::select! {
            () = Box::pin(self.publish()) => {}
            () = report_drops(events, faults) => {}
            () = stop => {}
        }
        self.within = TAKE_WITHIN.0;
        let flush = async {
            while !matches!(self.send().await?, Sent::Nothing) {}
            Ok(())
        };
        let flushed = events.env.within(events.env.now() + FLUSH_WITHIN, Box::pin(flush)).await;
        if let Err(error) = flushed.unwrap_or_else(|_| Err("the node stops".to_owned())) {
            tracing::warn!(error, "events_not_handed_over");
        }
    }

    async fn publish(&mut self) {
        let env = &self.events.env;
        let mut outbox = self.events.local.outbox();
        let mut retry = None;
        loop {
            outbox.mark_unchanged();
            match self.send().await {
                Ok(sent) => {
                    retry = None;
                    match sent {
                        // The sender lives as long as the database's handle.
                        Sent::Nothing => drop(outbox.changed().await),
                        Sent::All => env.sleep(BATCHES_APART).await,
                        Sent::Part => {}
                    }
                }
                Err(error) => {
                    if retry.is_none() {
                        tracing::warn!(error, "events_not_handed_over");
                    }
                    retry.get_or_insert_with(Backoff::default).wait(env).await;
                }
            }
        }
    }

    async fn send(&mut self) -> Result<Sent, String> {
        let Events { env, node, local, .. } = self.events;
        let fresh = format!("{node}-{:016x}", env.random());
        let batch = local.next_batch(fresh, self.events.batch_bytes_max()).await.map_err(|error| error.to_string())?;
        let Some(Batch { id, events, has_more }) = batch else { return Ok(Sent::Nothing) };
        let question = Question::Take { batch: id.clone(), events: self.events.fitted(events) };
        let keeper = self.find_keeper(&id, &question).await?;
        local.handed_over(id, keeper, env.wall()).await.map_err(|error| error.to_string())?;
        self.faults.clear(Kind::EventsDropped, "");
        Ok(if has_more { Sent::Part } else { Sent::All })
    }

    /// Offers a batch to each data node in turn. One that did not answer may still take it.
    async fn find_keeper(&mut self, batch: &str, question: &Question) -> Result<String, String> {
        let last = self.last.take();
        let mut error = None;
        if let Some(node) = &last {
            match self.offer(node, batch, question).await {
                Ok(keeper) => return Ok(keeper),
                Err(why) => error = Some(why),
            }
        }
        let mut peers = self.events.peers().await?;
        peers.retain(|peer| peer.has_role && Some(&peer.id) != last.as_ref());
        // A node that has gained the role keeps its earlier events itself.
        peers.sort_by_key(|peer| peer.id != self.events.node);
        for Peer { id, .. } in peers {
            match self.offer(&id, batch, question).await {
                Ok(keeper) => return Ok(keeper),
                Err(why) => error = Some(why),
            }
        }
        let Some(error) = error else {
            return Err(format!("no live node has the role `{ROLE}`"));
        };
        self.within = (self.within * 2).min(TAKE_WITHIN.1);
        Err(error)
    }

    async fn offer(&mut self, node: &str, batch: &str, question: &Question) -> Result<String, String> {
        let began = self.events.env.now();
        let reply = self.events.ask(CUSTODY, node, question, self.within).await;
        match reply.inspect_err(|error| tracing::info!(batch, error, "batch_not_taken"))? {
            Reply::Kept(keeper) => {
                self.last = Some(node.to_owned());
                self.within = (self.events.env.now().since(began) * 2).clamp(TAKE_WITHIN.0, TAKE_WITHIN.1);
                Ok(keeper)
            }
            _ => Err(wrong_reply(node)),
        }
    }
}

/// Counts the events that the outbox drops, and names the fault. The next batch with a keeper ends it.
async fn report_drops(events: &Events, faults: &Faults) {
    let mut outbox = events.local.outbox();
    let mut counted = 0;
    loop {
        let Ok(dropped) = outbox.wait_for(|dropped| *dropped > counted).await.map(|dropped| *dropped) else { return };
        EVENTS_DROPPED.add(&[], dropped - counted);
        counted = dropped;
        let detail = format!(
            "{OUTBOX_MAX} events wait for a data node, and this process has dropped {dropped}. Start a node with the role `{ROLE}`"
        );
        faults.raise(Kind::EventsDropped, "", detail);
    }
}
