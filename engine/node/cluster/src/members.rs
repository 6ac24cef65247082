//! Keeps the members of the brokers equal to those in the node files, and names every difference.
//!
//! Any member may take a step: a repeated one changes nothing. Uses [`nodeproto::members`], which decides. Tests:
//! `engine/node/tests/node/members.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};
use crewlet_state::fleet_store::{FleetStore, Nodes};
use crewlet_state::observe::faults::Faults;
use crewlet_state::seal::source::JOIN_ID;
use engine::env::Env;
use futures_util::future::join_all;
use nodeproto::fault::Kind;
use nodeproto::members::{LeadersMoved, Listed, Retired, Step, Survey};

use crate::broker::{Membership, System};

/// The time between two surveys while the files and the brokers agree.
const AT_REST: Duration = Duration::from_secs(30);

/// The time between two surveys while they differ, or the answer is unknown.
const WHILE_DIFFERENT: Duration = Duration::from_secs(3);

/// How long a bucket lacks a replica before a node causes an election. It also spaces the elections.
const REFILL_AFTER: Duration = Duration::from_secs(20);

/// What the names of the fleet's streams begin with.
pub(super) const OWN_STREAMS: &str = "KV_crewlet_";

/// How long an operator's request moves leaders, and how often it looks at them.
const LEAD_TIMEOUT: Duration = Duration::from_secs(15);
const LEAD_INTERVAL: Duration = Duration::from_millis(300);

/// How long a member that stops may take to hand its buckets over, and how long it then answers the requests that are under way.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(2);
const STEP_DOWN_LINGER: Duration = Duration::from_millis(200);

/// The members of this node's cluster. Clones are equal.
#[derive(Clone)]
pub struct Members {
    pub env: Env,
    pub node: String,
    /// What this node's file says.
    pub listed: Listed,
    pub brokers: Membership,
    pub system: System,
    pub fleet_store: FleetStore,
}

/// The detail of each, by its subject.
type Differences = BTreeMap<String, String>;

/// Why a member was not retired, or does not lead.
pub enum Error {
    /// The cluster needs it. Nothing was changed.
    Needed(String),
    /// It cannot lead.
    Unfit(String),
    /// The brokers gave no trustworthy answer.
    Unknown(engine::Error),
}

/// Asks the leader of a stream to step down for a member. The caller looks at the leaders again.
pub(super) async fn hand_over(brokers: &Membership, stream: &str, to: &str) {
    match brokers.hand_over(stream, to).await {
        Ok(()) => tracing::info!(stream, to, "bucket_leader_moved"),
        Err(unknown) => tracing::debug!(%unknown, "bucket_leader_not_moved"),
    }
}

impl Members {
    /// Surveys the cluster and takes the safe steps, until the future is dropped.
    pub async fn run(self, faults: Faults) {
        let mut before = BTreeMap::new();
        let mut first = None;
        let mut refill_at = None;
        loop {
            let mut wait = WHILE_DIFFERENT;
            match Box::pin(self.survey()).await {
                Ok((mut survey, mut differences)) => {
                    let first = first.get_or_insert_with(|| survey.peer_ids());
                    survey.keep_newer_than(first);
                    differences.extend(survey.differences());
                    let step = survey.next_step();
                    if differences.is_empty() && step.is_none() {
                        wait = AT_REST;
                    }
                    // A difference that the next step mends at once is no fault.
                    let lasting = differences.clone().into_iter().filter(|(subject, _)| before.contains_key(subject));
                    faults.set(Kind::MembersDiffer, lasting);
                    before = differences;
                    let now = self.env.now();
                    let is_refill = step == Some(Step::Refill);
                    refill_at =
                        is_refill.then(|| refill_at.unwrap_or_else(|| now + REFILL_AFTER)).filter(|at| now < *at);
                    if let Some(step) = step
                        && refill_at.is_none()
                        && let Err(error) = self.take(step).await
                    {
                        tracing::warn!(%error, "members_not_changed");
                    }
                }
                // The faults stay as they are. The watch of the broker names the cause.
                Err(error) => tracing::debug!(%error, "members_unknown"),
            }
            self.env.sleep(wait * 3 / 4 + self.env.jitter(wait / 4)).await;
        }
    }

    /// Removes a member that is gone, before the files of all nodes have changed.
    ///
    /// # Errors
    /// The cluster needs the member; or unknown.
    pub async fn retire(&self, member: &str, by: &str) -> Result<Retired, Error> {
        let (survey, _) = Box::pin(self.full_survey()).await.map_err(Error::Unknown)?;
        let (peer, retired) = survey.retire(member).map_err(Error::Needed)?;
        if let Some(peer) = peer {
            self.brokers.remove(&peer).await.map_err(|unknown| Error::Unknown(unknown.into()))?;
            tracing::info!(member, by, "member_retired");
        }
        Ok(retired)
    }

