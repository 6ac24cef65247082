//! The control plane: activates revisions of the company, and keeps this node on the active one.
//!
//! [`Reconciler`] is the service, and [`Control`] its handle. An activation passes through these modules:
//!
//! | module | runs on | its step |
//! | --- | --- | --- |
//! | `accept` | the node that got the request | checks the document's rules and size |
//! | `rehearse` | every live node | builds the company, and drops it |
//! | `activate` | the node that got the request | stores the revision, and moves the fleet's pointer |
//! | `reconcile` | every node | polls the pointer, and finds the new epoch |
//! | `fetch`, `apply`, [`stage`](crewlet_state::stage) | every node | builds the company, and switches to it |
//! | `observe` | every node | decides the node's posture, and reports the result of the apply |
//! | `rollout` | the node that the operator asks | combines the reports into one verdict |
//! | `trial` | every node | undoes the revision if it needs a confirmation, and gets none |
//!
//! Uses [`crewlet_state::fleet_store`], [`crewlet_state::database`] and [`nodeproto::posture`]. Tests: `control/tests`.

pub(crate) mod accept;
mod activate;
mod apply;
mod boot;
mod confirm;
pub mod document;
mod events;
mod explain;
mod fate;
mod fetch;
mod history;
pub(crate) mod lost_key;
mod observe;
mod offline;
mod reconcile;
mod references;
mod rehearse;
mod rekey;
mod reload;
mod rollout;
mod secrets;
mod status;
mod stopping;
#[cfg(test)]
mod tests;
mod tools;
mod trial;
pub(crate) mod verbs;

use std::sync::Arc;
use std::time::Duration;

use coordproto::record::status::StatusRecord;
use crewlet_state::applied::Runtime;
use crewlet_state::applied::values::Environment;
use crewlet_state::database::Database;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::changes::Changes;
use crewlet_state::seal::Keyring;
use crewlet_state::stage::Part;
use engine::env::{Env, Instant};
use engine::slots::config::ActiveRevision;
use nodeproto::posture::track::{Event, Tracker};
use nodeproto::posture::{Decision, Pointer, Posture, Rule, Timing, decide};
use nodeproto::record::change::Kind;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub use self::activate::{ActivateError, Activated, Author, AuthorKind, Change, Expect};
pub(crate) use self::apply::start_schedules;
pub use self::boot::{BootError, Seed};
pub(crate) use self::events::EVENT_TYPES;
pub(crate) use self::fate::with_fates;
pub use self::history::RedactedRevision;
pub use self::offline::Offline;
pub(crate) use self::reconcile::ACTIVATED;
pub(crate) use self::references::{activation_warnings, watch as watch_references};
pub use self::rehearse::{Outcome, Rehearsal};
pub(crate) use self::rollout::active as active_rollout;
pub(crate) use self::secrets::SECRETS_COUNT;
pub use self::secrets::{SecretError, SecretRow};

/// The settings of a node's control plane.
pub struct Options {
    /// The node's id.
    pub node: String,
    /// The reconcile interval, and the bounds that follow from it.
    pub timing: Timing,
    /// How long one stage of an apply may take.
    pub stage_within: Duration,
    /// How long the first read of the pointer may take at a start.
    pub boot_within: Duration,
    /// Whether an activation wakes this node. Without it, the node polls only.
    pub nudges: bool,
    /// The variables of this process.
    pub environment: Environment,
    /// A company file that was given at the start.
    pub seed: Option<Seed>,
    /// Whether this node starts the company's MCP servers. A rehearsal then looks for their programs.
    pub starts_servers: bool,
    /// The parts that follow the company.
    pub parts: Vec<Box<dyn Part>>,
}

impl Options {
    /// The defaults for a node.
    pub fn new(node: impl Into<String>) -> Options {
        Options {
            node: node.into(),
            timing: Timing::default(),
            stage_within: Duration::from_secs(60),
            boot_within: Duration::from_secs(30 * 60),
            nudges: true,
            environment: Arc::new(crewlet_state::applied::values::of_process),
            seed: None,
            starts_servers: false,
            parts: Vec::new(),
        }
    }
}

