//! Asks the members of a cluster until a starting node may create its store, and until it may open the buckets.
//!
//! Uses [`crewlet_cluster::broker::Membership`]. Reasons: "Members" in `docs/internals/cluster.md`. Tests:
//! `engine/node/tests/node/members/lost_disks.rs` and `growth.rs`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use crewlet_cluster::broker::{Joining, Membership, NodeSettings, System};
use engine::{Unknown, tasks};
use futures_util::future::join_all;
use nodeproto::cluster::can_fill_empty_member;

use super::join::FleetJoiner;
use super::{RunError, grow, report_waiting_for};
use crate::http::Api;

/// The first time limit of a roll call, how much longer each further one may take, and the pause between two.
const TIMEOUT_STEP: Duration = Duration::from_millis(250);
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// The other members, by their reply to one roll call.
#[derive(Default)]
struct Attendance {
    /// Those whose records from their time alone the cluster still lacks.
    bringing: BTreeSet<String>,
    /// Those that wait to create their store.
    empty: BTreeSet<String>,
    with_store: BTreeSet<String>,
    silent: BTreeSet<String>,
}

/// What a node does after a roll call.
enum NextStep {
    Start,
    WaitBecause(String),
}

/// The questions of one starting node.
pub(super) struct RollCall<'a> {
    joiner: &'a FleetJoiner<'a>,
    members: &'a [String],
    /// The node's own records from its time alone.
    export: Option<&'a Path>,
    api: &'a Api,
}