    /// Hands over the buckets that this member leads, before its broker stops.
    ///
    /// A broker does that at SIGTERM too, but drops the requests that are under way. Their senders would wait for a timeout.
    pub async fn step_down(&self, faults: &Faults) {
        let slow = faults.all();
        let is_slow = |member: &str| slow.iter().any(|fault| fault.kind == Kind::MemberSlow && fault.subject == member);
        let hand_all_over = async {
            let view = self.system.view().await?;
            let mut moves = Vec::new();
            for stream in view.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS)) {
                let current = stream.group.replicas.iter().filter(|replica| replica.current);
                let others = current.map(|replica| &replica.name).filter(|name| **name != self.node);
                if stream.group.leader.as_ref() == Some(&self.node)
                    && let Some(successor) = others.min_by_key(|name| (is_slow(name), *name))
                {
                    moves.push(hand_over(&self.brokers, &stream.name, successor));
                }
            }
            if !join_all(moves).await.is_empty() {
                self.env.sleep(STEP_DOWN_LINGER).await;
            }
            Ok::<_, Unknown>(())
        };
        // Without a quorum there is no successor, and the stop goes on.
        if !matches!(self.env.within(self.env.now() + STEP_DOWN_TIMEOUT, hand_all_over).await, Ok(Ok(()))) {
            tracing::debug!("bucket_leader_not_moved");
        }
    }

    /// Makes a member the leader of every bucket.
    ///
    /// # Errors
    /// The member cannot lead; or unknown, and some buckets may have moved.
    pub async fn lead(&self, member: &str, faults: &Faults) -> Result<LeadersMoved, Error> {
        if !self.listed.brokers.contains(member) {
            let members = Vec::from_iter(self.listed.brokers.iter().map(String::as_str)).join(", ");
            return Err(Error::Unfit(format!("{member:?} is not a member. The members are {members}")));
        }
        if let Some(fault) = faults.all().into_iter().find(|it| it.kind == Kind::MemberSlow && it.subject == member) {
            return Err(Error::Unfit(fault.detail));
        }
        if let Some(why) = Box::pin(self.lack_of(member)).await.map_err(|unknown| Error::Unknown(unknown.into()))? {
            return Err(Error::Unfit(why));
        }
        let by = self.env.now() + LEAD_TIMEOUT;
        let mut result = LeadersMoved::default();
        while self.env.now() < by {
            // A bucket has no leader for a moment while it moves.
            if let Ok(mut streams) = self.brokers.streams().await {
                streams.retain(|stream| stream.config.name.starts_with(OWN_STREAMS));
                result.buckets = streams.len();
                streams.retain(|stream| stream.leader() != member);
                if streams.is_empty() {
                    return Ok(result);
                } else if let Some(late) = streams.iter().find(|it| result.moved == 0 && !it.is_current_on(member)) {
                    return Err(Error::Unfit(format!("{member} is away, or lacks records of {}", late.config.name)));
                }
                result.moved = result.moved.max(streams.len());
                join_all(Vec::from_iter(streams.iter().map(|it| hand_over(&self.brokers, &it.config.name, member))))
                    .await;
            }
            self.env.sleep(LEAD_INTERVAL).await;
        }
        Err(Error::Unknown(Unknown::in_flight("lead", member, Cause::Timeout).into()))
    }

    /// What a member lacks. A hand-over to one that still fetches records would interrupt that.
    async fn lack_of(&self, member: &str) -> Result<Option<String>, Unknown> {
        let earlier = self.all_views().await?;
        self.env.sleep(LEAD_INTERVAL).await;
        let view = if member == self.node {
            Some(self.system.view().await?)
        } else {
            self.system.views_of(&[member.to_owned()].into()).await?.pop()
        };
        let Some(view) = view else { return Ok(Some(format!("the broker of {member} does not answer"))) };
        let present = self.all_views().await?;
        Ok(view.incomplete(&earlier, &present).map(|stream| format!("{member} lacks records of {}", stream.name)))
    }

    async fn all_views(&self) -> Result<Vec<nodeproto::cluster::View>, Unknown> {
        let mut views = self.system.views_of(&self.listed.brokers).await?;
        views.push(self.system.view().await?);
        Ok(views)
    }

    /// A node that is not a member only compares its own file, and so never finds a step.
    async fn survey(&self) -> Result<(Survey, Differences), engine::Error> {
        if self.listed.brokers.contains(&self.node) {
            return self.full_survey().await;
        }
        Ok((
            Survey::new(self.listed.clone(), BTreeMap::new(), &self.brokers.members().await?, Vec::new()),
            Differences::new(),
        ))
    }

    async fn full_survey(&self) -> Result<(Survey, Differences), engine::Error> {
        let meta = self.brokers.members().await?;
        let streams = self.brokers.streams().await?;
        // A node whose list cannot be read counts as absent, which stops every step.
        let nodes = self.fleet_store.nodes().await?;
        let credentials = self.uneven_credentials(&nodes);
        let mut announced: BTreeMap<_, _> =
            nodes.into_iter().filter_map(|(node, about)| Some((node, about.listed()?))).collect();
        announced.insert(self.node.clone(), self.listed.clone());
        Ok((Survey::new(self.listed.clone(), announced, &meta, streams), credentials))
    }

    /// The join credentials that this member admits, and another one does not. A revocation may have missed this one.
    fn uneven_credentials(&self, nodes: &Nodes) -> Differences {
        let ids = |member: &String| nodes.get(member)?.secret_ids.as_ref();
        let uneven = |id: &String| {
            let name = id.strip_prefix(JOIN_ID)?;
            let other = self.listed.brokers.iter().find(|other| ids(other).is_some_and(|ids| !ids.contains(id)))?;
            let detail = format!(
                "this member admits the join credential {name}, and {other} does not: give all members the same credentials_file"
            );
            Some((name.to_owned(), detail))
        };
        ids(&self.node).into_iter().flatten().filter_map(uneven).collect()
    }

    async fn take(&self, step: Step) -> Result<(), engine::Error> {
        match step {
            Step::Resize(streams) => {
                for stream in &streams {
                    self.brokers.resize(stream).await?;
                    tracing::info!(stream = stream.name, replicas = stream.replicas, "bucket_resized");
                }
            }
            Step::Remove { member, peer } => {
                self.brokers.remove(&peer).await?;
                tracing::info!(member, by = "the node files", "member_retired");
            }
            Step::Refill => {
                self.brokers.elect().await?;
                tracing::info!("bucket_refill_requested");
            }
        }
        Ok(())
    }
}
