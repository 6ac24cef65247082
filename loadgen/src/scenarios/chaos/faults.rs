//! Carries out the schedule: begins and ends each fault, and waits until the fleet is whole after each episode.
//!
//! Uses [`super::cluster`], and [`super::steps`] for what an operator does. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::time::Duration;

use engine::env::Instant;
use futures_util::future::{join, try_join_all};
use rustix::process::Signal;
use testbed::Cut;

use super::plant::Plant;
use super::schedule::{Episode, Fault, Kind, Way};
use super::timeline::Entry;
use super::trial::{Failure, Trial};
use crate::measure::histogram::nanos;
use crate::nodes::account::Interruption;

/// How long a kill or a freeze waits for a tool call to hit.
const AIM_WITHIN: Duration = Duration::from_secs(3);
/// How long a process may take after a freeze to notice that its leases have ended.
const WAKING: Duration = Duration::from_secs(10);

/// What a fault does to its members. It reads on from "n2 was".
fn detail(Fault { kind, way, .. }: &Fault) -> &'static str {
    match (kind, way) {
        (Kind::Kill, Way::Broker) => "hit by a kill of its broker",
        (Kind::Kill, _) => "killed",
        (Kind::Freeze, Way::Broker) => "hit by a freeze of its broker",
        (Kind::Freeze, Way::Node) => "frozen beside its running broker",
        (Kind::Freeze, _) => "frozen with its broker",
        (Kind::Partition, Way::Closed) => "cut off, with closed links",
        (Kind::Partition, _) => "cut off, with silent links",
        (Kind::Partial, Way::Closed) => "cut apart, with a closed link",
        (Kind::Partial, _) => "cut apart, with a silent link",
        (Kind::Quorum, Way::Node) => "killed, which ends the quorum",
        (Kind::Quorum, _) => "cut off, which ends the quorum",
        (Kind::Disk, _) => "hit by write errors",
        (Kind::Restart, Way::Node) => "killed and started",
        (Kind::Restart, _) => "stopped and started",
        (Kind::Replace, _) => "replaced",
        (Kind::Backup, _) => "backed up",
        (Kind::Restore, _) => "emptied and restored",
        (Kind::Activate, _) => "given a new company",
        (Kind::Leader, Way::Node) => "killed as the leader of ",
        (Kind::Leader, Way::Host) => "frozen as the leader of ",
        (Kind::Leader, _) => "cut off as the leader of ",
        (Kind::Clock, Way::Ahead) => "set a year ahead",
        (Kind::Clock, _) => "set a year back",
        (Kind::Damage, _) => "started on damaged files",
        (Kind::SlowDisk, _) => "the leader, with a slow disk",
        (Kind::HungDisk, _) => "the leader, with a hung disk",
        (Kind::SlowLink, _) => "the leader, with slow links",
        (Kind::Starved, _) => "the leader, on a starved host",
        (Kind::PowerCut, _) => "without power",
        (Kind::CrashLoop, _) => "joined by a client node in a crash loop",
        (Kind::Upgrade, _) => "upgraded",
    }
}

