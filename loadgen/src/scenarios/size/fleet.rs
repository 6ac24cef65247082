//! A fleet with a synthetic load, which grows and shrinks between the steps, in groups of nodes.
//!
//! Nodes of a new group renew their seats as soon as they hold them. A group that leaves stops like a killed node: its leases end
//! after their TTL. So every group has seats of its own, and no claim waits for an old lease.

use std::sync::Arc;
use std::time::Duration;

use engine::env::Instant;
use engine::lease::Leases;
use engine::store::Store;
use engine::tasks::{self, Task};
use futures_util::future::join_all;

use super::{Load, Resize};
use crate::harness::run::Run;
use crate::harness::target::{Unavailable, first_then_all};
use crate::scenarios::fleet::{Context, Joining, Model, node_id};
use crate::scenarios::mix;
use crate::support::rate::Rate;

/// The most seats in a group. With small groups, a fleet shrinks without claiming seats anew.
const GROUP: usize = 1_000;

/// Further time for a group that holds its seats and still creates their records.
const FOUNDING_WITHIN: Duration = Duration::from_secs(90);

pub(super) struct Fleet<S: Store, O> {
    run: Arc<Run>,
    load: Load,
    heartbeat: Duration,
    /// Turns of each seat, in the mix.
    pub(super) turns: Rate,
    /// Opens the store of a node, with its own connection.
    open: O,
    model: Model,
    beats_from: Instant,
    groups: Vec<Group<S>>,
    /// How many seats and nodes ever had a name.
    named: (usize, usize),
}

struct Group<S: Store> {
    /// Its own end.
    run: Arc<Run>,
    context: Context,
    leases: Vec<Leases<S>>,
    tasks: Vec<Task<()>>,
    mix: Option<mix::Group<S>>,
    _ends_with_run: Task<()>,
}

impl<S: Store> Group<S> {
    /// Starts no more operations, and waits for those in flight.
    async fn stop(&mut self) {
        self.run.end_at(self.run.env.now());
        self.run.drain(std::mem::take(&mut self.tasks)).await;
    }
}

impl<S: Store, O: AsyncFn(usize) -> Result<S, Unavailable>> Fleet<S, O> {
    pub(super) fn new(run: &Arc<Run>, load: Load, heartbeat: Duration, open: O) -> Fleet<S, O> {
        let model = Model::new(&run.found);
        let beats_from = run.env.now();
        let turns = super::turns_by_default();
        Fleet { run: run.clone(), load, heartbeat, turns, open, model, beats_from, groups: Vec::new(), named: (0, 0) }
    }

