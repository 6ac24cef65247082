//! The phases of a run, in their order. After the bring-up, a wait that times out fails a check, and the run goes on.
//!
//! Uses [`super::nodes`] and [`super::sender`]. Tests: `loadgen/tests/scenarios/overload.rs`.

use std::io;
use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use engine::broker::ClusterMember;
use nodeproto::presence::Presence;
use parking_lot::Mutex;

use super::figures::{OVERLOAD, RECOVERED};
use super::nodes::{Goal, Nodes, until};
use super::sender::Sender;
use super::verdict::{Leases, Seen};
use super::{OverloadArgs, nice};
use crate::harness::members::Members;
use crate::harness::run::Run;
use crate::harness::target::Unavailable;
use crate::measure::histogram::nanos;
use crate::nodes::account::Interruption;
use crate::results::report::Fault;
use crate::support::rate::Rate;

/// The overload, as a multiple of the sustainable rate.
const TIMES: u32 = 5;

/// The longest measurement of the sustainable rate.
const PROBE_MAX: Duration = Duration::from_secs(15);

pub(super) struct Script<'a> {
    pub(super) run: &'a Run,
    pub(super) args: &'a OverloadArgs,
    pub(super) seen: &'a Mutex<Seen>,
    /// The generator's own connection.
    pub(super) fleet: &'a FleetStore,
    pub(super) sender: &'a Sender<'a>,
    pub(super) members: Members,
    pub(super) brokers: &'a [ClusterMember],
}

