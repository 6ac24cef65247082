//! Applies a revision on this node.
//!
//! An apply can fail at any stage. If each stage changed the node, a failure would leave half of a company. So the node
//! first builds the whole new company beside the old one, and then switches in one step. Each stage has a timeout, so
//! that a stage that hangs cannot block the next activation.
//!
//! Uses `stage` and `fetch`. Tests: `control/tests/apply.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::record::status::{ApplyStatus, StatusRecord};
use crewlet_state::applied::Applied;
use crewlet_state::applied::values::Values;
use crewlet_state::database::{Active, DatabaseError};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::metrics::node::{APPLIES, CONVERGE_SECONDS};
use crewlet_state::stage::Stage;
use crewlet_state::support::race::unless;
use engine::slots::config::ActiveRevision;
use jiff::Timestamp;
use nodeproto::company::Company;
use nodeproto::posture::ATTEMPTS_MAX;
use nodeproto::posture::track::Event;
use nodeproto::record::kept::{EarlierActivation, Keep, KeptRecord};
use nodeproto::record::schedules::ScheduleStarts;
use zeroize::Zeroizing;

use super::SharedControl;
use super::document::Content;

/// The error of an attempt that an earlier process began and never ended.
const CRASHED: &str = "the process ended during the apply";

/// How long an apply waits for the stages after [`Stage::Epoch`] before it records its event. This delays the next poll too.
const LATE_STAGES_TIMEOUT: Duration = Duration::from_secs(1);

/// A revision to build.
pub(super) struct Candidate {
    pub(super) was: EarlierActivation,
    pub(super) content: Content,
}

/// Why a revision was not applied.
#[derive(Debug)]
pub(super) enum ApplyError {
    /// The store gave no answer. That says nothing about the revision, so it is no failed attempt.
    Undecided(Unknown),
    /// This node cannot apply it. Nothing has changed.
    Refused(Refusal),
}

/// Why a node cannot apply a revision, and which stages it finished.
#[derive(Debug, Default)]
pub(super) struct Refusal {
    /// One sentence with all faults.
    pub(super) error: String,
    /// Each fault alone.
    pub(super) faults: Vec<String>,
    /// The stages that were done.
    pub(super) stages: Vec<Stage>,
}

impl ApplyError {
    /// A failure before the first stage.
    pub(super) fn early(what: &str, faults: Vec<String>) -> ApplyError {
        ApplyError::Refused(Refusal { error: format!("{what}: {}", faults.join("; ")), faults, stages: Vec::new() })
    }
}

/// A successful apply.
struct AppliedRevision {
    /// The finished stages, up to [`Stage::Epoch`].
    stages: Vec<Stage>,
    /// The revision in the form in which the store keeps the last one that a node applied.
    copy: KeptRecord,
}

impl SharedControl {
    /// Makes one attempt at the current epoch, and reports its result.
    ///
    /// The database records the attempt's beginning and end,
    /// so that the next process can count an apply that killed this one.
    pub(super) async fn attempt_apply(&self, target: &ActiveRevision) {
        let epoch = target.epoch;
        let local = &self.deps.local;
        // If the database fails, the node applies the revision anyway. It then cannot count a crash during this attempt.
        let crashed = local.begin_attempt(epoch).await.unwrap_or_else(|error| {
            tracing::warn!(%error, epoch, "apply_attempt_not_recorded");
            0
        });
        let has_attempt_left = self.count_crashes(epoch, crashed);
        let result = if has_attempt_left {
            self.track(Event::Began(epoch));
            self.decide_posture();
            Box::pin(self.apply(target)).await
        } else {
            Err(ApplyError::early("apply", vec![format!("{CRASHED}, {crashed} times")]))
        };
        if let Err(error) = local.end_attempt(epoch, result.is_ok()).await {
            tracing::warn!(%error, epoch, "apply_attempt_not_recorded");
        }

        let tracked_epoch = self.epoch_since_restore(epoch, target.activated_at);
        match result {
            Ok(applied) => self.after_success(target, applied).await,
            Err(ApplyError::Undecided(unknown)) => {
                self.track(Event::Undecided(tracked_epoch));
                tracing::warn!(epoch, revision = target.revision, %unknown, "config_apply_undecided");
                self.publish_result(epoch).await;
            }
            Err(ApplyError::Refused(refusal)) => {
                // Without an attempt, `count_crashes` has tracked all failures already.
                if has_attempt_left {
                    self.track(Event::Failed { epoch: tracked_epoch, error: refusal.error.clone() });
                }
                self.after_refusal(target, refusal).await;
            }
        }
    }

