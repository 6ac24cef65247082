//! Applies a revision: builds everything first, which changes nothing, and then replaces the company in one step.
//!
//! Every stage has a deadline, so that one that hangs becomes a failure and the next activation is applied. Uses `stage` and
//! `fetch`. Tests: `control/tests`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::company::Company;
use coordproto::posture::ATTEMPTS_MAX;
use coordproto::posture::track::Event;
use coordproto::record::config::schedules::ScheduleStarts;
use coordproto::record::kept::{EarlierActivation, Keep, KeptRecord};
use coordproto::record::status::{ApplyStatus, StatusRecord};
use engine::slots::config::Target;
use jiff::Timestamp;
use zeroize::Zeroizing;

use super::Shared;
use super::document::Content;
use super::stage::Stage;
use crate::local::{Active, LocalError};
use crate::observe::metrics::node::{APPLIES, CONVERGE_SECONDS};
use crate::plane::{Plane, on};
use crate::runtime::Applied;
use crate::runtime::values::Values;
use crate::support::race::unless;

/// Why an attempt failed that has no result.
const CRASHED: &str = "the process ended during the apply";

/// How long the event of an apply waits for the parts after the epoch. The next apply waits as long.
const PARTS_WITHIN: Duration = Duration::from_secs(1);

/// A revision to build.
pub(super) struct Candidate {
    pub(super) was: EarlierActivation,
    pub(super) content: Content,
}

/// Why a revision was not applied.
#[derive(Debug)]
pub(super) enum Failed {
    /// The store was away. That says nothing about the revision.
    Undecided(Unknown),
    /// This node cannot apply it. Nothing has changed.
    Refused(Refusal),
}

/// What a node cannot apply, and how far it came.
#[derive(Debug, Default)]
pub(super) struct Refusal {
    /// One sentence with all faults.
    pub(super) error: String,
    /// Each fault alone.
    pub(super) faults: Vec<String>,
    /// The stages that were done.
    pub(super) stages: Vec<Stage>,
}

impl Failed {
    /// A failure before the first stage.
    pub(super) fn early(what: &str, faults: Vec<String>) -> Failed {
        Failed::Refused(Refusal { error: format!("{what}: {}", faults.join("; ")), faults, stages: Vec::new() })
    }
}

impl Shared {
    /// One attempt at the current epoch, and everything that others learn about it.
    pub(super) async fn attempt(&self, target: &Target) {
        let epoch = target.epoch;
        let local = &self.deps.local;
        // Without the database, an apply that ends the process is not counted. That is no reason to serve an old company.
        let crashed = local.begin_attempt(epoch).await.unwrap_or_else(|error| {
            tracing::warn!(%error, epoch, "apply_attempt_not_recorded");
            0
        });
        let is_left = self.count_crashes(epoch, crashed);
        let applied = if is_left {
            self.note(Event::Began(epoch));
            self.decide();
            Box::pin(self.apply(target)).await
        } else {
            Err(Failed::early("apply", vec![format!("{CRASHED}, {crashed} times")]))
        };
        if let Err(error) = local.end_attempt(epoch, applied.is_ok()).await {
            tracing::warn!(%error, epoch, "apply_attempt_not_recorded");
        }
        let counted = self.counted(epoch, target.activated_at);
        let (status, error, mut stages, copy) = match applied {
            Ok((stages, copy)) => {
                self.state.lock().faults.clear();
                // The activation that a node finds at its start tells how long the node was stopped.
                if self.state.lock().initial != Some(epoch) {
                    let took = target.activated_at.duration_until(self.deps.env.wall());
                    CONVERGE_SECONDS.observe(took.as_secs_f64().max(0.0));
                }
                tracing::info!(epoch, revision = target.revision, "config_applied");
                (ApplyStatus::Ok, String::new(), stages, Some(copy))
            }
            Err(Failed::Undecided(unknown)) => {
                self.note(Event::Undecided(counted));
                tracing::warn!(epoch, revision = target.revision, %unknown, "config_apply_undecided");
                self.finish(epoch).await;
                return;
            }
            Err(Failed::Refused(Refusal { error, faults, stages })) => {
                if is_left {
                    self.note(Event::Failed { epoch: counted, error: error.clone() });
                }
                self.state.lock().faults = faults;
                self.check_references.notify_one();
                tracing::error!(epoch, revision = target.revision, error, "config_apply_failed");
                (ApplyStatus::Error, error, stages, None)
            }
        };
        let result = if status == ApplyStatus::Ok { "ok" } else { "error" };
        APPLIES.add(&[result], 1);
        let report = StatusRecord { epoch, revision: target.revision.clone(), status, error };
        self.state.lock().report = Some(report.clone());
        self.finish(epoch).await;
        if status == ApplyStatus::Ok {
            stages.extend(self.taken_over().await);
        }
        self.record_apply(&report, &stages).await;
        if let Some(copy) = copy {
            self.realign(target).await;
            // Only a node that joins while the pointer names a bad revision needs the copy.
            if let Err(error) = on!(&self.deps.plane, store => store.config().keep(Keep::Proven, &copy).await) {
                tracing::warn!(%error, "proven_revision_not_kept");
            }
            // The node that sends the schedules' messages may never apply this revision.
            if let Some(applied) = self.deps.runtime.current()
                && let Err(error) = start_schedules(&self.deps.plane, &applied).await
            {
                tracing::warn!(%error, "schedule_starts_unknown");
            }
        } else if self.deps.runtime.current().is_none() {
            Box::pin(self.serve_last_good(target)).await;
        }
    }