impl Script<'_> {
    pub(super) async fn play(&self, nodes: &mut Nodes<'_>) -> Result<(), Unavailable> {
        let Script { run, args, seen, sender, .. } = *self;
        if !self.bring_up(nodes).await? {
            return Ok(());
        }
        run.recorder.measure_from(run.env.now());
        run.enter("kill");
        sender.during(args.rate, Box::pin(self.kill_and_restart(nodes))).await?;

        run.enter("settle");
        self.brokers.iter().filter_map(ClusterMember::pid).chain(nodes.pids()).for_each(nice::lower);
        self.backlog(Duration::ZERO).await;
        // The last requests of the restart would raise the rate that the recovery is compared with.
        let before = self.request_rate(args.lease_ttl / 3, "steady").await;
        seen.lock().figures.requests_per_second_before = before;

        let sustainable = match args.sustainable {
            Some(rate) => rate,
            None => self.probe().await,
        };
        let at_start = self.leases().await;
        self.overload(sustainable).await;

        run.enter("recover");
        let after = self.request_rate(args.lease_ttl * 2, RECOVERED).await;
        seen.lock().figures.requests_per_second_after = after;

        run.enter("check");
        let is_worked = self.backlog(Duration::ZERO).await;
        let at_end = self.leases().await;
        let letters = run.final_read(args.patience(), async || self.fleet.inbox().dead_letters().await).await;
        let ids = letters.iter().flatten().map(|row| &row.record.delivery.id);
        let mut seen = seen.lock();
        seen.dead = ids.filter_map(|id| id.strip_prefix("delivery-")?.parse().ok()).collect();
        seen.leases = at_start.zip(at_end);
        seen.is_worked = is_worked;
        seen.is_whole = true;
        Ok(())
    }

    /// Returns whether all seats came up.
    async fn bring_up(&self, nodes: &mut Nodes<'_>) -> Result<bool, Unavailable> {
        // The first node creates the fleet's keys and its first revision.
        for batch in std::iter::once(0..1).chain(self.args.batches()) {
            nodes.start(batch)?;
            if !nodes.reach(Goal::Present).await || !self.seen.lock().wrong_ends.is_empty() {
                return Ok(false);
            }
        }
        self.run.enter("bring_up");
        let activate = async || Ok(self.sender.activate().await.err().map(|error| error.to_string()));
        Ok(until((self.run, self.seen), self.args.patience(), activate).await && nodes.reach(Goal::Held).await)
    }

    async fn kill_and_restart(&self, nodes: &mut Nodes<'_>) -> io::Result<()> {
        let Script { run, args, seen, sender, .. } = *self;
        let from = run.env.now();
        let killed = nodes.kill(0..args.kill()).await;
        let t_ns = nanos(from.since(run.recorder.origin()));
        let server = format!("a group of nodes ({})", killed.len());
        seen.lock().killed = Some(Fault { t_ns, kind: "kill".into(), server, detail: "killed".into() });
        nodes.reach(Goal::Held).await;
        // The provider may read a request after the end of its process.
        let cut_off = |process| Interruption { process: Some(process), seat: None, from, to: run.env.now() };
        sender.load.account.lock().interruptions.extend(killed.into_iter().map(cut_off));

        run.enter("restart");
        for batch in args.batches() {
            nodes.restart(batch).await?;
            nodes.reach(Goal::Held).await;
        }
        nodes.reach(Goal::Even).await;
        Ok(())
    }

    /// Measures the sustainable rate, and waits until its messages are worked.
    async fn probe(&self) -> Rate {
        self.run.enter("probe");
        let length = self.run.duration.min(PROBE_MAX);
        let worked = self.sender.closed_loop(length).await;
        self.seen.lock().figures.probe_worked = Some(worked);
        self.backlog(Duration::ZERO).await;
        Rate::every(length).of_each(worked)
    }

    async fn overload(&self, sustainable: Rate) {
        let run = self.run;
        let rate = sustainable.of_each(TIMES.into());
        {
            let figures = &mut self.seen.lock().figures;
            figures.scheduled = rate.within(run.duration);
            figures.sustainable_per_second = Some(1000.0 / sustainable.offset(1000).as_secs_f64());
        }
        run.enter(OVERLOAD);
        let lasts = async {
            run.env.sleep(run.duration).await;
            run.enter("backlog");
        };
        self.sender.during(rate, lasts).await;
        self.backlog(run.duration * TIMES).await;
    }

    /// Waits until the inbox is empty, which may take `work` and the usual patience. Returns whether it is.
    async fn backlog(&self, work: Duration) -> bool {
        let mut before = usize::MAX;
        let look = async || {
            let pending = self.sender.pending();
            // The index of a full inbox is large, so it is read only when the provider sees no progress.
            if pending < std::mem::replace(&mut before, pending) && pending > 0 {
                return Ok(Some(format!("{pending} messages wait")));
            }
            let seats = self.fleet.inbox().seats_waiting().await?.len();
            Ok((seats > 0).then(|| format!("{pending} messages wait, and {seats} inboxes are not empty")))
        };
        until((self.run, self.seen), work + self.args.patience(), look).await
    }

    /// Sends at the low rate, and measures the nodes' requests per second after `wait`. Two heartbeats have two bursts of each node.
    async fn request_rate(&self, wait: Duration, phase: &'static str) -> Option<f64> {
        let Script { run, args, .. } = *self;
        let read = async || {
            let asked = run.env.now();
            let count = self.members.requests(self.brokers.len()).await;
            count.map(|count| (count, asked)).ok_or("a broker did not count its requests")
        };
        let measure = async {
            run.env.sleep(wait).await;
            run.enter(phase);
            let (first, from) = run.final_read(args.patience(), &read).await?;
            run.env.sleep_until(from + args.lease_ttl * 2 / 3).await;
            let (last, to) = run.final_read(args.patience(), &read).await?;
            Some(last.checked_sub(first)? as f64 / to.since(from).as_secs_f64())
        };
        self.sender.during(args.rate, Box::pin(measure)).await
    }

    /// The leases of all nodes and seats. Records the faults that the nodes name in them.
    async fn leases(&self) -> Option<Leases> {
        let mut leases = Leases::new();
        for class in ["node", "seat"] {
            let listed =
                Box::pin(self.run.final_read(self.args.patience(), async || self.fleet.list(class).await)).await?;
            let mut seen = self.seen.lock();
            for lease in listed {
                let faults = Presence::read(lease.meta.as_ref()).faults.unwrap_or_default();
                seen.figures.fault_kinds.extend(faults.iter().map(|fault| fault.kind.name().to_owned()));
                seen.listed.see(lease.resource.name(), &lease.owner, lease.epoch);
                leases.insert(lease.resource.name().to_owned(), (lease.owner, lease.epoch));
            }
        }
        Some(leases)
    }
}