    async fn after_success(&self, target: &ActiveRevision, AppliedRevision { mut stages, copy }: AppliedRevision) {
        let epoch = target.epoch;
        self.state.lock().faults.clear();
        // For the activation that a node finds at its start,
        // this time would only measure how long the node was stopped.
        if self.state.lock().epoch_at_start != Some(epoch) {
            let took = target.activated_at.duration_until(self.deps.env.wall());
            CONVERGE_SECONDS.observe(took.as_secs_f64().max(0.0));
        }
        tracing::info!(epoch, revision = target.revision, "config_applied");
        APPLIES.add(&["ok"], 1);

        let report = self.set_report(target, ApplyStatus::Ok, String::new());
        self.publish_result(epoch).await;
        stages.extend(self.finished_late_stages().await);
        self.record_apply(&report, &stages).await;

        self.align_local_revision(target).await;
        // A node that joins while the pointer names a bad revision serves this copy.
        if let Err(error) = self.deps.fleet_store.revisions().keep(Keep::Proven, &copy).await {
            tracing::warn!(%error, "proven_revision_not_kept");
        }
        // Every node records the schedules, because the node that sends their messages may never apply this revision.
        if let Some(applied) = self.deps.runtime.current()
            && let Err(error) = start_schedules(&self.deps.fleet_store, &applied).await
        {
            tracing::warn!(%error, "schedule_starts_unknown");
        }
    }

    async fn after_refusal(&self, target: &ActiveRevision, Refusal { error, faults, stages }: Refusal) {
        let epoch = target.epoch;
        self.state.lock().faults = faults;
        self.check_references.notify_one();
        tracing::error!(epoch, revision = target.revision, error, "config_apply_failed");
        APPLIES.add(&["error"], 1);

        let report = self.set_report(target, ApplyStatus::Error, error);
        self.publish_result(epoch).await;
        self.record_apply(&report, &stages).await;

        if self.deps.runtime.current().is_none() {
            Box::pin(self.serve_last_good(target)).await;
        }
    }

    /// Sets what this node reports to its peers from now on.
    fn set_report(&self, target: &ActiveRevision, status: ApplyStatus, error: String) -> StatusRecord {
        let report = StatusRecord { epoch: target.epoch, revision: target.revision.clone(), status, error };
        self.state.lock().report = Some(report.clone());
        report
    }

    /// Tracks each apply that killed an earlier process as a failed attempt. Returns whether an attempt is left.
    fn count_crashes(&self, epoch: u64, crashed: u32) -> bool {
        let now = self.uptime();
        let crashed = usize::try_from(crashed).unwrap_or(usize::MAX);
        let mut state = self.state.lock();
        for _ in state.tracker.inputs().failures.len()..crashed.min(ATTEMPTS_MAX) {
            state.tracker.note(Event::Failed { epoch, error: CRASHED.to_owned() }, now);
        }
        state.tracker.inputs().failures.len() < ATTEMPTS_MAX
    }