/// What the control plane works with.
#[derive(Clone)]
pub struct Dependencies {
    /// The clock and the randomness.
    pub env: Env,
    /// The fleet's coordination store.
    pub fleet_store: FleetStore,
    /// The node's own database.
    pub local: Database,
    /// The node's keys.
    pub keyring: Keyring,
    /// Where the applied company is published.
    pub runtime: Runtime,
}

/// The handle to the control plane. Clones share it.
#[derive(Clone)]
pub struct Control(Arc<SharedControl>);

/// The service that keeps the node on the fleet's revision.
pub struct Reconciler(Arc<SharedControl>);

/// What the handle and the service share. Each module of the control plane adds the methods of its own step.
struct SharedControl {
    deps: Dependencies,
    options: Options,
    /// The zero of all times that the posture uses.
    started: Instant,
    state: Mutex<ApplyState>,
    decision: watch::Sender<Decision>,
    /// The newest pointer that this node has read.
    target: watch::Sender<Option<ActiveRevision>>,
    /// Whether the first poll is over.
    polled: watch::Sender<bool>,
    /// Whether every part was asked to take over the current company.
    parts_asked: watch::Sender<bool>,
    /// Wakes the loop in `reconcile`.
    poll_now: Notify,
    /// Wakes the loop in `observe`.
    decide_now: Notify,
    /// Wakes the loop in `references`.
    check_references: Notify,
    /// The operator who asked this node to stop.
    drain_requested_by: watch::Sender<Option<String>>,
    changes: Changes,
    /// Held during a write of the node's status, so that an older status never overwrites a newer one.
    status_write: tokio::sync::Mutex<()>,
    /// Where an undo of the last activation that a caller asked about returns to.
    undo_target: Mutex<Option<trial::KnownUndoTarget>>,
}

/// How far this node has come with the current epoch.
struct ApplyState {
    /// Collects the inputs of the posture.
    tracker: Tracker,
    epoch_at_start: Option<u64>,
    /// The result of the last attempt, which this node reports to its peers.
    report: Option<StatusRecord>,
    /// The faults of the last failed attempt. A rehearsal refuses only faults that are not among them.
    faults: Vec<String>,
    /// The indexes in [`Options::parts`] of the parts that have not taken over the current company yet.
    pending_parts: Vec<usize>,
}

/// The control plane of a node. Run the service; everything else goes through the handle.
pub fn new(deps: Dependencies, mut options: Options) -> (Reconciler, Control) {
    options.parts.sort_by_key(|part| part.stage());
    let mut tracker = Tracker::new(&*options.node, options.timing);
    let started = deps.env.now();
    let decision = tracker.decide(Duration::ZERO);
    let state =
        ApplyState { tracker, epoch_at_start: None, report: None, faults: Vec::new(), pending_parts: Vec::new() };
    let changes = Changes::new(deps.env.clone(), deps.fleet_store.clone());
    let shared = Arc::new(SharedControl {
        deps,
        options,
        started,
        state: Mutex::new(state),
        decision: watch::Sender::new(decision),
        target: watch::Sender::new(None),
        polled: watch::Sender::new(false),
        parts_asked: watch::Sender::new(false),
        poll_now: Notify::new(),
        decide_now: Notify::new(),
        check_references: Notify::new(),
        drain_requested_by: watch::Sender::new(None),
        changes,
        status_write: tokio::sync::Mutex::default(),
        undo_target: Mutex::default(),
    });
    (Reconciler(shared.clone()), Control(shared))
}

impl Control {
    /// This node's id.
    pub fn node(&self) -> &str {
        &self.0.options.node
    }

    /// The posture, and why.
    pub fn decision(&self) -> Decision {
        self.0.decision.borrow().clone()
    }

    /// The posture as it changes.
    pub fn watch(&self) -> watch::Receiver<Decision> {
        self.0.decision.subscribe()
    }