impl Trial<'_> {
    /// Runs the episodes in their order. A slow recovery delays the next one, so a seed has the same faults on every machine.
    pub(super) async fn episodes(&self, first: Instant) -> Result<(), Failure> {
        let env = &self.chaos.run.env;
        for (number, Episode { at, faults }) in (1..).zip(&self.chaos.schedule) {
            env.sleep_until(first + *at).await;
            try_join_all(faults.iter().map(|fault| self.fault(number, fault))).await?;
            let ended = env.now();
            self.whole(&format!("after episode {number}")).await?;
            let recovery = nanos(env.now().since(ended));
            tracing::info!(episode = number, took_ms = recovery / 1_000_000, "fleet_whole");
            // A request causes none of the recovery from another fault.
            let has_only_requests = faults.iter().all(|fault| fault.kind.is_request());
            let mut timeline = self.chaos.timeline.lock();
            let own = timeline.iter_mut().filter(|entry| entry.episode == number);
            own.filter(|entry| has_only_requests || !entry.kind.is_request())
                .for_each(|entry| entry.recovery_ns = Some(recovery));
        }
        Ok(())
    }

    async fn fault(&self, episode: usize, fault: &Fault) -> Result<(), Failure> {
        let run = &self.chaos.run;
        let Fault { kind, members, .. } = fault;
        run.env.sleep(fault.after).await;
        if *kind == Kind::Leader {
            Box::pin(self.make_leader(members[0], fault.buckets)).await;
        } else if kind.slows() {
            self.lead_all(members[0]).await;
        }
        if matches!(kind, Kind::Kill | Kind::Freeze | Kind::Quorum | Kind::Restart) && !fault.processes().is_empty() {
            let processes: Vec<String> = members.iter().map(|place| self.cluster.process(*place)).collect();
            self.chaos.load.aim(kind.name(), &processes, AIM_WITHIN).await?;
        }
        let start = run.env.now();
        let origin = run.recorder.origin();
        let nodes: Vec<String> = members.iter().map(|place| self.cluster.name(*place)).collect();
        let entry = Entry {
            episode,
            kind: *kind,
            nodes: nodes.clone(),
            detail: detail(fault).to_owned() + &fault.buckets.join(" and "),
            start_ns: nanos(start.since(origin)),
            end_ns: None,
            named_ns: None,
            recovery_ns: None,
        };
        self.chaos.note(kind.name(), &entry.subject(), &entry.detail);
        let place = {
            let mut timeline = self.chaos.timeline.lock();
            timeline.push(entry);
            timeline.len() - 1
        };
        let repeats = async {
            if *kind == Kind::Leader {
                self.repeat_last_messages(members[0] + 1).await;
            }
        };
        join(Box::pin(self.cause(fault)), Box::pin(repeats)).await.0?;
        let seen = self.chaos.seen.lock();
        let named = seen.sightings.iter().find(|sighting| sighting.at >= start && sighting.names(*kind, &nodes));
        let entry = &mut self.chaos.timeline.lock()[place];
        entry.named_ns = named.map(|sighting| nanos(sighting.at.since(start)));
        entry.end_ns = Some(nanos(run.env.now().since(origin)));
        tracing::info!(server = entry.subject(), detail = entry.detail, "fault_ended");
        Ok(())
    }

    /// Begins a fault, and ends it after its time.
    async fn cause(&self, fault: &Fault) -> Result<(), Failure> {
        let env = &self.chaos.run.env;
        let cluster = &self.cluster;
        let Fault { kind, way, ref members, length, .. } = *fault;
        match (kind, way) {
            (Kind::Kill, Way::Broker) => self.hit(members[0], way, Signal::KILL).await?,
            (Kind::Freeze, _) | (Kind::Leader, Way::Host) => self.freeze(members[0], way, length).await?,
            (_, Way::Silent | Way::Closed) => self.cut(fault).await,
            (Kind::Kill | Kind::Quorum | Kind::Restart | Kind::Partition | Kind::Partial | Kind::Leader, _) => {
                self.end(members, if way == Way::Drained { Signal::INT } else { Signal::KILL }).await?;
                env.sleep(length).await;
                members.iter().for_each(|place| cluster.start(*place));
            }
            (Kind::Disk, _) => {
                cluster.set_disk_fault(members[0], true)?;
                env.sleep(length).await;
                cluster.set_disk_fault(members[0], false)?;
            }
            (Kind::Clock, _) => {
                cluster.set_clock(members[0], if way == Way::Ahead { 1 } else { -1 })?;
                env.sleep(length).await;
                cluster.set_clock(members[0], 0)?;
            }
            (Kind::Damage, _) => {
                Box::pin(self.damage(members[0], fault.damage.expect("the schedule draws it"))).await?
            }
            (Kind::SlowDisk | Kind::HungDisk | Kind::SlowLink | Kind::Starved, _) => {
                Box::pin(self.slow_down(fault)).await?
            }
            (Kind::PowerCut, _) => {
                // An earlier cut may have taken longer than planned.
                let _one_cut = self.cutting.lock().await;
                self.end(members, Signal::KILL).await?;
                cluster.cut_power().await?;
                env.sleep(length).await;
                members.iter().for_each(|place| cluster.start(*place));
            }
            (Kind::CrashLoop, _) => Box::pin(self.crash_loop(length)).await?,
            (Kind::Replace, _) => self.replace(members[0]).await?,
            (Kind::Backup, _) => drop(self.back_up().await?),
            (Kind::Restore, _) => self.restore().await?,
            (Kind::Activate, _) => self.activate().await?,
            (Kind::Upgrade, _) => self.upgrade(members).await?,
        }
        Ok(())
    }

    /// Sends a signal to a member's processes, as soon as they run.
    async fn hit(&self, place: usize, way: Way, signal: Signal) -> Result<(), Failure> {
        let sent = async |_| match self.cluster.signal(place, way, signal) {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!("{} or its broker does not run", self.cluster.name(place))),
            Err(error) => Err(error.to_string()),
        };
        self.until("a signal", sent).await
    }

    async fn freeze(&self, place: usize, way: Way, length: Duration) -> Result<(), Failure> {
        let env = &self.chaos.run.env;
        let from = self.chaos.run.env.now();
        self.hit(place, way, Signal::STOP).await?;
        if way != Way::Broker {
            let process = self.cluster.process(place);
            let to = env.now() + length + WAKING;
            let span = || Interruption { process: Some(process.clone()), seat: None, from, to };
            let mut account = self.chaos.load.account.lock();
            account.frozen.push(span());
            account.interruptions.push(span());
        }
        env.sleep(length).await;
        // The node may have replaced its frozen broker.
        self.cluster.signal(place, way, Signal::CONT)?;
        Ok(())
    }

    /// Cuts the link between two members, or all links of each member.
    async fn cut(&self, Fault { kind, way, members, length, .. }: &Fault) {
        let names: Vec<String> = members.iter().map(|place| self.cluster.name(*place)).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let cut = if *way == Way::Closed { Cut::closed } else { Cut::silent };
        let cuts: Vec<Cut> = names.chunks(if *kind == Kind::Partial { 2 } else { 1 }).map(cut).collect();
        if !self.has_plant(Plant::Unnamed) {
            self.cluster.links.cut(&cuts);
        }
        self.chaos.run.env.sleep(*length).await;
        if !self.has_plant(Plant::Unhealed) {
            self.cluster.links.heal(&cuts);
        }
    }
}