    /// Decides the posture after an attempt, and writes the node's status for its peers.
    async fn publish_result(&self, epoch: u64) {
        if !self.preview_posture().evidence.failures.is_empty() {
            // After a failure, the posture depends on whether a peer has applied the epoch.
            self.read_posture_inputs().await;
        }
        self.decide_posture();
        self.write_status().await;
        // Another activation may have come during this attempt.
        if self.target.borrow().as_ref().is_some_and(|newest| newest.epoch != epoch) {
            self.poll_now.notify_one();
        }
    }

    /// Fetches the revision, builds its company, and switches to it.
    async fn apply(&self, target: &ActiveRevision) -> Result<AppliedRevision, ApplyError> {
        let was = EarlierActivation {
            revision: target.revision.clone(),
            epoch: target.epoch,
            activated_at: target.activated_at,
            origin: target.origin.clone(),
        };
        let (body, content) = self.fetch(target).await?;
        let mut stages = Vec::new();
        let next = self.build(&Candidate { was: was.clone(), content }, &mut stages).await?;
        self.switch_company(next);
        stages.push(Stage::Epoch);
        Ok(AppliedRevision { stages, copy: KeptRecord { was, body } })
    }

    /// Builds a company, and adds each finished stage to `stages`. Changes nothing on this node.
    pub(super) async fn build(
        &self,
        candidate: &Candidate,
        stages: &mut Vec<Stage>,
    ) -> Result<Arc<Applied>, ApplyError> {
        let Candidate { was, content } = candidate;
        let revision = &was.revision;
        let document = content.document();
        let document = document
            .map_err(|error| ApplyError::early(&format!("parse revision {revision}"), vec![error.to_string()]))?;
        // `adopt` ignores unknown keys, because a newer build may have written the document.
        let company = Company::adopt(&document).map_err(|problems| {
            let faults = problems.all().iter().map(ToString::to_string).collect();
            ApplyError::early(&format!("revision {revision} is not a runnable company"), faults)
        })?;
        drop(document);
        self.build_company(was, company, stages).await
    }

    /// As [`SharedControl::build`], for a document that was read already.
    pub(super) async fn build_company(
        &self,
        was: &EarlierActivation,
        company: Company,
        stages: &mut Vec<Stage>,
    ) -> Result<Arc<Applied>, ApplyError> {
        let values = self
            .within_stage_timeout(Stage::Secrets, stages, self.read_values())
            .await?
            .map_err(ApplyError::Undecided)?;
        stages.push(Stage::Secrets);
        values.warn_of_stray_bytes(&company);
        let missing = values.missing(&company);
        if !missing.is_empty() {
            return Err(refused(Stage::Company, missing, stages));
        }
        stages.push(Stage::Company);
        let next = Arc::new(Applied {
            epoch: was.epoch,
            revision: was.revision.clone(),
            activated_at: was.activated_at,
            company,
            values,
        });
        for part in self.options.parts.iter().filter(|part| part.stage() < Stage::Epoch) {
            let built = self.within_stage_timeout(part.stage(), stages, part.apply(&next)).await?;
            built.map_err(|faults| refused(part.stage(), faults, stages))?;
            push_once(stages, part.stage());
        }
        Ok(next)
    }

    /// Replaces the company. From here on, nothing fails the apply.
    fn switch_company(&self, next: Arc<Applied>) {
        let epoch = self.epoch_since_restore(next.epoch, next.activated_at);
        {
            let mut state = self.state.lock();
            let parts = self.options.parts.iter().enumerate();
            state.pending_parts =
                parts.filter(|(_, part)| part.stage() > Stage::Epoch).map(|(index, _)| index).collect();
            self.parts_asked.send_replace(false);
            self.deps.runtime.publish(next);
        }
        self.track(Event::Applied(epoch));
        self.decide_posture();
    }