    /// Starts a group; `None` when its seats did not come up within a lease's TTL.
    async fn start(&self, joining: Joining, seats: usize) -> Result<Option<Group<S>>, Unavailable> {
        let nodes = mix::nodes(seats);
        let run = self.run.part();
        let all = self.run.clone();
        let part = run.clone();
        let ends_with_run = tasks::spawn(async move {
            all.over().await;
            part.interrupt();
        });
        let stores = first_then_all(nodes, async |number| (self.open)(joining.node + number).await).await?;
        let model = self.model.clone();
        let heartbeat = self.heartbeat;
        let context = Context { run: run.clone(), model, heartbeat, seats, nodes, joining: Some(joining) };
        let opened =
            first_then_all(nodes, async |number| self.node(&run, joining.node + number, &stores[number]).await);
        let opened = match Box::pin(opened).await {
            Ok(opened) => opened,
            // Brokers that carried the fleet before have too much to do for another node.
            Err(error) if !self.groups.is_empty() => {
                tracing::warn!(%error, "nodes_not_added");
                run.end_at(run.env.now());
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let leases: Vec<Leases<S>> = opened.iter().map(|(leases, _)| leases.clone()).collect();
        let company = self.groups.first().and_then(|group| group.mix.as_ref());
        let start = async {
            if self.load == Load::Heartbeats {
                return Some((context.bring_up(&leases).await?, None));
            }
            let nodes = opened.into_iter().filter_map(|(_, node)| node).collect();
            let mut mix = mix::Group::start(context.clone(), nodes, self.turns, company).await?;
            Some((std::mem::take(&mut mix.tasks), Some(mix)))
        };
        let mut start = Box::pin(start);
        let too_late = async {
            run.env.sleep(self.up_within()).await;
            if run.phase() == mix::FOUNDING {
                run.env.sleep(FOUNDING_WITHIN).await;
            }
        };
        let started = tokio::select! {
            started = &mut start => started,
            () = too_late => {
                // The nodes that are up end in order.
                run.end_at(run.env.now());
                if let Some((tasks, _)) = start.as_mut().await {
                    run.drain(tasks).await;
                }
                None
            }
        };
        drop(start);
        let Some((mut tasks, mix)) = started else { return Ok(None) };
        if self.groups.is_empty() {
            tasks.push(context.watch(&leases, run.env.now()));
        }
        Ok(Some(Group { run, context, leases, tasks, mix, _ends_with_run: ends_with_run }))
    }

    async fn node(
        &self,
        run: &Run,
        number: usize,
        store: &S,
    ) -> Result<(Leases<S>, Option<mix::Node<S>>), Unavailable> {
        let leases = run.leases(store, self.heartbeat * 3).await?;
        let node = match self.load {
            Load::Heartbeats => None,
            Load::Mix => Some(Box::pin(mix::Node::open(run, node_id(number), store, leases.clone())).await?),
        };
        Ok((leases, node))
    }

    /// Ends all groups, and checks the seats and the company's records for the last time.
    pub(super) async fn end(mut self) {
        join_all(self.groups.iter_mut().map(Group::stop)).await;
        if self.run.is_interrupted() {
            return;
        }
        let Some(first) = self.groups.first() else { return };
        let seats = self.groups.iter().flat_map(|group| group.context.seats(None)).collect();
        first.context.final_listing_of(&first.leases[0], seats).await;
        mix::Group::check(&self.groups.iter().filter_map(|group| group.mix.as_ref()).collect::<Vec<_>>()).await;
    }
}

impl<S: Store, O: AsyncFn(usize) -> Result<S, Unavailable>> Resize for Fleet<S, O> {
    fn seats(&self) -> usize {
        self.groups.iter().map(|group| group.context.seats).sum()
    }

    fn burst(&self) -> usize {
        self.groups.iter().map(|group| group.context.seats.div_ceil(group.context.nodes)).max().unwrap_or_default()
    }

    fn up_within(&self) -> Duration {
        self.heartbeat * 3
    }

    async fn resize(&mut self, seats: usize) -> Result<bool, Unavailable> {
        let mut leaving = Vec::new();
        while self.seats() > seats {
            leaving.extend(self.groups.pop());
        }
        join_all(leaving.iter_mut().map(Group::stop)).await;
        drop(leaving);
        while self.seats() < seats {
            // The first group creates the buckets and founds the company.
            let at_once = if self.groups.is_empty() { 1 } else { usize::MAX };
            let mut planned = Vec::new();
            let firsts = (self.seats()..seats).step_by(GROUP).take(at_once);
            for (group, first) in (self.groups.len()..).zip(firsts) {
                let (seat, node) = self.named;
                let more = GROUP.min(seats - first);
                self.named = (seat + more, node + mix::nodes(more));
                planned.push((Joining { seat, node, beats_from: self.beats_from, group }, more));
            }
            let started = join_all(planned.into_iter().map(|(joining, seats)| self.start(joining, seats))).await;
            let mut all_up = Ok(true);
            for group in started {
                match group {
                    Ok(Some(group)) => self.groups.push(group),
                    Ok(None) => all_up = all_up.and(Ok(false)),
                    Err(error) => all_up = Err(error),
                }
            }
            if !all_up? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