impl<'a> RollCall<'a> {
    pub(super) fn new(
        joiner: &'a FleetJoiner<'a>,
        members: &'a [String],
        export: Option<&'a Path>,
        api: &'a Api,
    ) -> RollCall<'a> {
        RollCall { joiner, members, export, api }
    }

    /// Keeps a member with an empty store out of all elections, until the cluster is new or can fill that store.
    pub(super) async fn before_first_store(&self, settings: &NodeSettings, joining: &Joining) -> Result<(), RunError> {
        let stored = settings.clone();
        if self.members.len() == 1 || tasks::blocking(move || stored.last_written()).await?.is_some() {
            return Ok(());
        }
        tracing::info!("broker_store_empty");
        let mut storeless = joining.clone();
        storeless.without_store = true;
        storeless.has_empty_store = true;
        storeless.client_port = None;
        let server = self.joiner.start(settings.clone(), storeless, self.api).await?;
        let system = server.system();
        let judge = async |attendance: &Attendance, _| match self.judge_empty_store(&system, attendance).await {
            Ok(next) => next,
            Err(unknown) => NextStep::WaitBecause(unknown.to_string()),
        };
        self.repeat(&server.membership(), judge).await?;
        Ok(self.joiner.monitor.stop_broker(server).await?)
    }

    async fn judge_empty_store(&self, system: &System, attendance: &Attendance) -> Result<NextStep, Unknown> {
        let Attendance { with_store, silent, bringing, .. } = attendance;
        let mut earlier = Vec::new();
        let mut with_buckets = BTreeSet::new();
        for member in with_store {
            let views = system.views_of(&[member.clone()].into()).await?;
            if views.iter().any(|view| view.streams().next().is_some()) {
                with_buckets.insert(member.clone());
            }
            earlier.extend(views);
        }
        if !with_buckets.is_empty() {
            // A replica that follows its leader reaches the earlier views in this time.
            self.joiner.env.sleep(TIMEOUT_STEP).await;
            let present = system.views_of(with_store).await?;
            if can_fill_empty_member(self.members.len(), &earlier, &present) {
                return Ok(NextStep::Start);
            }
            let advice = if with_buckets.is_subset(bringing) {
                "That node has not finished its import. If the other members are empty, stop it, delete server/data in \
                 its stream.store_dir, and start it. It then repeats the import"
            } else {
                "Start the other members. If they have lost their data, use `crewlet recover`, or restore a backup"
            };
            return Ok(NextStep::WaitBecause(format!(
                "this member's store is empty, and it waits for a majority with a leader and all records. It finds \
                 buckets on {}. {advice}",
                list(&with_buckets)
            )));
        }
        Ok(if !silent.is_empty() {
            let silent = list(silent);
            NextStep::WaitBecause(format!(
                "this member's store is empty, and a new cluster needs all its members; no answer from {silent}"
            ))
        } else if earlier.iter().filter(|view| !view.disabled).count() < with_store.len() {
            NextStep::WaitBecause(format!("one of {} has not opened its store yet", list(with_store)))
        } else {
            NextStep::Start
        })
    }

    /// Waits until the node may open the buckets: no other member brings records, and the cluster is complete or in use.
    pub(super) async fn before_buckets(&self, brokers: &Membership) -> Result<(), RunError> {
        let judge = async |attendance: &Attendance, within| {
            let Attendance { bringing, empty, silent, .. } = attendance;
            if !bringing.is_empty() {
                return NextStep::WaitBecause(format!("{} brings the records that it kept alone", list(bringing)));
            }
            let missing = silent | empty;
            if missing.is_empty() {
                return NextStep::Start;
            }
            let missing = if silent.is_empty() {
                format!("no store on {}", list(empty))
            } else {
                format!("no answer from {}", list(silent))
            };
            match brokers.was_written("crewlet_leases", within).await {
                Ok(true) => NextStep::Start,
                Ok(false) => NextStep::WaitBecause(format!("a new cluster needs all its members; {missing}")),
                Err(_) => NextStep::WaitBecause(missing),
            }
        };
        self.repeat(brokers, judge).await
    }

    /// Repeats the roll call until `judge` lets the node start, or its boot deadline ends. `judge` also gets the time limit
    /// for its own requests.
    async fn repeat(
        &self,
        brokers: &Membership,
        judge: impl AsyncFn(&Attendance, Duration) -> NextStep,
    ) -> Result<(), RunError> {
        let FleetJoiner { env, deadline, .. } = self.joiner;
        let began = env.now();
        let mut within = TIMEOUT_STEP;
        let mut logged = String::new();
        loop {
            let asked = env.now();
            let attendance = self.ask(brokers, within).await;
            let is_import_due = !attendance.bringing.is_empty();
            if let Some(export) = self.export.filter(|_| is_import_due) {
                return Err(grow::second_export(export, &list(&attendance.bringing)));
            }
            let NextStep::WaitBecause(reason) = Box::pin(judge(&attendance, within)).await else { return Ok(()) };
            let waited = env.now().since(began);
            if deadline.is_over() {
                return Err(RunError::Away { waited, last: reason });
            }
            report_waiting_for(self.api, &format!("the fleet's broker: {reason}"));
            // Routes take a moment after every start.
            if within == TIMEOUT_MAX && reason != logged {
                tracing::warn!(error = reason, waited_s = waited.as_secs(), "waiting_for_the_broker");
                logged = reason;
            }
            within = (within + TIMEOUT_STEP).min(TIMEOUT_MAX);
            env.sleep(TIMEOUT_STEP).await;
            // The import needs this node's broker.
            if is_import_due {
                deadline.exclude_since(asked);
            }
        }
    }

    async fn ask(&self, brokers: &Membership, within: Duration) -> Attendance {
        let others = Vec::from_iter(self.members.iter().filter(|member| *member != self.joiner.node));
        let replies = join_all(others.iter().map(|member| brokers.tags(member, within))).await;
        let mut attendance = Attendance::default();
        for (member, reply) in others.into_iter().zip(replies) {
            let Ok(tags) = reply else {
                attendance.silent.insert(member.clone());
                continue;
            };
            if tags.brings_data {
                attendance.bringing.insert(member.clone());
            }
            let group = if tags.has_empty_store { &mut attendance.empty } else { &mut attendance.with_store };
            group.insert(member.clone());
        }
        attendance
    }
}

fn list(members: &BTreeSet<String>) -> String {
    Vec::from_iter(members.iter().map(String::as_str)).join(", ")
}