    /// Waits briefly for the parts after [`Stage::Epoch`].
    /// Returns the stages whose parts have all taken over the company.
    async fn finished_late_stages(&self) -> BTreeSet<Stage> {
        let env = &self.deps.env;
        let parts = &self.options.parts;
        let mut asked = self.parts_asked.subscribe();
        // A part that is slower stays out of the list.
        let _in_time =
            env.within(env.now() + LATE_STAGES_TIMEOUT, async { drop(asked.wait_for(|asked| *asked).await) }).await;
        let pending: Vec<Stage> = self.state.lock().pending_parts.iter().map(|index| parts[*index].stage()).collect();
        parts
            .iter()
            .map(|part| part.stage())
            .filter(|stage| *stage > Stage::Epoch && !pending.contains(stage))
            .collect()
    }

    /// Returns `epoch`, or 0 if the store was restored to an older state since that activation.
    ///
    /// A restored store repeats epochs.
    /// An epoch from before the restore would otherwise look newer than the current one.
    fn epoch_since_restore(&self, epoch: u64, activated_at: Timestamp) -> u64 {
        let restored = |newest: &ActiveRevision| newest.epoch <= epoch && newest.activated_at > activated_at;
        if self.target.borrow().as_ref().is_some_and(restored) { 0 } else { epoch }
    }

    /// Runs the stages after [`Stage::Epoch`] for each company, and retries those that failed.
    ///
    /// It is a loop of its own, so that a slow part never delays the posture, and the next apply by one second at most.
    pub(super) async fn parts_loop(&self) {
        let mut companies = self.deps.runtime.watch();
        loop {
            self.ask_pending_parts().await;
            unless(companies.changed(), self.deps.env.sleep(self.next_poll_interval())).await;
        }
    }

    /// Asks the parts that have not taken over the current company.
    async fn ask_pending_parts(&self) {
        let pending;
        let current;
        {
            // Under the lock, both belong to the same company.
            let state = self.state.lock();
            pending = state.pending_parts.clone();
            current = self.deps.runtime.current();
        }
        let Some(current) = current else { return };
        for index in pending {
            let part = &self.options.parts[index];
            let asked = self.within_stage_timeout(part.stage(), &[], part.apply(&current)).await;
            let mut state = self.state.lock();
            // The next round asks every part about the newer company.
            if !self.deps.runtime.current().is_some_and(|newest| Arc::ptr_eq(&newest, &current)) {
                return;
            }
            let error = match asked {
                Ok(Ok(())) => {
                    state.pending_parts.retain(|left| *left != index);
                    continue;
                }
                Ok(Err(faults)) => faults.join("; "),
                Err(ApplyError::Refused(refusal)) => refusal.error,
                Err(ApplyError::Undecided(unknown)) => unknown.to_string(),
            };
            tracing::warn!(stage = %part.stage(), epoch = current.epoch, error, "part_behind_the_company");
        }
        // The lock prevents a switch to a newer company between the check and the signal.
        let _state = self.state.lock();
        if self.deps.runtime.current().is_some_and(|newest| Arc::ptr_eq(&newest, &current)) {
            self.parts_asked.send_replace(true);
        }
    }

    /// Runs the work of a stage within its deadline.
    async fn within_stage_timeout<T>(
        &self,
        stage: Stage,
        done: &[Stage],
        work: impl Future<Output = T>,
    ) -> Result<T, ApplyError> {
        let env = &self.deps.env;
        let within = self.options.stage_within;
        let worked = env.within(env.now() + within, work).await;
        worked.map_err(|_| refused(stage, vec![format!("not done within {} s", within.as_secs())], done))
    }

    /// Reads the values of references: the fleet's secrets, and this process's variables.
    ///
    /// It lists by a quorum. A stale listing could lack a secret,
    /// which would fail the apply or let a variable replace it.
    pub(super) async fn read_values(&self) -> Result<Values, Unknown> {
        let secrets = self.deps.fleet_store.secrets().list_by_quorum().await?;
        let opened = secrets.into_iter().map(|row| {
            let secret = row.record;
            let opened = self.deps.keyring.open(&super::secrets::purpose(&secret.name), secret.sealed.bytes());
            let opened = opened.map_err(|error| format!("cannot be opened: {error}")).and_then(|bytes| {
                let text = std::str::from_utf8(&bytes).map_err(|_| "is not UTF-8".to_owned())?;
                Ok(Zeroizing::new(text.to_owned()))
            });
            (secret.name, opened)
        });
        Ok(Values::new(opened.collect::<BTreeMap<_, _>>(), self.options.environment.clone()))
    }