    /// Counts the applies that ended the process before. Returns whether an attempt is left.
    fn count_crashes(&self, epoch: u64, crashed: u32) -> bool {
        let now = self.now();
        let crashed = usize::try_from(crashed).unwrap_or(usize::MAX);
        let mut state = self.state.lock();
        for _ in state.tracker.inputs().failures.len()..crashed.min(ATTEMPTS_MAX) {
            state.tracker.note(Event::Failed { epoch, error: CRASHED.to_owned() }, now);
        }
        state.tracker.inputs().failures.len() < ATTEMPTS_MAX
    }

    /// Tells the node and its peers how an attempt ended.
    async fn finish(&self, epoch: u64) {
        if self.preview().evidence.failures.is_empty() {
            self.decide();
        } else {
            // The failure means little without the peers' reports.
            self.read_plane().await;
            self.decide();
        }
        self.stamp().await;
        // Another activation may have come during this attempt.
        if self.target.borrow().as_ref().is_some_and(|newest| newest.epoch != epoch) {
            self.wake.notify_one();
        }
    }

    async fn apply(&self, target: &Target) -> Result<(Vec<Stage>, KeptRecord), Failed> {
        let was = EarlierActivation {
            revision: target.revision.clone(),
            epoch: target.epoch,
            activated_at: target.activated_at,
            origin: target.origin.clone(),
        };
        let (body, content) = self.fetch(target).await?;
        let mut stages = Vec::new();
        let next = self.build(&Candidate { was: was.clone(), content }, &mut stages).await?;
        self.take_over(next);
        stages.push(Stage::Epoch);
        Ok((stages, KeptRecord { was, body }))
    }

    /// Builds a company. Changes nothing on this node.
    pub(super) async fn build(&self, candidate: &Candidate, stages: &mut Vec<Stage>) -> Result<Arc<Applied>, Failed> {
        let Candidate { was, content } = candidate;
        let revision = &was.revision;
        let document = content.document();
        let document =
            document.map_err(|error| Failed::early(&format!("parse revision {revision}"), vec![error.to_string()]))?;
        // A newer build may have written it, so its keys are ignored.
        let company = Company::adopt(&document).map_err(|problems| {
            let faults = problems.all().iter().map(ToString::to_string).collect();
            Failed::early(&format!("revision {revision} is not a runnable company"), faults)
        })?;
        drop(document);
        self.build_company(was, company, stages).await
    }