    /// The newest activation that this node knows.
    pub fn target(&self) -> Option<ActiveRevision> {
        self.0.target.borrow().clone()
    }

    /// Polls now instead of at the next interval.
    pub fn nudge(&self) {
        self.0.poll_now.notify_one();
    }

    /// Waits until the node has polled once. Seats are claimed after that.
    pub async fn polled(&self) {
        // The sender lives as long as this handle.
        let mut polled = self.0.polled.subscribe();
        let _always = polled.wait_for(|polled| *polled).await;
    }

    /// Call it after an orderly stop of the [`Reconciler`].
    /// Otherwise the next process would count an interrupted apply as a crash.
    pub async fn stopped(&self) {
        let running = self.0.state.lock().tracker.inputs().running;
        let Some(attempt) = running else { return };
        if let Err(error) = self.0.deps.local.end_attempt(attempt.epoch, false).await {
            tracing::warn!(%error, epoch = attempt.epoch, "apply_attempt_not_recorded");
        }
    }

    /// What changed in the fleet.
    pub fn changes(&self) -> &Changes {
        &self.0.changes
    }

    /// What the parts of this node work with.
    pub fn deps(&self) -> &Dependencies {
        &self.0.deps
    }
}

impl SharedControl {
    /// The time since the start, as the posture counts it.
    fn uptime(&self) -> Duration {
        self.deps.env.now().since(self.started)
    }

    /// Adds an event to the inputs of the posture.
    fn track(&self, event: Event) {
        let now = self.uptime();
        self.state.lock().tracker.note(event, now);
    }

    /// Records the result of a read of the pointer. Returns whether it is newer than all earlier ones.
    fn note_pointer(&self, target: Option<&ActiveRevision>) -> bool {
        let Some(target) = target else {
            self.track(Event::Pointer(None));
            return false;
        };
        let now = self.uptime();
        let mut state = self.state.lock();
        let mut event = Event::Pointer(Some(target.epoch));
        let is_newer = self.target.send_if_modified(|known| {
            if let Some(known) = known {
                let has_higher_epoch = known.epoch < target.epoch;
                let has_later_time = known.activated_at < target.activated_at;
                if !has_higher_epoch && !has_later_time {
                    event = Event::Pointer(Some(known.epoch));
                    return false;
                }
                // A later activation without a higher epoch means that the store was restored to an older state.
                if !has_higher_epoch {
                    event = Event::Restored(target.epoch);
                }
            }
            *known = Some(target.clone());
            true
        });
        state.tracker.note(event, now);
        is_newer
    }

    /// Decides the posture, publishes it to its watchers, and logs a change.
    fn decide_posture(&self) -> Decision {
        let now = self.uptime();
        let next = self.state.lock().tracker.decide(now);
        let before = self.decision.send_replace(next.clone());
        if (before.posture, before.rule) != (next.posture, next.rule) {
            let node = &*self.options.node;
            let posture = next.posture;
            let epoch = next.evidence.epoch;
            let why = next.explain(node);
            let is_usual = |posture| matches!(posture, Posture::Serve | Posture::Wait);
            if !(is_usual(before.posture) && is_usual(posture)) {
                self.changes.note(Kind::PostureChanged, [posture.name()], &*why);
            }
            if next.rule == Rule::Unreadable {
                tracing::warn!(node, %posture, why, "posture_unknown");
            } else if matches!(next.posture, Posture::Serve | Posture::Wait) {
                tracing::info!(node, %posture, epoch, why, "posture_changed");
            } else {
                tracing::error!(node, %posture, epoch, why, "posture_changed");
            }
        }
        next
    }

    /// The posture that the known inputs give now. It publishes nothing.
    fn preview_posture(&self) -> Decision {
        decide(self.state.lock().tracker.inputs(), self.uptime())
    }

    /// Whether the node is behind the newest epoch that it knows.
    fn is_behind(&self) -> bool {
        let state = self.state.lock();
        let inputs = state.tracker.inputs();
        matches!(inputs.pointer, Pointer::Epoch(epoch) if inputs.applied < Some(epoch))
    }
}
