//! What every duty works with, and the usual rule for taking one.
//!
//! Uses [`crewlet_state::fleet_store::duty`]. Tests: those of the duties.

use std::sync::Arc;
use std::time::Duration;

use crewlet_cluster::backup::Site;
use crewlet_state::applied::Runtime;
use crewlet_state::database::Database;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::fleet_store::duty::{self, Rule};
use crewlet_state::observe::faults::Faults;
use crewlet_state::observe::metrics::Sources;
use crewlet_state::seal::Keyring;
use crewlet_state::support::race::unless;
use engine::env::Env;
use nodeproto::posture::Decision;
use nodeproto::posture::gate::{Admission, Work};
use tokio::sync::watch;

use super::backups::Schedule;
use crate::control::{Control, Dependencies};

/// The arguments of a duty.
#[derive(Clone)]
pub struct Parts {
    pub(crate) env: Env,
    pub(crate) node: String,
    pub(crate) fleet_store: FleetStore,
    pub(crate) local: Database,
    pub(crate) keyring: Keyring,
    /// Whether the fleet has members, and this node is not one of them. Such a node may not be scraped, and may never return.
    pub(crate) is_non_member: bool,
    pub(crate) runtime: Runtime,
    pub(crate) posture: watch::Receiver<Decision>,
    pub(crate) faults: Faults,
    pub(crate) sources: Sources,
    pub(crate) backups: Option<(Site, Schedule)>,
    /// Tells the control plane that the fleet has a newer epoch than this one.
    pub(crate) outdated: Arc<dyn Fn(u64) + Send + Sync>,
    /// The node drops the sender when it stops.
    pub(crate) stop: watch::Receiver<()>,
}

impl Parts {
    /// The parts of a control plane, and what stops them. No API shows their faults and sources yet.
    pub fn of(control: &Control) -> (Parts, watch::Sender<()>) {
        let Dependencies { env, fleet_store, local, keyring, runtime } = control.deps().clone();
        let node = control.node().to_owned();
        let posture = control.watch();
        let control = control.clone();
        let outdated = Arc::new(move |epoch| {
            // A nudge for an epoch that is known here would repeat a failed apply too early.
            if control.target().is_none_or(|target| target.epoch <= epoch) {
                control.nudge();
            }
        });
        let (stops, stop) = watch::channel(());
        let parts = Parts {
            faults: Faults::new(env.clone()),
            env,
            node,
            fleet_store,
            local,
            keyring,
            is_non_member: false,
            runtime,
            posture,
            sources: Sources::default(),
            backups: None,
            outdated,
            stop,
        };
        (parts, stops)
    }

    /// Competes for a duty until the node stops.
    pub(super) async fn take(&self, rule: impl Rule) {
        Box::pin(duty::take(&self.env, &self.fleet_store, rule, self.stop.clone())).await;
    }

    /// Waits until the posture admits this work, or until it does not.
    pub(super) async fn until_admitted(&self, work: Work, admitted: bool) {
        let is_so = |decision: &Decision| (decision.posture.admission(work) == Admission::Admit) == admitted;
        // The posture's sender may end before the node has stopped.
        if self.posture.clone().wait_for(is_so).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// A duty with the usual rule: a node holds it while its posture allows, and the others ask once or twice in a TTL.
pub(super) struct Duty {
    /// Its lease, `worker:` and a name.
    pub(super) lease: &'static str,
    /// How long the others wait after the holder died.
    pub(super) ttl: Duration,
    /// Which postures allow it.
    pub(super) kind: Work,
}

impl Duty {
    /// Runs `work` whenever this node gets the lease, until the node stops. The end of `work` hands the duty over.
    pub(super) async fn take<F: Future<Output = ()>>(self, parts: &Parts, work: impl Fn() -> F) {
        parts.take(UsualRule { duty: self, parts, work }).await;
    }
}

struct UsualRule<'a, W> {
    duty: Duty,
    parts: &'a Parts,
    work: W,
}

impl<W: Fn() -> F, F: Future<Output = ()>> Rule for UsualRule<'_, W> {
    fn lease(&self) -> (&'static str, Duration) {
        (self.duty.lease, self.duty.ttl)
    }

    async fn wanted(&mut self) {
        let UsualRule { duty, parts, .. } = self;
        parts.until_admitted(duty.kind, true).await;
    }

    async fn work(&mut self) {
        let UsualRule { duty, parts, work } = self;
        unless(parts.until_admitted(duty.kind, false), Box::pin(work())).await;
    }

    async fn rest(&mut self) {
        let UsualRule { duty, parts: Parts { env, fleet_store, .. }, .. } = self;
        env.sleep(fleet_store.bursts().align(duty.ttl / 2 + env.jitter(duty.ttl / 2))).await;
    }
}