    /// As [`Shared::build`], for a document that was read already.
    pub(super) async fn build_company(
        &self,
        was: &EarlierActivation,
        company: Company,
        stages: &mut Vec<Stage>,
    ) -> Result<Arc<Applied>, Failed> {
        let values = self.stage(Stage::Secrets, stages, self.values()).await?.map_err(Failed::Undecided)?;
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
            let built = self.stage(part.stage(), stages, part.apply(&next)).await?;
            built.map_err(|faults| refused(part.stage(), faults, stages))?;
            push(stages, part.stage());
        }
        Ok(next)
    }

    /// Replaces the company. From here on, nothing fails the apply.
    fn take_over(&self, next: Arc<Applied>) {
        let epoch = self.counted(next.epoch, next.activated_at);
        {
            let mut state = self.state.lock();
            let parts = self.options.parts.iter().enumerate();
            state.behind = parts.filter(|(_, part)| part.stage() > Stage::Epoch).map(|(index, _)| index).collect();
            self.parts_asked.send_replace(false);
            self.deps.runtime.publish(next);
        }
        self.note(Event::Applied(epoch));
        self.decide();
    }

    /// The stages after the epoch whose parts have all taken over the current company, in their order.
    async fn taken_over(&self) -> BTreeSet<Stage> {
        let env = &self.deps.env;
        let parts = &self.options.parts;
        let mut asked = self.parts_asked.subscribe();
        // A part that is slower stays out of the list.
        let _in_time = env.within(env.now() + PARTS_WITHIN, async { drop(asked.wait_for(|asked| *asked).await) }).await;
        let behind: Vec<Stage> = self.state.lock().behind.iter().map(|index| parts[*index].stage()).collect();
        parts.iter().map(|part| part.stage()).filter(|stage| *stage > Stage::Epoch && !behind.contains(stage)).collect()
    }

    /// An epoch as the current count has it: 0 for one from before the store was restored to an older state.
    fn counted(&self, epoch: u64, activated_at: Timestamp) -> u64 {
        let restored = |newest: &Target| newest.epoch <= epoch && newest.activated_at > activated_at;
        if self.target.borrow().as_ref().is_some_and(restored) { 0 } else { epoch }
    }

    /// Lets the parts take over each company. A slow one holds up neither the posture nor the next apply.
    pub(super) async fn follow(&self) {
        let mut companies = self.deps.runtime.watch();
        loop {
            self.catch_up().await;
            unless(companies.changed(), self.deps.env.sleep(self.interval())).await;
        }
    }

    /// Asks the parts that have not taken over the current company.
    async fn catch_up(&self) {
        let (behind, current) = {
            let state = self.state.lock();
            (state.behind.clone(), self.deps.runtime.current())
        };
        let Some(current) = current else { return };
        for index in behind {
            let part = &self.options.parts[index];
            let asked = self.stage(part.stage(), &[], part.apply(&current)).await;
            let mut state = self.state.lock();
            // The next round asks every part about the newer company.
            if !self.deps.runtime.current().is_some_and(|newest| Arc::ptr_eq(&newest, &current)) {
                return;
            }
            let error = match asked {
                Ok(Ok(())) => {
                    state.behind.retain(|left| *left != index);
                    continue;
                }
                Ok(Err(faults)) => faults.join("; "),
                Err(Failed::Refused(refusal)) => refusal.error,
                Err(Failed::Undecided(unknown)) => unknown.to_string(),
            };
            tracing::warn!(stage = %part.stage(), epoch = current.epoch, error, "part_behind_the_company");
        }
        // The lock keeps a newer company from coming in between.
        let _state = self.state.lock();
        if self.deps.runtime.current().is_some_and(|newest| Arc::ptr_eq(&newest, &current)) {
            self.parts_asked.send_replace(true);
        }
    }

    /// Runs the work of a stage within its deadline.
    async fn stage<T>(&self, stage: Stage, done: &[Stage], work: impl Future<Output = T>) -> Result<T, Failed> {
        let env = &self.deps.env;
        let within = self.options.stage_within;
        let worked = env.within(env.now() + within, work).await;
        worked.map_err(|_| refused(stage, vec![format!("not done within {} s", within.as_secs())], done))
    }

    /// Reads the fleet's secrets, by a quorum: a missing one would fail the revision, or let the environment replace it.
    pub(super) async fn values(&self) -> Result<Values, Unknown> {
        let secrets = on!(&self.deps.plane, store => store.secrets().list_by_quorum().await)?;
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

    /// Serves an earlier revision, because `target` does not apply and the node serves none.
    pub(super) async fn serve_last_good(&self, target: &Target) {
        let mut candidates = Vec::new();
        match self.last_applied().await {
            Ok(candidate) => candidates.extend(candidate),
            Err(error) => tracing::warn!(%error, "local_revision_unreadable"),
        }
        for keep in [Keep::Proven, Keep::Before(&target.revision)] {
            match on!(&self.deps.plane, store => store.config().kept(keep).await) {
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
            was.epoch = self.counted(was.epoch, was.activated_at);
            let revision = was.revision.clone();
            let epoch = was.epoch;
            match self.build(&candidate, &mut Vec::new()).await {
                Ok(next) => {
                    self.take_over(next);
                    tracing::warn!(revision, epoch, current, "earlier_revision_served");
                    return;
                }
                Err(error) => tracing::warn!(revision, epoch, ?error, "earlier_revision_does_not_build"),
            }
        }
    }

    /// The revision that this node applied last.
    async fn last_applied(&self) -> Result<Option<Candidate>, LocalError> {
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
pub(crate) async fn start_schedules(plane: &Plane, applied: &Applied) -> Result<ScheduleStarts, Error> {
    let digests: Vec<String> = applied.schedules().map(|(.., digest)| digest).collect();
    on!(plane, store => store.config().start_schedules(applied.activated_at, &digests).await)
}

fn refused(stage: Stage, faults: Vec<String>, done: &[Stage]) -> Failed {
    // Another part of the same stage may have succeeded.
    let stages = done.iter().copied().filter(|done| *done != stage).collect();
    Failed::Refused(Refusal { error: format!("apply: {stage}: {}", faults.join("; ")), faults, stages })
}

/// Several parts can share a stage.
fn push(stages: &mut Vec<Stage>, stage: Stage) {
    if stages.last() != Some(&stage) {
        stages.push(stage);
    }
}

/// Whether a failed read says something about the record, and not only about the store's state.
pub(super) fn is_about_the_record(cause: &Cause) -> bool {
    matches!(cause, Cause::Garbage(_) | Cause::Undecodable(_))
}