    /// Serves an earlier revision, on a node that has no company and has not applied `target`.
    ///
    /// It takes the first that builds: this node's last one, the last one that any node applied,
    /// or the one before `target`.
    pub(super) async fn serve_last_good(&self, target: &ActiveRevision) {
        let mut candidates = Vec::new();
        match self.last_applied().await {
            Ok(candidate) => candidates.extend(candidate),
            Err(error) => tracing::warn!(%error, "local_revision_unreadable"),
        }
        for keep in [Keep::Proven, Keep::Before(&target.revision)] {
            match self.deps.fleet_store.revisions().kept(keep).await {
                Ok(Some(KeptRecord { was, body })) => match Content::open(&self.deps.keyring, &body) {
                    Ok(content) => candidates.push(Candidate { was, content }),
                    Err(error) => tracing::warn!(%error, ?keep, "kept_revision_unreadable"),
                },
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, ?keep, "kept_revision_unreadable"),
            }
        }
        let current = target.epoch;
        for mut candidate in candidates {
            let was = &mut candidate.was;
            if (&was.revision, was.activated_at) == (&target.revision, target.activated_at) {
                continue;
            }
            was.epoch = self.epoch_since_restore(was.epoch, was.activated_at);
            let revision = was.revision.clone();
            let epoch = was.epoch;
            match self.build(&candidate, &mut Vec::new()).await {
                Ok(next) => {
                    self.switch_company(next);
                    tracing::warn!(revision, epoch, current, "earlier_revision_served");
                    return;
                }
                Err(error) => tracing::warn!(revision, epoch, ?error, "earlier_revision_does_not_build"),
            }
        }
    }

    /// The revision that this node applied last.
    async fn last_applied(&self) -> Result<Option<Candidate>, DatabaseError> {
        let Some(Active { revision, activated_at, epoch }) = self.deps.local.applied().await? else { return Ok(None) };
        let Some(stored) = self.deps.local.revision(&revision).await? else { return Ok(None) };
        let Ok(content) = Content::open(&self.deps.keyring, &stored.body) else { return Ok(None) };
        let was = EarlierActivation {
            revision,
            epoch: epoch.unwrap_or_default(),
            activated_at,
            origin: super::fetch::origin(&stored),
        };
        Ok(Some(Candidate { was, content }))
    }
}

/// Tells the fleet which schedules a company has. Returns since when each is unchanged.
pub(crate) async fn start_schedules(fleet_store: &FleetStore, applied: &Applied) -> Result<ScheduleStarts, Error> {
    let digests: Vec<String> = applied.schedules().map(|(.., digest)| digest).collect();
    fleet_store.revisions().start_schedules(applied.activated_at, &digests).await
}

fn refused(stage: Stage, faults: Vec<String>, done: &[Stage]) -> ApplyError {
    // The failed stage is not finished, even if another of its parts has succeeded.
    let stages = done.iter().copied().filter(|done| *done != stage).collect();
    ApplyError::Refused(Refusal { error: format!("apply: {stage}: {}", faults.join("; ")), faults, stages })
}

/// Lists a stage once, although several parts can share it.
fn push_once(stages: &mut Vec<Stage>, stage: Stage) {
    if stages.last() != Some(&stage) {
        stages.push(stage);
    }
}

/// Whether a read failed because the record is unreadable. A retry then fails too, unlike after an outage.
pub(super) fn is_about_the_record(cause: &Cause) -> bool {
    matches!(cause, Cause::Garbage(_) | Cause::Undecodable(_))
}
